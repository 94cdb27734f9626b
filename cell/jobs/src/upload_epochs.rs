//! Rotates this node's upload epoch, the period to which each new blob belongs. A new epoch is opened at startup and
//! every few minutes, so that the old ones can be closed once their uploads have finished. A blob that is unreferenced
//! when its epoch closes can never be referenced, so it is garbage.

use super::{Job, JobContext, JobProgress};
use bulkhead_cell_index::index::{IndexHandle, SubmitError};
use bulkhead_cell_limits::{EPOCH_OPEN_TIMEOUT, EPOCH_ROTATION_INTERVAL, standalone::FULL_DISK_RECLAIM_INTERVAL};
use bulkhead_service::Env;
use std::time::Duration;

pub struct UploadEpochRotation {
    pub index: IndexHandle,
    pub env: Env,
}

impl Job for UploadEpochRotation {
    const NAME: &'static str = "epochs";
    type Error = SubmitError;

    async fn step(&mut self) -> Result<Duration, SubmitError> {
        // Wait until the index is ready, because no upload needs an epoch before then. The wait fails only if Raft has
        // stopped, in which case the node is shutting down.
        let mut status = self.index.replica().watch_status();
        if status.wait_for(|status| status.is_ready).await.is_ok() {
            self.index.rotate_upload_epoch(self.env.clock.now() + EPOCH_OPEN_TIMEOUT).await?;
        }
        Ok(EPOCH_ROTATION_INTERVAL + self.env.rng.jitter(Duration::from_secs(1)))
    }

    fn progress(&self) -> JobProgress {
        [("open", self.index.open_upload_epoch_count() as u64)].into()
    }
}

/// Rotates the upload epoch more often while a standalone node's disk is full, so that failed uploads are freed
/// sooner. No upload lasts long meanwhile, so the number of open epochs does not grow.
pub struct FullDiskEpochRotation(pub JobContext);

impl Job for FullDiskEpochRotation {
    const NAME: &'static str = "full disk";
    type Error = SubmitError;

    async fn step(&mut self) -> Result<Duration, SubmitError> {
        let JobContext { index, chunks, env, .. } = &self.0;
        if chunks.is_standalone_and_full() {
            index.rotate_upload_epoch(env.clock.now() + EPOCH_OPEN_TIMEOUT).await?;
        }
        Ok(FULL_DISK_RECLAIM_INTERVAL)
    }
}

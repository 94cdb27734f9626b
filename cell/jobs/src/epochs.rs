//! Rotates this node's upload epoch. A new one is opened at start and every few minutes, so that the old ones drain and are closed. Blobs
//! of a closed epoch that were never referenced are certainly garbage.

use super::{Job, Progress};
use bulkhead_cell_index::index::{IndexHandle, SubmitError};
use bulkhead_cell_limits::{EPOCH_ROTATION, EPOCH_TIMEOUT};
use bulkhead_service::Env;
use std::time::Duration;

pub struct Epochs {
    pub index: IndexHandle,
    pub env: Env,
}

impl Job for Epochs {
    const NAME: &'static str = "epochs";
    type Error = SubmitError;

    async fn step(&mut self) -> Result<Duration, SubmitError> {
        // Before the index is ready, nothing is uploaded. The error says that consensus has ended, and with it the node.
        let mut status = self.index.replica().watch();
        if status.wait_for(|status| status.ready).await.is_ok() {
            self.index.rotate_epoch(self.env.clock.now() + EPOCH_TIMEOUT).await?;
        }
        Ok(EPOCH_ROTATION + self.env.rng.jitter(Duration::from_secs(1)))
    }

    fn progress(&self) -> Progress {
        [("open", self.index.open_epochs() as u64)].into()
    }
}

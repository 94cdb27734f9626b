//! Scrubs one disk: reads and verifies its chunks, extent by extent, so that a spinning disk reads sequentially.
//!
//! A pass covers the extents (append-only files of chunks) that exist when it starts. Chunks that compaction moves to
//! later extents are verified by compaction.

use super::saved_progress::SavedProgress;
use crate::{
    per_disk::DiskJob,
    stats::{ScrubStats as DiskScrubStats, SharedJobState},
    throttling::{Throttle, duration_at_rate},
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore, CopyHealth, DiskStore, extent::ExtentId, io_pacer::IoClass};
use bulkhead_cell_limits::{
    SCRUB_BYTES_PER_SECOND_MAX, SCRUB_IDLE_BYTES_PER_SECOND, SCRUB_SAVE_INTERVAL, SCRUB_TIMEOUT,
};
use bulkhead_model::{NodeId, Timestamp, clock::is_far_ahead};
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The settings and stats that the scrubs of all disks share.
pub struct SharedScrubState {
    pub chunks: ChunkStore,
    pub stats: Arc<SharedJobState>,
    pub env: Env,
    /// Whether tenants use the node.
    pub is_node_busy: Box<dyn Fn() -> bool + Send + Sync>,
    pub period: Duration,
    /// The progress file of older builds, which covers all disks. It is only read.
    pub legacy_progress_path: PathBuf,
    /// The progress of each disk.
    pub disk_stats: Mutex<BTreeMap<PathBuf, DiskScrubStats>>,
}

impl SharedScrubState {
    /// Publishes the totals of the disks in service. The slowest disk determines the node's progress.
    pub fn publish_stats(&self) {
        let disks = self.chunks.local_store().disks().into_iter().filter(|disk| disk.is_in_service());
        let per_disk: Vec<_> =
            disks.map(|disk| self.disk_stats.lock().get(disk.path()).cloned().unwrap_or_default()).collect();
        self.stats.update_scrub(|total| {
            total.verified_since = per_disk.iter().map(|disk| disk.verified_since).min().flatten();
            total.scrub_finished_for_node = per_disk.iter().map(|disk| disk.scrub_finished_for_node).min().flatten();
            total.started_at = per_disk.iter().filter_map(|disk| disk.started_at).min();
            total.chunks_read = per_disk.iter().map(|disk| disk.chunks_read).sum();
            total.chunks_total = per_disk.iter().map(|disk| disk.chunks_total).sum();
        });
    }
}

/// A running pass over all chunks of a disk.
struct ScrubPass {
    started_at: Timestamp,
    /// The time by which the pass should finish.
    deadline: Instant,
    /// The extents that have not been listed yet, and the unread chunks of the last listed extent.
    extents: VecDeque<ExtentId>,
    chunks: VecDeque<(ExtentId, ChunkId)>,
    /// The last chunk that was read before the pass was interrupted.
    resume_after: Option<(ExtentId, ChunkId)>,
    chunks_read: u64,
    /// The number of chunks when the pass started or was resumed.
    chunks_total: u64,
    throttle: Throttle,
    saved_at: Instant,
}

pub struct DiskScrub {
    shared: Arc<SharedScrubState>,
    disk: Arc<DiskStore>,
    /// The saved progress, or `None` until its file has been read.
    saved_progress: Option<SavedProgress>,
    pass: Option<ScrubPass>,
    /// The last [scrub request](SharedJobState::request_scrub) for which a pass has started. A full scrub is
    /// requested before a node is replaced, and the request is identified by the id of the new node.
    scrub_started_for_node: Option<NodeId>,
}

impl DiskJob for DiskScrub {
    /// Lists one extent or reads one chunk.
    async fn step(&mut self) -> Result<Duration, String> {
        let Some(mut pass) = self.pass.take().filter(|_| !self.should_wake()) else {
            return Ok(self.start_if_due().await);
        };
        let outcome = match (pass.chunks.front().copied(), pass.extents.front().copied()) {
            (Some(next_chunk), _) => self.read_chunk(&mut pass, next_chunk).await,
            (None, Some(extent)) => self.list_extent(&mut pass, extent).await,
            (None, None) => return Ok(self.finish_pass(pass.started_at).await),
        };

        self.update_stats(|disk_stats| {
            (disk_stats.started_at, disk_stats.chunks_read, disk_stats.chunks_total) =
                (Some(pass.started_at), pass.chunks_read, pass.chunks_total)
        });

        self.pass = Some(pass);
        outcome
    }

    fn should_wake(&self) -> bool {
        *self.shared.stats.scrub_requested_for_node.lock() != self.scrub_started_for_node
    }
}

impl DiskScrub {
    pub fn new(shared: Arc<SharedScrubState>, disk: Arc<DiskStore>) -> Self {
        Self { shared, disk, saved_progress: None, pass: None, scrub_started_for_node: None }
    }

    /// Starts or resumes a pass if one is due. Returns the pause before the next step.
    async fn start_if_due(&mut self) -> Duration {
        let SharedScrubState { env, period, legacy_progress_path, .. } = &*self.shared;
        if self.saved_progress.is_none() {
            let disk_progress = SavedProgress::load(&self.progress_path(), &env.tasks).await;
            self.saved_progress = Some(if disk_progress == SavedProgress::default() {
                SavedProgress::load(legacy_progress_path, &env.tasks).await
            } else {
                disk_progress
            });
        }

        let saved_progress = self.saved_progress.clone().unwrap_or_default();
        self.update_stats(|disk_stats| disk_stats.verified_since = saved_progress.verified_since);
        let now = env.clock.now();
        let wall_time = env.clock.wall_time();
        let requested_for_node = *self.shared.stats.scrub_requested_for_node.lock();
        let is_requested =
            std::mem::replace(&mut self.scrub_started_for_node, requested_for_node) != requested_for_node;

        // A requested pass starts now, from the first extent, and is not spread over the period.
        let (saved_progress, period) =
            if is_requested { (SavedProgress::default(), Duration::ZERO) } else { (saved_progress, *period) };
        let pause = pause_until_next_pass(&saved_progress, period, wall_time);
        if !pause.is_zero() {
            return pause;
        }

        let started_at = saved_progress.in_progress.map_or(wall_time, |(started_at, ..)| started_at);
        let resume_after = saved_progress.in_progress.map(|(_, extent, chunk)| (extent, chunk));
        let elapsed = Duration::from_millis(wall_time.0.saturating_sub(started_at.0));
        let stats = self.disk.stats();
        let extents = stats.extents.iter().map(|extent| extent.id);

        self.pass = Some(ScrubPass {
            started_at,
            deadline: now + (period / 2).saturating_sub(elapsed),
            extents: extents.filter(|id| resume_after.is_none_or(|(first, _)| *id >= first)).collect(),
            chunks: VecDeque::new(),
            resume_after,
            chunks_read: 0,
            chunks_total: stats.chunk_count as u64,
            throttle: Throttle::new(now),
            saved_at: now,
        });

        Duration::ZERO
    }

    async fn list_extent(&self, pass: &mut ScrubPass, extent: ExtentId) -> Result<Duration, String> {
        pass.chunks = self.disk.chunks_in_extent(extent).await?.into_iter().map(|chunk| (extent, chunk)).collect();
        pass.extents.pop_front();
        if let Some(last_index) = pass.chunks.iter().position(|entry| Some(*entry) == pass.resume_after) {
            pass.chunks.drain(..=last_index);
        }
        Ok(Duration::ZERO)
    }

    /// Verifies the next chunk. Returns the pause that is needed to stay within the rate limit.
    async fn read_chunk(
        &mut self,
        pass: &mut ScrubPass,
        (extent, chunk): (ExtentId, ChunkId),
    ) -> Result<Duration, String> {
        let bytes = self.verify(chunk).await?;
        pass.chunks.pop_front();
        pass.chunks_read += 1;

        let now = self.shared.env.clock.now();
        if now >= pass.saved_at + SCRUB_SAVE_INTERVAL {
            let verified_since = self.saved_progress.as_ref().and_then(|saved_progress| saved_progress.verified_since);
            self.save(SavedProgress { verified_since, in_progress: Some((pass.started_at, extent, chunk)) }).await;
            pass.saved_at = now;
        }

        if pass.chunks.is_empty() && pass.extents.is_empty() {
            return Ok(Duration::ZERO);
        }

        let time_left = pass.deadline.saturating_duration_since(now);
        let time_per_chunk = time_per_chunk(
            time_left,
            pass.chunks_total.saturating_sub(pass.chunks_read) + 1,
            bytes,
            (self.shared.is_node_busy)(),
        );

        Ok(pass.throttle.reserve_start_time(now, time_per_chunk).saturating_duration_since(now))
    }

    /// Finishes a pass. Returns the pause before the next one.
    async fn finish_pass(&mut self, started_at: Timestamp) -> Duration {
        let saved_progress = SavedProgress { verified_since: Some(started_at), in_progress: None };
        let pause = pause_until_next_pass(&saved_progress, self.shared.period, self.shared.env.clock.wall_time());
        self.save(saved_progress).await;
        self.update_stats(|disk_stats| (disk_stats.started_at, disk_stats.verified_since) = (None, Some(started_at)));
        self.update_stats(|disk_stats| disk_stats.scrub_finished_for_node = self.scrub_started_for_node);
        pause
    }

    /// Reads a chunk. Returns its length.
    async fn verify(&self, chunk: ChunkId) -> Result<u32, String> {
        let SharedScrubState { chunks, stats, env, .. } = &*self.shared;
        let _permit = self.disk.pacer().acquire(IoClass::Background, chunks.local_store().chunk_bytes().into()).await;
        match self.disk.verify(chunk, env.clock.now() + SCRUB_TIMEOUT).await.map_err(|error| error.to_string())? {
            CopyHealth::Intact { bytes } => Ok(bytes),
            CopyHealth::Missing => Ok(0),
            CopyHealth::Damaged { reason } => {
                tracing::error!(%chunk, why = reason, "a chunk is damaged on this disk; queued for repair");
                chunks.report_missing_locally(chunk);
                stats.update_scrub(|scrub| scrub.chunks_damaged += 1);
                Ok(chunks.local_store().chunk_bytes())
            }
        }
    }

    fn update_stats(&self, change: impl FnOnce(&mut DiskScrubStats)) {
        change(self.shared.disk_stats.lock().entry(self.disk.path().to_owned()).or_default());
    }

    /// The disk's progress file, named after a hash of its directory.
    fn progress_path(&self) -> PathBuf {
        let hash = blake3::hash(self.disk.path().as_os_str().as_encoded_bytes());
        self.shared.legacy_progress_path.with_extension(format!("{}.json", hex::encode(&hash.as_bytes()[..8])))
    }

    async fn save(&mut self, saved_progress: SavedProgress) {
        if let Err(error) = saved_progress.save(&self.progress_path(), &self.shared.env.tasks).await {
            tracing::warn!(%error, "the progress of scrub could not be saved");
        }
        self.saved_progress = Some(saved_progress);
    }
}

/// Returns the time to spend on one chunk of `bytes`, when `remaining_chunks` must be read within `time_left`.
fn time_per_chunk(time_left: Duration, remaining_chunks: u64, bytes: u32, is_busy: bool) -> Duration {
    let evenly_spread_time = time_left / u32::try_from(remaining_chunks.max(1)).unwrap_or(u32::MAX);
    let time_at_idle_rate = duration_at_rate(bytes.into(), SCRUB_IDLE_BYTES_PER_SECOND);
    let target = if is_busy { evenly_spread_time } else { evenly_spread_time.min(time_at_idle_rate) };
    target.max(duration_at_rate(bytes.into(), SCRUB_BYTES_PER_SECOND_MAX))
}

/// Pause before the next pass. There is none if the last pass was interrupted, or is dated in the future.
fn pause_until_next_pass(saved_progress: &SavedProgress, period: Duration, now: Timestamp) -> Duration {
    let Some(last_started_at) = saved_progress.verified_since.filter(|_| saved_progress.in_progress.is_none()) else {
        return Duration::ZERO;
    };
    if is_far_ahead(last_started_at, now) {
        return Duration::ZERO;
    }
    (period / 2).saturating_sub(Duration::from_millis(now.0.saturating_sub(last_started_at.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn reads_are_spread_evenly_when_busy_and_faster_when_idle() {
        let busy_time = time_per_chunk(HOUR, 3_600, 1 << 20, true);
        assert_eq!(busy_time, Duration::from_secs(1));
        let idle_time = time_per_chunk(HOUR, 3_600, 1 << 20, false);
        assert_eq!(idle_time, duration_at_rate(1 << 20, SCRUB_IDLE_BYTES_PER_SECOND));
        assert!(idle_time < busy_time);
    }

    #[test]
    fn pass_dated_in_the_future_does_not_delay_the_next() {
        let now = Timestamp(1_000);
        for (started_at, expected) in [(now, HOUR), (now.plus(HOUR * 24), Duration::ZERO)] {
            let progress = SavedProgress { verified_since: Some(started_at), in_progress: None };
            assert_eq!(pause_until_next_pass(&progress, HOUR * 2, now), expected);
        }
    }

    #[test]
    fn late_pass_speeds_up_to_the_maximum_rate() {
        let min_time = duration_at_rate(4 << 20, SCRUB_BYTES_PER_SECOND_MAX);
        for (time_left, chunks) in
            [(Duration::ZERO, 1_000_000), (Duration::from_secs(1), 1_000_000), (Duration::ZERO, 0)]
        {
            assert_eq!(time_per_chunk(time_left, chunks, 4 << 20, true), min_time);
        }
    }
}

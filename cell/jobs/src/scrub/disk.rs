//! The scrub of one disk, extent by extent, so that a spinning disk reads sequentially.
//!
//! A pass covers the extents that exist when it begins. Compaction verifies the chunks that it moves to later ones.

use super::saved::Saved;
use crate::{
    figures::{Figures, Scrub as Counts},
    pace::{Throttle, at_rate},
    per_disk::DiskJob,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore, DiskStore, Health, extent::ExtentId, pace::Class};
use bulkhead_cell_limits::{
    SCRUB_BYTES_PER_SECOND_MAX, SCRUB_IDLE_BYTES_PER_SECOND, SCRUB_SAVE_INTERVAL, SCRUB_TIMEOUT,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The settings and figures that the scrubs of all disks share.
pub struct Shared {
    pub chunks: ChunkStore,
    pub figures: Arc<Figures>,
    pub env: Env,
    /// Whether tenants use the node.
    pub is_busy: Box<dyn Fn() -> bool + Send + Sync>,
    pub period: Duration,
    /// The progress file of older builds, which covers all disks. It is only read.
    pub path: PathBuf,
    /// The progress of each disk.
    pub counts: Mutex<BTreeMap<PathBuf, Counts>>,
}

impl Shared {
    /// Sums up the disks in service. The node is only as far as its slowest disk.
    pub fn publish(&self) {
        let disks = self.chunks.local().disks().into_iter().filter(|disk| disk.is_in_service());
        let all: Vec<_> = disks.map(|disk| self.counts.lock().get(disk.path()).cloned().unwrap_or_default()).collect();
        self.figures.scrub(|total| {
            total.whole_since = all.iter().map(|disk| disk.whole_since).min().flatten();
            total.finished_request = all.iter().map(|disk| disk.finished_request).min().flatten();
            total.began = all.iter().filter_map(|disk| disk.began).min();
            total.read = all.iter().map(|disk| disk.read).sum();
            total.of = all.iter().map(|disk| disk.of).sum();
        });
    }
}

/// A running pass over all chunks of a disk.
struct Pass {
    began: Timestamp,
    /// When it should be done.
    until: Instant,
    /// Extents that were not listed yet, and the unread chunks of the last one that was.
    extents: VecDeque<ExtentId>,
    chunks: VecDeque<(ExtentId, ChunkId)>,
    /// The last chunk that was read before the pass was interrupted.
    resume_after: Option<(ExtentId, ChunkId)>,
    read: u64,
    /// Number of chunks when it began or was resumed.
    of: u64,
    throttle: Throttle,
    saved: Instant,
}

pub struct DiskScrub {
    shared: Arc<Shared>,
    disk: Arc<DiskStore>,
    /// `None` until the file was read.
    saved: Option<Saved>,
    pass: Option<Pass>,
    /// The last [request](Figures::request_scrub) for which a pass has begun.
    request: Option<NodeId>,
}

impl DiskJob for DiskScrub {
    /// Lists one extent or reads one chunk.
    async fn step(&mut self) -> Result<Duration, String> {
        let Some(mut pass) = self.pass.take().filter(|_| !self.is_woken()) else { return Ok(self.begin().await) };
        let outcome = match (pass.chunks.front().copied(), pass.extents.front().copied()) {
            (Some(next), _) => self.read(&mut pass, next).await,
            (None, Some(extent)) => self.list(&mut pass, extent).await,
            (None, None) => return Ok(self.end(pass.began).await),
        };
        self.count(|counts| (counts.began, counts.read, counts.of) = (Some(pass.began), pass.read, pass.of));
        self.pass = Some(pass);
        outcome
    }

    fn is_woken(&self) -> bool {
        *self.shared.figures.scrub_request.lock() != self.request
    }
}

impl DiskScrub {
    pub fn new(shared: Arc<Shared>, disk: Arc<DiskStore>) -> Self {
        Self { shared, disk, saved: None, pass: None, request: None }
    }

    /// Begins or resumes a pass if one is due. Returns the pause before the next step.
    async fn begin(&mut self) -> Duration {
        let Shared { env, period, path, .. } = &*self.shared;
        if self.saved.is_none() {
            let own = Saved::load(&self.file(), &env.tasks).await;
            self.saved = Some(if own == Saved::default() { Saved::load(path, &env.tasks).await } else { own });
        }
        let saved = self.saved.clone().unwrap_or_default();
        self.count(|counts| counts.whole_since = saved.whole_since);
        let now = env.clock.now();
        let wall = env.clock.wall();
        let request = *self.shared.figures.scrub_request.lock();
        let is_requested = std::mem::replace(&mut self.request, request) != request;
        // A requested pass starts now, from the first extent, and is not spread over the period.
        let (saved, period) = if is_requested { (Saved::default(), Duration::ZERO) } else { (saved, *period) };
        let pause = until_next(&saved, period, wall);
        if !pause.is_zero() {
            return pause;
        }
        let began = saved.under_way.map_or(wall, |(began, ..)| began);
        let resume_after = saved.under_way.map(|(_, extent, chunk)| (extent, chunk));
        let spent = Duration::from_millis(wall.0.saturating_sub(began.0));
        let figures = self.disk.figures();
        let extents = figures.extents.iter().map(|extent| extent.id);
        self.pass = Some(Pass {
            began,
            until: now + (period / 2).saturating_sub(spent),
            extents: extents.filter(|id| resume_after.is_none_or(|(first, _)| *id >= first)).collect(),
            chunks: VecDeque::new(),
            resume_after,
            read: 0,
            of: figures.chunks as u64,
            throttle: Throttle::new(now),
            saved: now,
        });
        Duration::ZERO
    }

    async fn list(&self, pass: &mut Pass, extent: ExtentId) -> Result<Duration, String> {
        pass.chunks = self.disk.chunks_in(extent).await?.into_iter().map(|chunk| (extent, chunk)).collect();
        pass.extents.pop_front();
        if let Some(last) = pass.chunks.iter().position(|next| Some(*next) == pass.resume_after) {
            pass.chunks.drain(..=last);
        }
        Ok(Duration::ZERO)
    }

    /// Reads the next chunk. Returns the pause that keeps the rate.
    async fn read(&mut self, pass: &mut Pass, (extent, chunk): (ExtentId, ChunkId)) -> Result<Duration, String> {
        let bytes = self.verify(chunk).await?;
        pass.chunks.pop_front();
        pass.read += 1;
        let now = self.shared.env.clock.now();
        if now >= pass.saved + SCRUB_SAVE_INTERVAL {
            let whole_since = self.saved.as_ref().and_then(|saved| saved.whole_since);
            self.save(Saved { whole_since, under_way: Some((pass.began, extent, chunk)) }).await;
            pass.saved = now;
        }
        if pass.chunks.is_empty() && pass.extents.is_empty() {
            return Ok(Duration::ZERO);
        }
        let left = pass.until.saturating_duration_since(now);
        let share = share(left, pass.of.saturating_sub(pass.read) + 1, bytes, (self.shared.is_busy)());
        Ok(pass.throttle.slot(now, share).saturating_duration_since(now))
    }

    /// Ends a pass. Returns the pause before the next one.
    async fn end(&mut self, began: Timestamp) -> Duration {
        let saved = Saved { whole_since: Some(began), under_way: None };
        let pause = until_next(&saved, self.shared.period, self.shared.env.clock.wall());
        self.save(saved).await;
        self.count(|counts| (counts.began, counts.whole_since) = (None, Some(began)));
        self.count(|counts| counts.finished_request = self.request);
        pause
    }

    /// Reads a chunk. Returns its length.
    async fn verify(&self, chunk: ChunkId) -> Result<u32, String> {
        let Shared { chunks, figures, env, .. } = &*self.shared;
        let _turn = self.disk.pacer().turn(Class::Background, chunks.local().chunk_bytes().into()).await;
        match self.disk.verify(chunk, env.clock.now() + SCRUB_TIMEOUT).await.map_err(|error| error.to_string())? {
            Health::Whole { bytes } => Ok(bytes),
            Health::Missing => Ok(0),
            Health::Damaged { why } => {
                tracing::error!(%chunk, why, "a chunk is damaged on this disk; queued for repair");
                chunks.lacks_here(chunk);
                figures.scrub(|scrub| scrub.damaged += 1);
                Ok(chunks.local().chunk_bytes())
            }
        }
    }

    fn count(&self, change: impl FnOnce(&mut Counts)) {
        change(self.shared.counts.lock().entry(self.disk.path().to_owned()).or_default());
    }

    /// The disk's progress file, named after a hash of its directory.
    fn file(&self) -> PathBuf {
        let hash = blake3::hash(self.disk.path().as_os_str().as_encoded_bytes());
        self.shared.path.with_extension(format!("{}.json", hex::encode(&hash.as_bytes()[..8])))
    }

    async fn save(&mut self, saved: Saved) {
        if let Err(error) = saved.save(&self.file(), &self.shared.env.tasks).await {
            tracing::warn!(%error, "the progress of scrub could not be saved");
        }
        self.saved = Some(saved);
    }
}

/// Time for one chunk of `bytes`, when `chunks` are to be read within `left`. Pure.
fn share(left: Duration, chunks: u64, bytes: u32, is_busy: bool) -> Duration {
    let even = left / u32::try_from(chunks.max(1)).unwrap_or(u32::MAX);
    let quick = at_rate(bytes.into(), SCRUB_IDLE_BYTES_PER_SECOND);
    let wanted = if is_busy { even } else { even.min(quick) };
    wanted.max(at_rate(bytes.into(), SCRUB_BYTES_PER_SECOND_MAX))
}

/// Pause before the next pass. A pass that was interrupted continues at once.
fn until_next(saved: &Saved, period: Duration, now: Timestamp) -> Duration {
    let Some(last) = saved.whole_since.filter(|_| saved.under_way.is_none()) else { return Duration::ZERO };
    (period / 2).saturating_sub(Duration::from_millis(now.0.saturating_sub(last.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn reading_is_spread_evenly_while_tenants_use_the_disk_and_goes_faster_when_they_do_not() {
        let even = share(HOUR, 3_600, 1 << 20, true);
        assert_eq!(even, Duration::from_secs(1));
        let idle = share(HOUR, 3_600, 1 << 20, false);
        assert_eq!(idle, at_rate(1 << 20, SCRUB_IDLE_BYTES_PER_SECOND));
        assert!(idle < even);
    }

    #[test]
    fn a_reading_that_is_late_hurries_up_to_a_bound() {
        let bound = at_rate(4 << 20, SCRUB_BYTES_PER_SECOND_MAX);
        for (left, chunks) in [(Duration::ZERO, 1_000_000), (Duration::from_secs(1), 1_000_000), (Duration::ZERO, 0)] {
            assert_eq!(share(left, chunks, 4 << 20, true), bound);
        }
    }
}

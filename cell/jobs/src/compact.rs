//! Runs compaction: lets each disk compact extents that are mostly garbage, and empty its trash after the index was asked about it.
//! When tenants and compaction leave the disk alone, a spare extent is prefilled.

use super::{
    Context, Job, Progress, blocking,
    per_disk::{DiskJob, PerDisk},
    survey::{Holders, Survey},
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{Budget, ChunkId, DiskStore, Emptied, Inspect, Outcome, pace::Class};
use bulkhead_cell_index::bytes::{Bytes, Verdict};
use bulkhead_cell_limits::{
    COMPACTION_BYTES_PER_SECOND_BUSY, COMPACTION_BYTES_PER_SECOND_MAX, COMPACTION_INTERVAL, COMPACTION_LIVE_PERCENT,
    COMPACTION_STEP_BYTES, INSPECTION_TIMEOUT, PREFILL_STEPS_MAX, PREFILLED_EXTENT_BYTES_MIN, TIGHT_FREE_PERCENT,
    TIGHT_LIVE_PERCENT, URGENT_FREE_PERCENT,
};
use bulkhead_model::settings::COMPACTION;
use std::{sync::Arc, time::Duration};

/// Asks the index, and the nodes that should have a chunk, whether a record is needed before its extent is removed for good.
struct Inspector(Context);

#[async_trait]
impl Inspect for Inspector {
    /// Returns all chunks but those that the index calls free, which can never be referenced again, and those that other nodes hold instead
    /// of this one.
    async fn needed(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>, String> {
        let Context { index, chunks, env, grace, .. } = &self.0;
        let view = index.read(env.clock.now() + INSPECTION_TIMEOUT).await.map_err(|error| error.to_string())?;
        let ids = ids.to_vec();
        let grace = *grace;
        let needed = blocking(&env.tasks, move || {
            let bytes = Bytes::new(view, grace)?;
            let mut needed = Vec::new();
            for id in ids {
                if bytes.verdicts(id.blob.into())?.of(id.as_shard().is_some()) != Verdict::Free {
                    needed.push(id);
                }
            }
            Ok(needed)
        });
        let needed = needed.await.map_err(|error| error.to_string())?;
        let (mut here, elsewhere): (Vec<_>, Vec<_>) =
            needed.into_iter().partition(|chunk| chunks.is_placed_here(*chunk));
        let survey = Survey::of(chunks, elsewhere.iter().copied().collect(), &env.clock).await;
        for chunk in elsewhere {
            match survey.copies(chunk, &chunks.placed_on(chunk)) {
                Holders::All | Holders::Enough => {}
                // The next census frees it, if that is safe.
                Holders::TooFew | Holders::Unknown => here.push(chunk),
            }
        }
        Ok(here)
    }
}

pub struct Compaction {
    cx: Context,
    disks: PerDisk<DiskCompaction>,
}

impl Compaction {
    pub fn new(cx: Context) -> Self {
        Self { disks: PerDisk::new(Arc::clone(cx.chunks.local()), cx.env.clock.clone()), cx }
    }
}

struct DiskCompaction {
    cx: Context,
    disk: Arc<DiskStore>,
}

impl DiskCompaction {
    /// Returns the pause before the next step.
    async fn prefill(&self) -> Duration {
        let store = self.cx.chunks.local();
        let tenants = &self.cx.tenants;
        if store.extent_bytes() < PREFILLED_EXTENT_BYTES_MIN {
            return COMPACTION_INTERVAL;
        }
        while_unused(|| tenants.use_node(), || self.disk.prefill()).await
    }
}

/// Repeats `step` until tenants use the node or nothing is left to do. Returns the pause before the next round.
async fn while_unused<F: Future<Output = bool>>(is_used: impl Fn() -> bool, step: impl Fn() -> F) -> Duration {
    for _ in 0..PREFILL_STEPS_MAX {
        if is_used() || !step().await {
            return COMPACTION_INTERVAL;
        }
    }
    Duration::ZERO
}

impl Job for Compaction {
    const NAME: &'static str = "compaction";
    const RETRY_MAX: Duration = Duration::ZERO;
    /// Why an extent was not compacted.
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        self.disks.step(|disk| DiskCompaction { cx: self.cx.clone(), disk }).await
    }

    fn progress(&self) -> Progress {
        let removed = self.cx.figures.snapshot().removed;
        [("removed extents", removed.extents), ("removed bytes", removed.bytes)].into()
    }
}

impl DiskJob for DiskCompaction {
    async fn step(&mut self) -> Result<Duration, String> {
        let Context { chunks, figures, tenants, settings, .. } = &self.cx;
        let pace = settings.choice(&COMPACTION, None, None);
        let free_percent = free_percent(&self.disk);
        let (bytes_per_second, class) = speed(pace, tenants.saturate_node(), free_percent);
        let live_percent = if free_percent < TIGHT_FREE_PERCENT { TIGHT_LIVE_PERCENT } else { COMPACTION_LIVE_PERCENT };
        let budget = Budget { bytes: COMPACTION_STEP_BYTES, bytes_per_second };
        let done = self.disk.compact_with(budget, class, live_percent).await;
        for chunk in &done.damaged {
            tracing::error!(%chunk, "a chunk is damaged on this disk; queued for repair");
            chunks.lacks_here(*chunk);
        }
        let emptied = self.disk.empty_trash(&Inspector(self.cx.clone())).await;
        figures.emptied(&emptied);
        report(&emptied);
        match done.outcome {
            Outcome::Sealed(_) | Outcome::Partly(_) | Outcome::Trashed(_) => Ok(Duration::ZERO),
            Outcome::Nothing => Ok(self.prefill().await),
            // Another step now would achieve nothing.
            Outcome::TrashFull | Outcome::Full => Ok(COMPACTION_INTERVAL),
            Outcome::Failed { why } => Err(why),
        }
    }
}

/// The percentage of a disk's space beyond the reserve that is free. A disk whose size is unknown counts as empty.
fn free_percent(disk: &DiskStore) -> u64 {
    let figures = disk.figures();
    let usable = |bytes: u64| bytes.saturating_sub(figures.reserve_bytes);
    figures
        .free_bytes
        .map(usable)
        .zip(figures.total_bytes.map(usable))
        .and_then(|(free, total)| free.saturating_mul(100).checked_div(total))
        .unwrap_or(100)
}

/// The highest rate and the class of compaction at the pace `gentle`, `normal` or `eager`.
fn speed(pace: &str, is_saturated: bool, free_percent: u64) -> (u64, Class) {
    let is_slow = pace == "gentle" || (is_saturated && free_percent >= URGENT_FREE_PERCENT);
    let is_urgent = pace == "eager" || free_percent < URGENT_FREE_PERCENT;
    (
        if is_slow { COMPACTION_BYTES_PER_SECOND_BUSY } else { COMPACTION_BYTES_PER_SECOND_MAX },
        if is_urgent { Class::Urgent } else { Class::Background },
    )
}

fn report(emptied: &Emptied) {
    if emptied.rescued > 0 {
        tracing::error!(chunks = emptied.rescued, "chunks in trash are needed: their extents are in use again");
    }
    if let Some(why) = &emptied.left {
        tracing::warn!(why, "an extent stays in trash");
    }
    if emptied.extents > 0 {
        let Emptied { extents, bytes, dead, moved, .. } = *emptied;
        tracing::info!(extents, bytes, dead, moved, "trash was emptied");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::settings::Kind;
    use std::{cell::Cell, future::ready};

    #[tokio::test]
    async fn prefilling_stops_when_tenants_return() {
        let steps = Cell::new(0);
        let pause = while_unused(|| steps.get() >= 3, || ready(steps.replace(steps.get() + 1) < 10)).await;
        assert_eq!((steps.get(), pause), (3, COMPACTION_INTERVAL));
    }

    #[test]
    fn each_pace_of_compaction_is_one_of_its_own_and_none_is_below_the_floor() {
        let floor = COMPACTION_BYTES_PER_SECOND_BUSY;
        let most = COMPACTION_BYTES_PER_SECOND_MAX;
        let Kind::Choice { of, default } = COMPACTION.kind else { panic!("it is a choice") };
        assert_eq!((of, default), (&["gentle", "normal", "eager"][..], "normal"));
        let speeds = ["gentle", "normal", "eager"].map(|pace| speed(pace, false, 50));
        assert_eq!(speeds, [(floor, Class::Background), (most, Class::Background), (most, Class::Urgent)]);
        assert!(of.iter().all(|pace| speed(pace, true, 50).0 == floor), "tenants come first");
        assert_eq!(
            speed("normal", true, URGENT_FREE_PERCENT - 1),
            (most, Class::Urgent),
            "unless the disk is filling up"
        );
    }
}

//! Runs compaction: lets the chunk store compact extents that are mostly garbage, and empty its trash after the index was asked about it.
//! When tenants and compaction leave the disk alone, a spare extent is prefilled.

use super::{
    Context, Job, Progress, blocking,
    pace::of_what_is_left,
    survey::{Holders, Survey},
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{Budget, ChunkId, Emptied, Inspect, Outcome};
use bulkhead_cell_index::bytes::{Bytes, Verdict};
use bulkhead_cell_limits::{
    COMPACTION_BYTES_PER_SECOND_BUSY, COMPACTION_BYTES_PER_SECOND_MAX, COMPACTION_INTERVAL, COMPACTION_STEP_BYTES,
    INSPECTION_TIMEOUT, PREFILL_STEPS_MAX, PREFILLED_EXTENT_BYTES_MIN,
};
use bulkhead_model::settings::COMPACTION;
use std::time::Duration;

/// Asks the index, and the nodes that should have a chunk, whether a record is needed before its extent is removed for good.
struct Inspector(Context);

#[async_trait]
impl Inspect for Inspector {
    /// Returns all chunks but those that the index calls free, which can never be referenced again, and those that other nodes hold instead
    /// of this one.
    async fn needed(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>, String> {
        let Context { index, chunks, env, grace, .. } = &self.0;
        let view = index.read(env.clock.now() + INSPECTION_TIMEOUT).await.map_err(|error| error.to_string())?;
        let (ids, grace) = (ids.to_vec(), *grace);
        let needed = blocking(&env.tasks, move || {
            let bytes = Bytes::new(view, grace)?;
            let mut needed = Vec::new();
            for id in ids {
                if bytes.verdict(id.blob.into())? != Verdict::Free {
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
    inspector: Inspector,
}

impl Compaction {
    pub fn new(cx: Context) -> Self {
        Self { inspector: Inspector(cx.clone()), cx }
    }

    /// Returns the pause before the next step.
    async fn prefill(&self) -> Duration {
        let (store, tenants) = (self.cx.chunks.local(), &self.cx.tenants);
        if store.extent_bytes() < PREFILLED_EXTENT_BYTES_MIN {
            return COMPACTION_INTERVAL;
        }
        while_unused(|| tenants.use_node(), || store.prefill()).await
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
    /// Why an extent was not compacted.
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        let Context { chunks, figures, tenants, settings, .. } = &self.cx;
        let pace = settings.choice(&COMPACTION, None, None);
        let done = chunks.local().compact_once(budget(tenants.use_disk(), tenants.used_percent(), pace)).await;
        for chunk in &done.damaged {
            tracing::error!(%chunk, "a chunk is damaged on this disk; queued for repair");
            chunks.lacks_here(*chunk);
        }
        let emptied = chunks.local().empty_trash(&self.inspector).await;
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

    fn progress(&self) -> Progress {
        let removed = self.cx.figures.snapshot().removed;
        [("removed extents", removed.extents), ("removed bytes", removed.bytes)].into()
    }
}

/// Bounds of one step at the pace `gentle`, `normal` or `eager`. The rate falls as tenants use more of the node, but never below the floor.
fn budget(is_busy: bool, used_percent: u64, pace: &str) -> Budget {
    let most = match (pace, is_busy) {
        ("gentle", _) | ("normal", true) => COMPACTION_BYTES_PER_SECOND_BUSY,
        _ => COMPACTION_BYTES_PER_SECOND_MAX,
    };
    let rate = of_what_is_left(COMPACTION_BYTES_PER_SECOND_BUSY, most, used_percent);
    Budget { bytes: COMPACTION_STEP_BYTES, bytes_per_second: rate }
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
        let (floor, most) = (COMPACTION_BYTES_PER_SECOND_BUSY, COMPACTION_BYTES_PER_SECOND_MAX);
        let Kind::Choice { of, default } = COMPACTION.kind else { panic!("it is a choice") };
        assert_eq!((of, default), (&["gentle", "normal", "eager"][..], "normal"));
        let rates = |pace| (budget(false, 0, pace).bytes_per_second, budget(true, 0, pace).bytes_per_second);
        assert_eq!(["gentle", "normal", "eager"].map(rates), [(floor, floor), (most, floor), (most, most)]);
        assert!(of.iter().all(|pace| budget(false, 100, pace).bytes_per_second == floor), "tenants come first");
    }
}

//! Runs compaction. Each disk compacts the extents (append-only files of chunks) that are mostly garbage. A compacted
//! extent goes to the disk's trash, and is deleted after a check against the index. While the disk is idle, the job
//! prefills a spare extent file, which allocates its space for later writes.

use super::{
    Job, JobContext, JobProgress,
    chunk_survey::{ChunkSurvey, CopyStatus},
    per_disk::{DiskJob, PerDiskWorkers},
    read_blocking,
    space::plan,
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId, CompactionBudget, CompactionOutcome, DiskStore, ReferenceChecker, TrashReport, io_pacer::IoClass,
};
use bulkhead_cell_index::blob_liveness::{BlobLiveness, GcVerdict};
use bulkhead_cell_limits::{
    COMPACTION_BYTES_PER_SECOND_MAX, COMPACTION_INTERVAL, COMPACTION_LIVE_PERCENT_THRESHOLD, COMPACTION_STEP_BYTES,
    COMPACTION_THROTTLED_BYTES_PER_SECOND, PREFILL_STEPS_MAX, PREFILLED_EXTENT_BYTES_MIN, TRASH_CHECK_TIMEOUT,
    space::{SHORT_SPACE_COMPACTION_LIVE_PERCENT, SHORT_SPACE_INTERVAL},
};
use bulkhead_model::settings::COMPACTION_PACE;
use std::{sync::Arc, time::Duration};

/// Before an extent is permanently removed, asks the index, and the nodes on which its chunks are placed, whether any
/// of those chunks is still needed.
struct IndexReferenceChecker(JobContext);

#[async_trait]
impl ReferenceChecker for IndexReferenceChecker {
    /// Returns all chunks except those that the index reports as collectable, which can never be referenced again, and
    /// those that other nodes store instead of this one.
    async fn needed_chunks(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>, String> {
        let JobContext { index, chunks, stats, env, grace_period, .. } = &self.0;
        let unread_garbage = stats.space.policy().unread_garbage;
        let view =
            index.linearizable_view(env.clock.now() + TRASH_CHECK_TIMEOUT).await.map_err(|error| error.to_string())?;
        let ids = ids.to_vec();
        let grace_period = *grace_period;
        let clock = env.clock.clone();
        let needed = read_blocking(&env.tasks, move || {
            let blob_liveness =
                BlobLiveness::new(view, grace_period)?.with_expiry_time_of(&clock)?.with_unread_garbage(unread_garbage);
            let mut needed = Vec::new();
            for id in ids {
                if blob_liveness.verdicts(id.blob.into())?.for_copy_or_shard(id.as_shard().is_some())
                    != GcVerdict::Collectable
                {
                    needed.push(id);
                }
            }
            Ok(needed)
        });

        let needed = needed.await.map_err(|error| error.to_string())?;
        let (mut needed_here, placed_elsewhere): (Vec<_>, Vec<_>) =
            needed.into_iter().partition(|chunk| chunks.belongs_on_this_node(*chunk));
        let survey = ChunkSurvey::query(chunks, placed_elsewhere.iter().copied().collect(), &env.clock).await;
        for chunk in placed_elsewhere {
            match survey.copy_status(chunk, &chunks.replica_nodes(chunk)) {
                CopyStatus::AllPresent | CopyStatus::QuorumPresent => {}
                // The chunk belongs on other nodes, but they are not known to have enough copies. Keep it; the next
                // census frees it if that is safe.
                CopyStatus::BelowQuorum | CopyStatus::Unknown => needed_here.push(chunk),
            }
        }

        Ok(needed_here)
    }
}

pub struct Compaction {
    cx: JobContext,
    disk_workers: PerDiskWorkers<DiskCompaction>,
}

impl Compaction {
    pub fn new(cx: JobContext) -> Self {
        Self { disk_workers: PerDiskWorkers::new(Arc::clone(cx.chunks.local_store()), cx.env.clock.clone()), cx }
    }
}

struct DiskCompaction {
    cx: JobContext,
    disk: Arc<DiskStore>,
}

impl DiskCompaction {
    /// Prefills a spare extent while there is no tenant traffic. Returns the pause before the next step.
    async fn prefill(&self) -> Duration {
        let store = self.cx.chunks.local_store();
        let tenant_load = &self.cx.tenant_load;
        if store.extent_bytes() < PREFILLED_EXTENT_BYTES_MIN {
            return COMPACTION_INTERVAL;
        }
        repeat_while_idle(|| tenant_load.is_node_busy(), || self.disk.prefill_spare_extent()).await
    }
}

/// Repeats `step` until tenants use the node or nothing is left to do. Returns the pause before the next round.
async fn repeat_while_idle<F: Future<Output = bool>>(
    has_tenant_traffic: impl Fn() -> bool,
    step: impl Fn() -> F,
) -> Duration {
    for _ in 0..PREFILL_STEPS_MAX {
        if has_tenant_traffic() || !step().await {
            return COMPACTION_INTERVAL;
        }
    }
    Duration::ZERO
}

impl Job for Compaction {
    const NAME: &'static str = "compaction";
    const RETRY_DELAY_MAX: Duration = Duration::ZERO;
    /// Why an extent was not compacted.
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        self.disk_workers.step(|disk| DiskCompaction { cx: self.cx.clone(), disk }).await
    }

    fn progress(&self) -> JobProgress {
        let removal_stats = self.cx.stats.snapshot().trash_removal;
        [("removed extents", removal_stats.extents), ("removed bytes", removal_stats.bytes)].into()
    }
}

impl DiskJob for DiskCompaction {
    async fn step(&mut self) -> Result<Duration, String> {
        let JobContext { chunks, stats, tenant_load, settings, .. } = &self.cx;
        let pace = settings.selected_option(&COMPACTION_PACE, None, None);
        let policy = stats.space.policy();
        let space = chunks.local_store().space_of(&self.disk);
        let is_urgent = space.is_some_and(|space| plan::is_compaction_urgent(space, policy.disk_bytes_per_second));
        let (bytes_per_second, class) = rate_and_io_class(pace, tenant_load.is_node_saturated(), is_urgent);
        let live_percent_max =
            if is_urgent { SHORT_SPACE_COMPACTION_LIVE_PERCENT } else { COMPACTION_LIVE_PERCENT_THRESHOLD };
        let budget = CompactionBudget { bytes_max: COMPACTION_STEP_BYTES, bytes_per_second_max: bytes_per_second };
        let result = self.disk.compact_once_with(budget, class, live_percent_max).await;
        for chunk in &result.damaged_chunks {
            tracing::error!(%chunk, "a chunk is damaged on this disk; queued for repair");
            chunks.report_missing_locally(*chunk);
        }

        let trash_report = self.disk.empty_trash(&IndexReferenceChecker(self.cx.clone())).await;
        stats.record_trash_removal(&trash_report);
        log_emptied_trash(&trash_report);
        match result.outcome {
            CompactionOutcome::Sealed(_) | CompactionOutcome::BudgetExhausted(_) | CompactionOutcome::Trashed(_) => {
                Ok(Duration::ZERO)
            }
            CompactionOutcome::NothingToCompact | CompactionOutcome::TrashFull | CompactionOutcome::DiskFull
                if policy.is_space_short() =>
            {
                Ok(SHORT_SPACE_INTERVAL)
            }
            CompactionOutcome::NothingToCompact => Ok(self.prefill().await),
            // Compaction cannot proceed until space is freed, so wait before the next step.
            CompactionOutcome::TrashFull | CompactionOutcome::DiskFull => Ok(COMPACTION_INTERVAL),
            CompactionOutcome::Failed { reason } => Err(reason),
        }
    }
}

/// Returns the maximum rate in bytes per second and the I/O class of compaction. `pace` is the value of the compaction
/// setting: `gentle`, `normal` or `eager`.
fn rate_and_io_class(pace: &str, is_saturated: bool, is_urgent: bool) -> (u64, IoClass) {
    let is_slow = pace == "gentle" || (is_saturated && !is_urgent);
    let is_urgent = pace == "eager" || is_urgent;
    (
        if is_slow { COMPACTION_THROTTLED_BYTES_PER_SECOND } else { COMPACTION_BYTES_PER_SECOND_MAX },
        if is_urgent { IoClass::Urgent } else { IoClass::Background },
    )
}

fn log_emptied_trash(trash_report: &TrashReport) {
    if trash_report.restored_records > 0 {
        tracing::error!(
            chunks = trash_report.restored_records,
            "chunks in trash are needed: their extents are in use again"
        );
    }

    if let Some(reason) = &trash_report.blocked_reason {
        tracing::warn!(why = reason, "an extent stays in trash");
    }

    if trash_report.removed_extents > 0 {
        let TrashReport { removed_extents: extents, reclaimed_bytes: bytes, dead_records, moved_records, .. } =
            *trash_report;
        tracing::info!(extents, bytes, dead = dead_records, moved = moved_records, "trash was emptied");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::settings::SettingKind;
    use std::{cell::Cell, future::ready};

    #[tokio::test]
    async fn prefilling_stops_when_tenants_return() {
        let steps = Cell::new(0);
        let pause = repeat_while_idle(|| steps.get() >= 3, || ready(steps.replace(steps.get() + 1) < 10)).await;
        assert_eq!((steps.get(), pause), (3, COMPACTION_INTERVAL));
    }

    #[test]
    fn compaction_paces_differ_and_never_fall_below_the_minimum_rate() {
        let min_rate = COMPACTION_THROTTLED_BYTES_PER_SECOND;
        let max_rate = COMPACTION_BYTES_PER_SECOND_MAX;
        let SettingKind::Choice { options: choices, default } = COMPACTION_PACE.kind else {
            panic!("the compaction setting must be a choice")
        };
        assert_eq!((choices, default), (&["gentle", "normal", "eager"][..], "normal"));

        let rates_and_classes = ["gentle", "normal", "eager"].map(|pace| rate_and_io_class(pace, false, false));
        assert_eq!(
            rates_and_classes,
            [(min_rate, IoClass::Background), (max_rate, IoClass::Background), (max_rate, IoClass::Urgent)]
        );

        assert!(
            choices.iter().all(|pace| rate_and_io_class(pace, true, false).0 == min_rate),
            "compaction slows down on a saturated node"
        );

        assert_eq!(
            rate_and_io_class("normal", true, true),
            (max_rate, IoClass::Urgent),
            "compaction runs at full speed if the disk is nearly full"
        );
    }
}

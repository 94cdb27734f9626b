//! Compaction copies the live chunks out of a mostly dead extent (an append-only file with one record per chunk) and
//! then moves the extent to the trash, where it is kept until none of its data can be needed.
//!
//! - A record is copied through the disk's writer thread, which syncs it like any other record. It is then read back,
//!   bypassing the page cache, and verified. Only then does the disk's in-memory chunk index point to the copy. Until
//!   then, reads use the original. If a chunk is freed or replaced in the meantime, the copy is not used.
//! - An extent goes to the trash only when the chunk index points to nothing in it and all its damaged records have
//!   been replaced. An extent whose records cannot be listed is marked as [`ExtentState::Frozen`] and is not compacted.
//! - A crash at any step leaves each chunk at its old location, its new location or both, with the same bytes.
//! - Copies may use the disk's reserved space, unlike ordinary writes, so a full disk can reclaim space without
//!   intervention.

use crate::{
    ChunkId, DiskStore, ReplicaReadError, ReplicaWriteError,
    extent::ExtentId,
    format::FooterEntry,
    index::{ExtentState, ExtentUsage, RecordLocation},
    io_pacer::IoClass,
    payload::Chunk,
    reader,
    trash::extent_records,
    writer::WriteOutcome,
};
use bulkhead_cell_limits::{
    COMPACTION_BATCH_BYTES, COMPACTION_BYTES_PER_SECOND_MAX, COMPACTION_LIVE_PERCENT_THRESHOLD,
    OPEN_EXTENT_DEAD_BYTES_MIN, OPEN_EXTENT_DEAD_DIVISOR, REPLICA_TIMEOUT_MAX, TRASH_EXTENTS_MAX,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The limits on one compaction call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionBudget {
    /// The number of payload bytes to copy. A chunk is always copied completely, so any budget makes progress.
    pub bytes_max: u64,
    /// The maximum copy rate. It is capped at [`COMPACTION_BYTES_PER_SECOND_MAX`].
    pub bytes_per_second_max: u64,
}

/// The result of one compaction call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactionReport {
    pub outcome: CompactionOutcome,
    /// The number of chunks that were moved. `moved_bytes` is their total payload.
    pub moved_chunks: usize,
    pub moved_bytes: u64,
    /// The chunks whose local copy was found to be damaged. They are no longer served, and need repair.
    pub damaged_chunks: Vec<ChunkId>,
}

/// How one compaction call ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CompactionOutcome {
    /// No extent is worth compacting.
    NothingToCompact,
    /// An extent that was open for writing was mostly dead. It has been sealed, so that a later call can compact it.
    Sealed(ExtentId),
    /// The budget was used up. The next call continues with this extent.
    BudgetExhausted(ExtentId),
    /// The extent has no live chunks left and was moved to the trash.
    Trashed(ExtentId),
    /// Compaction cannot continue until the trash is emptied.
    TrashFull,
    /// The disk has no space for the moved chunks, even in its reserved space.
    DiskFull,
    /// An error occurred. Chunks that were not copied remain at their old location, and a damaged chunk waits for
    /// repair.
    Failed { reason: String },
}

/// The reason that a chunk was not moved.
enum ChunkMoveError {
    /// The local copy of the chunk is damaged.
    Damaged(String),
    /// Compaction stops with this outcome.
    Stopped(CompactionOutcome),
}

impl From<CompactionOutcome> for ChunkMoveError {
    fn from(outcome: CompactionOutcome) -> Self {
        Self::Stopped(outcome)
    }
}

/// The next compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CompactionStep {
    Idle,
    Seal(ExtentId),
    Evacuate(ExtentId),
}

/// Selects the extent with the smallest live fraction, if that is below `live_percent_threshold`. Otherwise selects an
/// open extent that is mostly dead for sealing.
fn plan_next_step(
    usages: &[(ExtentId, ExtentUsage)],
    extent_bytes: u64,
    live_percent_threshold: u128,
) -> CompactionStep {
    let is_worth_compacting = |usage: &ExtentUsage| {
        usage.damaged_records == 0
            && u128::from(usage.live_bytes) * 100 < u128::from(usage.used_bytes) * live_percent_threshold
    };

    // A disk that stores erasure-coded shards has two open extents: one for shards and one for full copies. If all the
    // full copies are freed and no new ones are written, their extent never reaches `min_dead_bytes_to_seal`. An open
    // extent without live bytes is therefore sealed too.
    let has_multiple_open_extents = usages.iter().filter(|(_, usage)| usage.state == ExtentState::Open).count() > 1;
    let disk_live_bytes: u64 = usages.iter().map(|(_, usage)| usage.live_bytes).sum();
    let min_dead_bytes_to_seal =
        disk_live_bytes.max(OPEN_EXTENT_DEAD_BYTES_MIN).min(extent_bytes / OPEN_EXTENT_DEAD_DIVISOR);

    let mut best_candidate: Option<(u128, ExtentId)> = None;
    let mut extent_to_seal = None;
    for (id, usage) in usages.iter().filter(|(_, usage)| is_worth_compacting(usage)) {
        match usage.state {
            ExtentState::Sealed | ExtentState::Failed => {
                let live_ppm = u128::from(usage.live_bytes) * 1_000_000 / u128::from(usage.used_bytes.max(1));
                best_candidate = Some(best_candidate.map_or((live_ppm, *id), |best| best.min((live_ppm, *id))));
            }
            ExtentState::Open if usage.dead_bytes() >= min_dead_bytes_to_seal => extent_to_seal = Some(*id),
            ExtentState::Open if has_multiple_open_extents && usage.live_bytes == 0 => extent_to_seal = Some(*id),
            ExtentState::Open | ExtentState::Frozen => {}
        }
    }

    match (best_candidate, extent_to_seal) {
        (Some((_, id)), _) => CompactionStep::Evacuate(id),
        (None, Some(id)) => CompactionStep::Seal(id),
        (None, None) => CompactionStep::Idle,
    }
}

impl DiskStore {
    /// Does one step of compaction within `budget`. Concurrent calls run one after the other.
    pub async fn compact_once(&self, budget: CompactionBudget) -> CompactionReport {
        self.compact_once_with(budget, IoClass::Background, COMPACTION_LIVE_PERCENT_THRESHOLD).await
    }

    /// Like [`DiskStore::compact_once`], but with the given I/O priority `class`, and for extents of which less than
    /// `live_percent_threshold` percent is live.
    pub async fn compact_once_with(
        &self,
        budget: CompactionBudget,
        class: IoClass,
        live_percent_threshold: u128,
    ) -> CompactionReport {
        let _guard = self.compaction_lock.lock().await;
        let mut report = CompactionReport {
            outcome: CompactionOutcome::NothingToCompact,
            moved_chunks: 0,
            moved_bytes: 0,
            damaged_chunks: Vec::new(),
        };

        report.outcome = match plan_next_step(
            &self.components.chunk_index.extent_usages(),
            self.config.extent_bytes,
            live_percent_threshold,
        ) {
            CompactionStep::Idle => CompactionOutcome::NothingToCompact,
            CompactionStep::Seal(_) | CompactionStep::Evacuate(_)
                if self.components.trash.len() >= TRASH_EXTENTS_MAX =>
            {
                CompactionOutcome::TrashFull
            }
            CompactionStep::Seal(id) => {
                self.seal(id).await.map_or_else(failed_outcome, |()| CompactionOutcome::Sealed(id))
            }
            CompactionStep::Evacuate(id) => {
                self.evacuate(id, budget, class, &mut report).await.unwrap_or_else(|outcome| outcome)
            }
        };

        metrics::counter!("bulkhead_chunk_compacted_bytes_total").increment(report.moved_bytes);
        report
    }

    /// Copies the live chunks elsewhere, then moves the extent to trash.
    async fn evacuate(
        &self,
        id: ExtentId,
        budget: CompactionBudget,
        class: IoClass,
        report: &mut CompactionReport,
    ) -> Result<CompactionOutcome, CompactionOutcome> {
        let bytes_per_second = budget.bytes_per_second_max.clamp(1, COMPACTION_BYTES_PER_SECOND_MAX);
        let started_at = self.clock.now();
        let live_records = self.live_records(id).await?;
        let mut remaining_records = &live_records[..];
        while !remaining_records.is_empty() {
            if report.moved_bytes >= budget.bytes_max {
                return Ok(CompactionOutcome::BudgetExhausted(id));
            }

            let (batch, after_batch) =
                remaining_records.split_at(batch_len(remaining_records, budget.bytes_max - report.moved_bytes));
            remaining_records = after_batch;

            let bytes = batch.iter().map(|(entry, _)| u64::from(entry.header.len)).sum();
            let permit = self
                .components
                .health
                .while_in_service(self.pacer().acquire(class, bytes))
                .await
                .map_err(failed_outcome)?;

            self.move_batch(batch, report).await?;
            drop(permit);
            sleep_until(
                started_at + Duration::from_millis(report.moved_bytes.saturating_mul(1_000) / bytes_per_second),
            )
            .await;
        }

        let is_trashed =
            self.run_blocking(move |components| components.trash.add(id, components)).await.map_err(failed_outcome)?;
        if is_trashed {
            tracing::info!(extent = %id, chunks = report.moved_chunks, bytes = report.moved_bytes, "an extent was emptied");
            return Ok(CompactionOutcome::Trashed(id));
        }

        // If a chunk was found to be damaged meanwhile, the extent is kept, and is skipped until that chunk is replaced
        // or freed.
        let has_damaged_chunk =
            self.components.chunk_index.extent(id).is_some_and(|extent| extent.usage.damaged_records > 0);
        Err(failed_outcome(if has_damaged_chunk {
            "it holds a damaged chunk"
        } else {
            "the index lists chunks that are missing from the extent's footer"
        }))
    }

    /// Returns the records of an extent that the chunk index points to.
    async fn live_records(&self, id: ExtentId) -> Result<Vec<(FooterEntry, RecordLocation)>, CompactionOutcome> {
        let read_task = self.run_blocking(move |components| {
            let Some(extent) = components.chunk_index.extent(id) else { return Ok(Vec::new()) };
            if extent.usage.live_bytes == 0 {
                return Ok(Vec::new());
            }

            let entries = extent_records(&extent).inspect_err(|error| {
                components.health.mark_suspect(&format!("reading extent {id}: {error}"));
                components.chunk_index.update_extent(id, ExtentState::Frozen, extent.usage.used_bytes);
            })?;

            let located_entries = entries.into_iter().map(|entry| (entry, RecordLocation::new(id, &entry)));
            Ok(located_entries
                .filter(|(entry, location)| components.chunk_index.get(entry.header.id) == Some(*location))
                .collect())
        });

        read_task.await.map_err(failed_outcome)
    }

    /// Copies a batch of records concurrently, so that they share one sync.
    async fn move_batch(
        &self,
        batch: &[(FooterEntry, RecordLocation)],
        report: &mut CompactionReport,
    ) -> Result<(), CompactionOutcome> {
        let deadline = self.clock.now() + REPLICA_TIMEOUT_MAX;
        let moves = batch.iter().map(|(entry, from)| self.move_record(*entry, *from, deadline));
        let move_results = futures::future::join_all(moves).await;
        let mut result = Ok(());
        for ((entry, _), move_result) in batch.iter().zip(move_results) {
            match move_result {
                Ok(bytes) => {
                    report.moved_chunks += usize::from(bytes > 0);
                    report.moved_bytes += u64::from(bytes);
                }
                Err(ChunkMoveError::Damaged(reason)) => {
                    report.damaged_chunks.push(entry.header.id);
                    result = result.and(Err(failed_outcome(reason)));
                }
                Err(ChunkMoveError::Stopped(outcome)) => result = result.and(Err(outcome)),
            }
        }

        result
    }

    /// Copies one record, verifies the copy and points the chunk index to it. Returns the number of payload bytes
    /// moved, or 0 if the chunk was freed or replaced meanwhile.
    async fn move_record(
        &self,
        entry: FooterEntry,
        from: RecordLocation,
        deadline: Instant,
    ) -> Result<u32, ChunkMoveError> {
        let id = entry.header.id;
        let read_result = self.run_read(deadline, move |components| reader::read_at(components, id, from)).await;
        let payload = match read_result {
            Ok(payload) => payload,
            Err(ReplicaReadError::Missing) => return Ok(0),
            Err(ReplicaReadError::Damaged(reason)) => return Err(ChunkMoveError::Damaged(reason)),
            Err(error) => return Err(failed_outcome(error).into()),
        };

        let chunk = Chunk { id, account: entry.header.account, payload };
        let to = match self.append_record(chunk, Some(from), deadline).await {
            Ok(WriteOutcome::WrittenAt(to)) => to,
            Ok(WriteOutcome::Skipped) => return Ok(0),
            Err(ReplicaWriteError::DiskFull) => return Err(CompactionOutcome::DiskFull.into()),
            Err(error) => return Err(failed_outcome(error).into()),
        };

        let verify_result =
            self.run_read(deadline, move |components| reader::verify_at(&components.chunk_index, id, to)).await;
        verify_result.map_err(|error| failed_outcome(format!("the copy of chunk {id}: {error}")))?;
        Ok(if self.components.chunk_index.relocate(id, from, to) { entry.header.len } else { 0 })
    }
}

/// Returns how many records at the start of `remaining_records` are copied in one batch. The result is at least one.
fn batch_len(remaining_records: &[(FooterEntry, RecordLocation)], budget_bytes: u64) -> usize {
    let mut bytes = 0;
    let max_bytes = budget_bytes.min(COMPACTION_BATCH_BYTES);
    let fits = |(entry, _): &&(FooterEntry, RecordLocation)| {
        bytes += u64::from(entry.header.len);
        bytes <= max_bytes
    };
    remaining_records.iter().take_while(fits).count().max(1)
}

fn failed_outcome(reason: impl ToString) -> CompactionOutcome {
    let reason = reason.to_string();
    tracing::warn!(why = reason, "compaction stopped");
    CompactionOutcome::Failed { reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(state: ExtentState, live_bytes: u64, used_bytes: u64) -> ExtentUsage {
        ExtentUsage { live_bytes, ..ExtentUsage::new(state, used_bytes) }
    }

    fn plan_for(usages: &[ExtentUsage]) -> CompactionStep {
        let usages_by_id: Vec<_> = (0..).map(ExtentId).zip(usages.iter().copied()).collect();
        plan_next_step(&usages_by_id, 1_000, COMPACTION_LIVE_PERCENT_THRESHOLD)
    }

    #[test]
    fn extent_with_smallest_live_fraction_is_compacted_first() {
        use ExtentState::{Failed, Sealed};
        assert_eq!(
            plan_for(&[usage(Sealed, 700, 1_000)]),
            CompactionStep::Idle,
            "an extent that is 70% live is not compacted"
        );
        assert_eq!(plan_for(&[usage(Sealed, 699, 1_000)]), CompactionStep::Evacuate(ExtentId(0)));
        let usages = [usage(Sealed, 300, 1_000), usage(Failed, 20, 100), usage(Sealed, 699, 1_000)];
        assert_eq!(plan_for(&usages), CompactionStep::Evacuate(ExtentId(1)));
        assert_eq!(plan_for(&[usage(Sealed, 0, 10), usage(Sealed, 0, 900)]), CompactionStep::Evacuate(ExtentId(0)));
    }

    #[test]
    fn frozen_extent_or_extent_with_damaged_record_is_skipped() {
        assert_eq!(plan_for(&[usage(ExtentState::Frozen, 0, 1_000)]), CompactionStep::Idle);
        let damaged = ExtentUsage { damaged_records: 1, ..usage(ExtentState::Sealed, 0, 1_000) };
        assert_eq!(plan_for(&[damaged]), CompactionStep::Idle);
    }

    #[test]
    fn mostly_dead_open_extent_is_sealed_if_nothing_else_to_compact() {
        use ExtentState::{Open, Sealed};
        assert_eq!(plan_for(&[usage(Open, 0, 124)]), CompactionStep::Idle, "too few dead bytes to seal the extent");
        assert_eq!(plan_for(&[usage(Open, 0, 125)]), CompactionStep::Seal(ExtentId(0)));
        assert_eq!(plan_for(&[usage(Open, 700, 1_000)]), CompactionStep::Idle);
        assert_eq!(plan_for(&[usage(Open, 0, 900), usage(Sealed, 1, 1_000)]), CompactionStep::Evacuate(ExtentId(1)));
    }
}

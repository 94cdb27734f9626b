//! Repair: recreates missing copies of chunks and rebuilds missing shards, starting with the chunks that have the least
//! redundancy.
//!
//! Readers, writers, scrub and the census report missing copies ([`bulkhead_cell_chunks::repair_queue`]). The index
//! determines whether they are needed, and the nodes report which copies exist. Repair runs as fast as the source and
//! target disks allow, up to a configured rate limit.

mod plan;
mod round;
mod saved_damage;

#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod shard_tests;
#[cfg(test)]
mod tests;

use super::{IndexError, Job, JobContext, JobProgress, read_blocking};
use bulkhead_cell_chunks::{RepairRequest, io_pacer::IoClass, repair_queue::MissingCopy};
use bulkhead_cell_index::blob_liveness::BlobLiveness;
use bulkhead_cell_limits::{
    CHUNK_QUERY_TIMEOUT, REPAIR_BYTES_PER_SECOND_MIN, REPAIR_COPIES_TO_SKIP_PAUSE, REPAIR_INTERVAL,
};
use bulkhead_model::settings::REPAIR_BYTES_PER_SECOND_MAX;
use bulkhead_service::limits::JOB_RETRY_DELAY_MAX;
pub(crate) use plan::{RepairNeed, repair_need};
pub(crate) use round::writable_disk_count;
use round::{RepairRound, RoundSummary};
use saved_damage::DamagedChunksFile;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// Why a round of repair failed.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("could not repair {failed} of the missing copies, although their nodes are reachable")]
    NoProgress { failed: usize },
}

pub struct Repair {
    cx: JobContext,
    saved_damage: Option<DamagedChunksFile>,
}

impl Job for Repair {
    const NAME: &'static str = "repair";
    type Error = RepairError;

    /// Runs one round of repair, which makes as many copies as possible within a time limit.
    async fn step(&mut self) -> Result<Duration, RepairError> {
        if let Some(damage) = &mut self.saved_damage
            && let Err(error) = damage.update(&self.cx.chunks, &self.cx.env).await
        {
            tracing::error!(%error, "cannot update the saved list of damaged chunks");
        }

        let has_all_copies = self.cx.stats.total_missing_count(&self.cx.chunks) == Some(0);
        self.cx.chunks.local_store().close_removed_disks(|_| has_all_copies).await;

        let queued_copies = self.cx.chunks.repair_queue().list();
        if queued_copies.is_empty() || self.cx.chunks.topology().is_none() {
            self.cx.stats.set_chunks_without_intact_copy(0);
            self.cx.chunks.repair_queue().set_unavailable([]);
            return Ok(REPAIR_INTERVAL);
        }

        // Without the pin, the chunks of an object that is overwritten during the round could be freed and look lost.
        let _read_pin = self.cx.index.running_reads().pin(queued_copies.iter().map(|copy| copy.chunk_id.blob.into()));
        let missing = self.filter_needed(queued_copies).await?;
        let JobContext { chunks, stats, env, .. } = &self.cx;
        let rate_limit = |class| self.rate_limit(class);
        let RoundSummary { repaired, failed, lost, unavailable, waiting } =
            RepairRound::new(chunks, stats, &env.clock, &rate_limit).run(&missing).await;
        if lost > 0 {
            // A node that could not reach this one has ignored the pin, so check that the lost chunks are still needed.
            let mut lost_copies = chunks.repair_queue().list();
            lost_copies.retain(|copy| chunks.repair_queue().is_lost(copy.chunk_id));
            self.filter_needed(lost_copies).await?;
        }

        stats.set_chunks_without_intact_copy((chunks.repair_queue().lost_chunks().len() + unavailable.len()) as u64);
        if repaired >= REPAIR_COPIES_TO_SKIP_PAUSE {
            return Ok(Duration::ZERO);
        }
        if repaired == 0 && failed > 0 {
            return Err(RepairError::NoProgress { failed });
        }

        // Wait longer if only unrepairable copies remain. These are not errors of this job: copies for a node that is
        // down must wait, and lost chunks are reported separately.
        Ok(if repaired == 0 && waiting + lost > 0 { JOB_RETRY_DELAY_MAX } else { REPAIR_INTERVAL })
    }

    fn wake_signal(&self) -> Option<Arc<Notify>> {
        Some(Arc::clone(&self.cx.stats.missing_copies_queued))
    }

    fn progress(&self) -> JobProgress {
        let repair_stats = self.cx.stats.snapshot().repair;
        let queued_copies = self.cx.chunks.repair_queue().len() as u64;
        [
            ("backlog", queued_copies),
            ("copies", repair_stats.copies_repaired),
            ("without source", repair_stats.chunks_without_intact_copy),
        ]
        .into()
    }
}

impl Repair {
    /// Damaged copies are remembered across restarts in `damage_file`.
    pub fn new(cx: JobContext, damage_file: Option<PathBuf>) -> Self {
        Self { saved_damage: damage_file.map(|path| DamagedChunksFile::load(path, &cx.chunks)), cx }
    }

    /// Returns the missing copies whose chunks are referenced. Removes unneeded copies from the queue.
    async fn filter_needed(
        &self,
        queued_copies: Vec<MissingCopy>,
    ) -> Result<Vec<(MissingCopy, RepairRequest)>, IndexError> {
        let view = self.cx.index.linearizable_view(self.cx.env.clock.now() + CHUNK_QUERY_TIMEOUT).await?;
        let grace_period = self.cx.grace_period;
        let needs = read_blocking(&self.cx.env.tasks, move || {
            let blob_liveness = BlobLiveness::new(view, grace_period)?;
            queued_copies
                .into_iter()
                .map(|copy| Ok((copy, repair_need(&blob_liveness, copy.chunk_id)?)))
                .collect::<Result<Vec<_>, _>>()
        });

        let mut missing = Vec::new();
        for (copy, need) in needs.await? {
            match need {
                RepairNeed::Needed(request) => {
                    self.cx.chunks.repair_queue().set_referenced(&copy, true);
                    missing.push((copy, request));
                }
                RepairNeed::Undecided => self.cx.chunks.repair_queue().set_referenced(&copy, false),
                RepairNeed::Unneeded => self.cx.chunks.repair_queue().remove(&copy),
            }
        }

        Ok(missing)
    }

    /// Returns the maximum rate of repair for the whole node, in bytes per second.
    fn rate_limit(&self, class: IoClass) -> u64 {
        let JobContext { chunks, tenant_load, settings, .. } = &self.cx;
        let configured_rate = settings.number(&REPAIR_BYTES_PER_SECOND_MAX, None);
        if class == IoClass::Background && tenant_load.is_node_saturated() {
            return configured_rate.min(REPAIR_BYTES_PER_SECOND_MIN * writable_disk_count(chunks) as u64);
        }
        configured_rate
    }
}

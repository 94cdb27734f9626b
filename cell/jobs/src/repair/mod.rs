//! Repair: makes missing copies and rebuilds missing shards, first for the chunks with the least margin.
//!
//! Readers, writers, scrub and the census report missing copies ([`bulkhead_cell_chunks::repairs`]). The index says whether they are needed, and
//! the nodes say which copies exist. The disks of source and target set the pace, below the ceiling of a setting.

mod plan;
mod round;
mod saved;

#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod shard_tests;
#[cfg(test)]
mod tests;

use super::{Context, IndexError, Job, Progress, blocking};
use bulkhead_cell_chunks::{RepairRequest, pace::Class, repairs::MissingChunk};
use bulkhead_cell_index::bytes::Bytes;
use bulkhead_cell_limits::{REPAIR_BUSY_ROUND_COPIES, REPAIR_BYTES_PER_SECOND_MIN, REPAIR_INTERVAL, SURVEY_TIMEOUT};
use bulkhead_model::settings::REPAIR_RATE;
use bulkhead_service::limits::JOB_RETRY_MAX;
pub(crate) use plan::{Need, need};
pub(crate) use round::writable_disks;
use round::{Round, Tally};
use saved::SavedDamage;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// Why a round of repair made no copy.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("could not repair {failed} of the missing copies, although their nodes are reachable")]
    Stuck { failed: usize },
}

pub struct Repair {
    cx: Context,
    damage: Option<SavedDamage>,
}

impl Job for Repair {
    const NAME: &'static str = "repair";
    type Error = RepairError;

    /// Makes the copies it can, until the round is over.
    async fn step(&mut self) -> Result<Duration, RepairError> {
        if let Some(damage) = &mut self.damage
            && let Err(error) = damage.update(&self.cx.chunks, &self.cx.env).await
        {
            tracing::error!(%error, "cannot update the saved list of damaged chunks");
        }

        let is_complete = self.cx.figures.missing_copies(&self.cx.chunks) == Some(0);
        self.cx.chunks.local().close_leaving_disks(|_| is_complete).await;

        let waiting = self.cx.chunks.repairs().list();
        if waiting.is_empty() || self.cx.chunks.topology().is_none() {
            self.cx.figures.without_source(0);
            self.cx.chunks.repairs().set_unavailable([]);
            return Ok(REPAIR_INTERVAL);
        }
        let missing = self.needed(waiting).await?;
        let Context { chunks, figures, env, .. } = &self.cx;
        let ceiling = |class| self.ceiling(class);
        let Tally { made, failed, lost, unavailable, waiting } =
            Round::new(chunks, figures, &env.clock, &ceiling).run(&missing).await;
        figures.without_source((chunks.repairs().lost().len() + unavailable.len()) as u64);
        if made >= REPAIR_BUSY_ROUND_COPIES {
            return Ok(Duration::ZERO);
        }
        if made == 0 && failed > 0 {
            return Err(RepairError::Stuck { failed });
        }
        // Copies that wait for a node that is down are no failure, and lost chunks are reported separately.
        Ok(if made == 0 && waiting + lost > 0 { JOB_RETRY_MAX } else { REPAIR_INTERVAL })
    }

    fn woken_by(&self) -> Option<Arc<Notify>> {
        Some(Arc::clone(&self.cx.figures.found_missing))
    }

    fn progress(&self) -> Progress {
        let repair = self.cx.figures.snapshot().repair;
        let backlog = self.cx.chunks.repairs().len() as u64;
        [("backlog", backlog), ("copies", repair.copies), ("without source", repair.without_source)].into()
    }
}

impl Repair {
    /// Damaged copies are remembered across restarts in `damage_file`.
    pub fn new(cx: Context, damage_file: Option<PathBuf>) -> Self {
        Self { damage: damage_file.map(|path| SavedDamage::load(path, &cx.chunks)), cx }
    }

    /// Returns the missing copies whose chunks are referenced. Removes those that nobody needs from the queue.
    async fn needed(&self, waiting: Vec<MissingChunk>) -> Result<Vec<(MissingChunk, RepairRequest)>, IndexError> {
        let view = self.cx.index.read(self.cx.env.clock.now() + SURVEY_TIMEOUT).await?;
        let grace = self.cx.grace;
        let answers = blocking(&self.cx.env.tasks, move || {
            let bytes = Bytes::new(view, grace)?;
            waiting.into_iter().map(|copy| Ok((copy, need(&bytes, copy.chunk)?))).collect::<Result<Vec<_>, _>>()
        });
        let mut missing = Vec::new();
        for (copy, need) in answers.await? {
            match need {
                Need::Copy(wanted) => {
                    self.cx.chunks.repairs().judged(&copy, true);
                    missing.push((copy, wanted));
                }
                Need::Later => self.cx.chunks.repairs().judged(&copy, false),
                Need::Nothing => self.cx.chunks.repairs().settle(&copy),
            }
        }
        Ok(missing)
    }

    /// The highest rate for the whole node, in bytes per second.
    fn ceiling(&self, class: Class) -> u64 {
        let Context { chunks, tenants, settings, .. } = &self.cx;
        let setting = settings.number(&REPAIR_RATE, None);
        if class == Class::Background && tenants.saturate_node() {
            return setting.min(REPAIR_BYTES_PER_SECOND_MIN * writable_disks(chunks) as u64);
        }
        setting
    }
}

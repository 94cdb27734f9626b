//! Repair: makes missing copies from intact ones, first for the chunks with the fewest copies.
//!
//! Readers, writers, scrub and the census report missing copies ([`bulkhead_cell_chunks::repairs`]). The index says whether they are needed, and
//! the nodes say which copies exist. The rate has a ceiling, and a floor below which tenants' load does not push it.

mod plan;

#[cfg(test)]
mod tests;

use super::{
    Context, IndexError, Job, Progress, blocking,
    pace::{Pacer, at_rate, of_what_is_left},
    survey::Survey,
};
use bulkhead_cell_chunks::{ChunkRepairError, NodeError, RepairRequest, repairs::MissingChunk};
use bulkhead_cell_index::bytes::Bytes;
use bulkhead_cell_limits::{
    REPAIR_BYTES_PER_SECOND_MIN, REPAIR_INTERVAL, REPAIR_ROUND, REPAIR_TIMEOUT, REPAIRS_AT_ONCE, SURVEY_TIMEOUT,
};
use bulkhead_model::settings::REPAIR_RATE;
use bulkhead_service::limits::JOB_RETRY_MAX;
use futures::StreamExt as _;
use parking_lot::Mutex;
use plan::{Need, Plan, Task, need, plan};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep_until;

/// Why a round of repair made no copy.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("could not repair {failed} of the missing copies, although their nodes are reachable")]
    Stuck { failed: usize },
}

/// The result of trying to make one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Made,
    Failed,
    /// No node has an intact copy of the chunk.
    Lost,
}

pub struct Repair(pub Context);

impl Job for Repair {
    const NAME: &'static str = "repair";
    type Error = RepairError;

    /// Makes the copies it can, until the round is over.
    async fn step(&mut self) -> Result<Duration, RepairError> {
        let waiting = self.0.chunks.repairs().list();
        if waiting.is_empty() || self.0.chunks.topology().is_none() {
            self.0.figures.without_source(0);
            return Ok(REPAIR_INTERVAL);
        }
        let missing = self.needed(waiting).await?;
        let chunks = missing.iter().map(|(copy, _)| copy.chunk).collect();
        let survey = Survey::of(&self.0.chunks, chunks, &self.0.env.clock).await;
        let Plan { mut tasks, settled, waiting } = plan(&missing, &survey, |chunk| self.0.chunks.placed_on(chunk));
        let repairs = self.0.chunks.repairs();
        settled.iter().for_each(|copy| repairs.settle(copy));
        // Lost chunks are tried again, since a disk may come back, but after those that can be saved.
        tasks.sort_by_cached_key(|task| repairs.is_lost(task.wanted.chunk));
        let attempts = self.make(tasks).await;
        let count = |such| attempts.iter().filter(|attempt| **attempt == such).count();
        let (made, failed, lost) = (count(Attempt::Made), count(Attempt::Failed), count(Attempt::Lost));
        self.0.figures.without_source(repairs.lost().len() as u64);
        if made == 0 && failed > 0 {
            return Err(RepairError::Stuck { failed });
        }
        // Copies that wait for a node that is down are no failure, and lost chunks are reported separately.
        Ok(if made == 0 && waiting + lost > 0 { JOB_RETRY_MAX } else { REPAIR_INTERVAL })
    }

    fn progress(&self) -> Progress {
        let repair = self.0.figures.snapshot().repair;
        let backlog = self.0.chunks.repairs().len() as u64;
        [("backlog", backlog), ("copies", repair.copies), ("without source", repair.without_source)].into()
    }
}

impl Repair {
    /// Returns the missing copies whose chunks are referenced. Removes those that nobody needs from the queue.
    async fn needed(&self, waiting: Vec<MissingChunk>) -> Result<Vec<(MissingChunk, RepairRequest)>, IndexError> {
        let view = self.0.index.read(self.0.env.clock.now() + SURVEY_TIMEOUT).await?;
        let grace = self.0.grace;
        let answers = blocking(&self.0.env.tasks, move || {
            let bytes = Bytes::new(view, grace)?;
            waiting.into_iter().map(|copy| Ok((copy, need(&bytes, copy.chunk)?))).collect::<Result<Vec<_>, _>>()
        });
        let mut missing = Vec::new();
        for (copy, need) in answers.await? {
            match need {
                Need::Copy(wanted) => {
                    self.0.chunks.repairs().judged(&copy, true);
                    missing.push((copy, wanted));
                }
                Need::Later => self.0.chunks.repairs().judged(&copy, false),
                Need::Nothing => self.0.chunks.repairs().settle(&copy),
            }
        }
        Ok(missing)
    }

    /// Makes copies in this order, several at a time, until the round is over.
    async fn make(&self, tasks: Vec<Task>) -> Vec<Attempt> {
        let now = self.0.env.clock.now();
        let until = now + REPAIR_ROUND;
        let pacer = Mutex::new(Pacer::new(now));
        let unreachable = Mutex::new(BTreeSet::new());
        let made = futures::stream::iter(tasks)
            .take_while(|_| std::future::ready(self.0.env.clock.now() < until))
            .map(|task| self.make_one(task, &pacer, &unreachable))
            .buffer_unordered(REPAIRS_AT_ONCE);
        made.collect().await
    }

    async fn make_one(
        &self,
        task: Task,
        pacer: &Mutex<Pacer>,
        unreachable: &Mutex<BTreeSet<bulkhead_model::NodeId>>,
    ) -> Attempt {
        if unreachable.lock().contains(&task.to.node) {
            return Attempt::Failed;
        }
        let is_lost = || self.0.chunks.repairs().is_lost(task.wanted.chunk);
        if !is_lost() {
            sleep_until(self.slot(pacer, task.wanted.len)).await;
        }
        match self.0.chunks.repair(task.wanted, &task.to, self.0.env.clock.now() + REPAIR_TIMEOUT).await {
            Ok(()) => {
                self.0.chunks.repairs().settle(&MissingChunk { chunk: task.wanted.chunk, node: task.to.node });
                self.0.figures.repaired(task.wanted.len);
                Attempt::Made
            }
            Err(_) if is_lost() => Attempt::Lost,
            Err(error) => {
                tracing::debug!(chunk = %task.wanted.chunk, node = %task.to.node, %error, "a copy was not made");
                if let ChunkRepairError::Target(NodeError::Unreachable(_) | NodeError::Deadline | NodeError::Full) =
                    error
                {
                    unreachable.lock().insert(task.to.node);
                }
                Attempt::Failed
            }
        }
    }

    fn slot(&self, pacer: &Mutex<Pacer>, bytes: u32) -> tokio::time::Instant {
        let Context { tenants, settings, env, .. } = &self.0;
        let rate = rate(tenants.use_disk(), tenants.used_percent(), settings.number(&REPAIR_RATE, None));
        pacer.lock().slot(env.clock.now(), at_rate(bytes.into(), rate))
    }
}

/// Bytes per second when `used_percent` of the node is in use: at most `most`, and never below the floor.
fn rate(is_busy: bool, used_percent: u64, most: u64) -> u64 {
    let most = if is_busy { REPAIR_BYTES_PER_SECOND_MIN } else { most };
    of_what_is_left(REPAIR_BYTES_PER_SECOND_MIN, most, used_percent)
}

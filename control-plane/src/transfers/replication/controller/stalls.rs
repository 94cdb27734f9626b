//! Records lasting failures of replication jobs in the directory, so that `health` reports them on every node.

use crate::{
    context::{Context, controller::Controller},
    directory::{
        DirectoryError, command::workers::WorkerCommand, format::V12, read, record::workers::StalledReplication,
    },
    limits::{
        TROUBLE_AFTER,
        standbys::{STALL_REASON_CHARS_MAX, STALLS_LISTED_MAX},
    },
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_service::{env::Clock, jobs::Job};
use bulkhead_worker::limits::{standbys::QUEUES_LOOK, workers::DOWN_AFTER};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

struct Stall {
    since: Instant,
    why: String,
}

/// The failing jobs, by account and source cell.
#[derive(Clone, Default)]
pub struct Stalls(Arc<Mutex<BTreeMap<(AccountId, CellId), Stall>>>);

impl Stalls {
    pub fn of(&self, cx: &Context, account: AccountId, cell: &CellId) -> JobHealth {
        JobHealth { stalls: self.clone(), job: (account, cell.clone()), clock: cx.env.clock.clone() }
    }
}

/// One job's entry in [`Stalls`]. Dropping it removes the entry.
pub struct JobHealth {
    stalls: Stalls,
    job: (AccountId, CellId),
    clock: Clock,
}

impl JobHealth {
    pub fn note(&self, trouble: Option<&str>) {
        let mut stalls = self.stalls.0.lock();
        let since = stalls.remove(&self.job).map_or_else(|| self.clock.now(), |stall| stall.since);
        if let Some(failure) = trouble {
            tracing::warn!(account = %self.job.0, failure, "replication failed and will be retried");
            let why = failure.chars().take(STALL_REASON_CHARS_MAX).collect();
            stalls.insert(self.job.clone(), Stall { since, why });
        }
    }
}

impl Drop for JobHealth {
    fn drop(&mut self) {
        self.note(None);
    }
}

pub struct RecordStalls {
    pub cx: Context,
    pub stalls: Stalls,
    pub term_began: Instant,
}

impl RecordStalls {
    /// The new record, if it differs from the directory's.
    fn changed(&self) -> Result<Option<StalledReplication>, DirectoryError> {
        let view = self.cx.directory.local_view();
        let now = self.cx.env.clock.now();
        // A new leader keeps the previous record until its own jobs have had time to fail.
        if now < self.term_began + DOWN_AFTER + TROUBLE_AFTER + QUEUES_LOOK {
            return Ok(None);
        }
        let stalls = self.stalls.0.lock();
        let mut stalled = StalledReplication::default();
        for ((account, cell), stall) in stalls.iter().filter(|(_, stall)| now >= stall.since + TROUBLE_AFTER) {
            // A cell that is down keeps its job after the account has failed over.
            if read::account(&view, *account)?.is_none_or(|known| known.cell == *cell) {
                stalled.accounts += 1;
                if stalled.listed.len() < STALLS_LISTED_MAX {
                    stalled.listed.push((*account, stall.why.clone()));
                }
            }
        }
        Ok((stalled != read::workers::stalled_replication(&view)?).then_some(stalled))
    }
}

impl Job for RecordStalls {
    const NAME: &'static str = "replication health";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        if self.cx.directory.replica().version() >= V12
            && let Some(stalled) = self.changed()?
        {
            self.cx.directory.propose(WorkerCommand::NoteStalledReplication(stalled)).await?;
        }
        Ok(QUEUES_LOOK)
    }
}

impl Controller for RecordStalls {
    const RUNS_ON_HOLD: bool = true;
    const IS_WOKEN: bool = false;

    fn begin_term(&mut self) {
        self.term_began = self.cx.env.clock.now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn a_new_leader_does_not_clear_stalls_at_once() {
        let world = World::start().await;
        let stalled = StalledReplication { accounts: 1, listed: vec![(AccountId::PROBE, "no worker".into())] };
        world.propose(WorkerCommand::NoteStalledReplication(stalled)).await;
        tokio::time::pause();
        let term_began = world.cx.env.clock.now();
        let mut job = RecordStalls { cx: world.cx.clone(), stalls: Stalls::default(), term_began };
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(job.changed().expect("readable"), Some(StalledReplication::default()));
        job.begin_term();
        assert_eq!(job.changed().expect("readable"), None);
    }
}

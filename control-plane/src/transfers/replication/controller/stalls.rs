//! Records persistent failures of replication jobs in the directory, so that `bulkhead health` reports them on every
//! node.

use crate::{
    context::{Context, controller::Controller},
    directory::{DirectoryError, command::workers::WorkerCommand, read, record::workers::StalledReplication},
    limits::{
        STALL_REPORT_AFTER,
        standbys::{STALLED_ACCOUNTS_LISTED_MAX, STORED_ERROR_CHARS_MAX},
    },
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_service::{env::Clock, jobs::Job};
use bulkhead_worker::limits::{standbys::QUEUE_POLL_INTERVAL, workers::WORKER_DOWN_TIMEOUT};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

struct Stall {
    since: Instant,
    reason: String,
}

/// The failing jobs, by account and source cell.
#[derive(Clone, Default)]
pub struct StalledJobs(Arc<Mutex<BTreeMap<(AccountId, CellId), Stall>>>);

impl StalledJobs {
    pub fn job_health(&self, cx: &Context, account: AccountId, cell: &CellId) -> JobHealth {
        JobHealth { stalls: self.clone(), job: (account, cell.clone()), clock: cx.env.clock.clone() }
    }
}

/// One job's entry in [`StalledJobs`]. Dropping it removes the entry.
pub struct JobHealth {
    stalls: StalledJobs,
    job: (AccountId, CellId),
    clock: Clock,
}

impl JobHealth {
    pub fn record(&self, error: Option<&str>) {
        let mut stalls = self.stalls.0.lock();
        let since = stalls.remove(&self.job).map_or_else(|| self.clock.now(), |stall| stall.since);
        if let Some(failure) = error {
            tracing::warn!(account = %self.job.0, failure, "replication failed and will be retried");
            let reason = failure.chars().take(STORED_ERROR_CHARS_MAX).collect();
            stalls.insert(self.job.clone(), Stall { since, reason });
        }
    }
}

impl Drop for JobHealth {
    fn drop(&mut self) {
        self.record(None);
    }
}

pub struct StallRecorder {
    pub cx: Context,
    pub stalls: StalledJobs,
    pub leader_since: Instant,
}

impl StallRecorder {
    /// Returns the new record of stalled replication, or `None` if the directory's record should stay unchanged.
    fn updated_record(&self) -> Result<Option<StalledReplication>, DirectoryError> {
        let view = self.cx.directory.local_view();
        let now = self.cx.env.clock.now();
        // A new leader keeps the previous record until its own jobs have had time to fail.
        if now < self.leader_since + WORKER_DOWN_TIMEOUT + STALL_REPORT_AFTER + QUEUE_POLL_INTERVAL {
            return Ok(None);
        }

        let stalls = self.stalls.0.lock();
        let mut stalled = StalledReplication::default();
        for ((account, cell), stall) in stalls.iter().filter(|(_, stall)| now >= stall.since + STALL_REPORT_AFTER) {
            // Count only jobs in the account's current cell. After a failover, the job for the failed cell keeps
            // running and failing.
            if read::account(&view, *account)?.is_none_or(|record| record.cell == *cell) {
                stalled.account_count += 1;
                if stalled.account_errors.len() < STALLED_ACCOUNTS_LISTED_MAX {
                    stalled.account_errors.push((*account, stall.reason.clone()));
                }
            }
        }

        Ok((stalled != read::workers::stalled_replication(&view)?).then_some(stalled))
    }
}

impl Job for StallRecorder {
    const NAME: &'static str = "replication health";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        if let Some(stalled) = self.updated_record()? {
            self.cx.directory.propose(WorkerCommand::RecordStalledReplication(stalled)).await?;
        }
        Ok(QUEUE_POLL_INTERVAL)
    }
}

impl Controller for StallRecorder {
    const RUNS_ON_HOLD: bool = true;
    const WAKES_ON_CHANGE: bool = false;

    fn start_term(&mut self) {
        self.leader_since = self.cx.env.clock.now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;

    #[tokio::test]
    async fn new_leader_does_not_clear_stalls_immediately() {
        let fixture = ControlPlaneFixture::start().await;
        let stalled =
            StalledReplication { account_count: 1, account_errors: vec![(AccountId::PROBE, "no worker".into())] };
        fixture.propose(WorkerCommand::RecordStalledReplication(stalled)).await;
        tokio::time::pause();

        let leader_since = fixture.cx.env.clock.now();
        let mut recorder = StallRecorder { cx: fixture.cx.clone(), stalls: StalledJobs::default(), leader_since };
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(recorder.updated_record().expect("readable"), Some(StalledReplication::default()));
        recorder.start_term();
        assert_eq!(recorder.updated_record().expect("readable"), None);
    }
}

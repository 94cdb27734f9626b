//! Makes every control plane node and worker check the backup target regularly, and records the results in the
//! directory. Each node checks for itself. The leader also asks its workers, and deletes the results of processes that
//! are down.

use crate::{
    context::{Context, task_pool::RunningTasks},
    directory::{
        DirectoryError,
        change_tracking::{CachedTable, ChangeTracker},
        format, keys, read,
        record::backups::{TargetCheck, TargetChecker},
    },
    dispatch::connections::WorkerConnection,
    limits::{
        RECONCILE_INTERVAL,
        backups::{
            MISSING_BACKUPS_MAX, TARGET_CHECK_INTERVAL, TARGET_CHECK_RETRY_PAUSE_MAX, TARGET_CHECK_RETRY_PAUSE_MIN,
            TARGET_CHECK_SAMPLE, TARGET_CHECK_TIMEOUT,
        },
    },
    transfers::backups::{self, command::BackupCommand, plan::target_check, record::BackupRecord},
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, NodeId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::repository::{BackupError, CheckTarget};
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// The time of the latest backup of each account that has backups enabled.
type BackupTimes = Arc<Mutex<CachedTable<AccountId, Timestamp>>>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    /// Checks from the worker with this connection id, or otherwise from this node.
    Check(Option<u64>),
    Delete(TargetChecker),
    UseLocalFiles,
}

/// The job that runs the checks. It runs on every control plane node.
pub struct TargetCheckJob {
    cx: Context,
    backup_times: BackupTimes,
    tasks: RunningTasks<Work>,
    /// The time at which the target was set, and the leader. All checks start again when either changes.
    target_and_leader: Option<(Timestamp, Option<NodeId>)>,
}

impl TargetCheckJob {
    pub fn new(cx: Context) -> Self {
        let backup_times = CachedTable::new(
            ChangeTracker::new(keys::META, keys::BACKUP_PREFIX),
            |key| read::parse_text_id("a backup", key),
            |value| {
                let record: BackupRecord = format::decode(value)?;
                Ok(record.backup.last_backup.map(|last| last.at).filter(|_| !record.is_stopped))
            },
        );

        let backup_times = Arc::new(Mutex::new(backup_times));
        Self { cx, backup_times, tasks: RunningTasks::default(), target_and_leader: None }
    }

    fn start_due_work(&mut self) -> Result<(), DirectoryError> {
        let cx = &self.cx;
        let replica = cx.directory.raft_replica();
        let view = cx.directory.local_view();
        let config = read::backups::backup_config(&view)?;
        let target_changed_at = read::backups::target_changed_at(&view)?;

        // A directory that is being recovered may have an outdated target. A learner never runs backups.
        let can_check = replica.status().learners.iter().all(|learner| learner.node != cx.node_id)
            && cx.directory_verification.routing_blocker(&cx.directory)?.is_none()
            && !read::is_on_hold(&view)?;
        let target = config.target.filter(|_| can_check);
        let target_and_leader = target.as_ref().map(|_| (target_changed_at, replica.status().leader));
        if std::mem::replace(&mut self.target_and_leader, target_and_leader) != target_and_leader {
            self.tasks = RunningTasks::default();
        }

        let Some(target) = target else { return Ok(()) };
        for worker in cx.transfer_dispatcher.connections.all().into_iter().map(Some).chain([None]) {
            let work = Work::Check(worker.as_ref().map(|worker| worker.id));
            self.tasks.start(work, |_| {
                let checker = PeriodicChecker {
                    cx: cx.clone(),
                    worker,
                    target: target.clone(),
                    target_set_at: config.target_set_at,
                    target_changed_at,
                    backup_times: Arc::clone(&self.backup_times),
                };
                checker.run().boxed()
            });
        }

        if !replica.is_leader() {
            return Ok(());
        }

        if let Some(local_target) = target_check::target_with_local_files(cx, &target) {
            let cx = cx.clone();
            let command = BackupCommand::SetBackupTarget(local_target);
            self.tasks.start(Work::UseLocalFiles, |_| async move { cx.propose(command).await });
        }

        let running_nodes = target_check::running_nodes(cx);
        for TargetCheck { checker, .. } in read::backups::target_checks(&view)?.0 {
            let is_running = match &checker {
                TargetChecker::ControlPlane(node) => running_nodes.contains(node),
                TargetChecker::Worker(name) => {
                    cx.transfer_dispatcher.connections.get(name).is_some()
                        || read::workers::worker(&view, name)?.is_some_and(|record| record.down_since.is_none())
                }
            };

            if !is_running {
                let cx = cx.clone();
                let command = BackupCommand::DeleteTargetCheck(checker.clone());
                self.tasks.start(Work::Delete(checker), |_| async move { cx.propose(command).await });
            }
        }

        Ok(())
    }
}

impl Job for TargetCheckJob {
    const NAME: &'static str = "backup target checks";
    /// There is no delay after a failure, because no check would make progress during it.
    const RETRY_DELAY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        let result = self.start_due_work();
        self.tasks.run(&self.cx.env.clock, &Notify::new(), RECONCILE_INTERVAL).await?;
        result.map(|()| Duration::ZERO).map_err(|error| error.to_string())
    }
}

/// Checks one version of the target from one process.
struct PeriodicChecker {
    cx: Context,
    /// `None` for this node.
    worker: Option<Arc<WorkerConnection>>,
    target: BackupTarget,
    target_set_at: Timestamp,
    target_changed_at: Timestamp,
    backup_times: BackupTimes,
}

impl PeriodicChecker {
    /// Checks until the worker disconnects.
    async fn run(self) -> Result<(), DirectoryError> {
        let connections = &self.cx.transfer_dispatcher.connections;
        let mut retry_pause = TARGET_CHECK_RETRY_PAUSE_MIN;
        loop {
            if let Some(worker) = &self.worker
                && connections.get(&worker.name).is_none_or(|current| current.id != worker.id)
            {
                return Ok(());
            }

            let Some(check) = self.check().await? else {
                sleep(TARGET_CHECK_INTERVAL).await;
                continue;
            };

            self.record(&check).await?;
            if check.has_failed() {
                sleep(retry_pause).await;
                retry_pause = (retry_pause * 2).min(TARGET_CHECK_RETRY_PAUSE_MAX);
            } else {
                sleep(TARGET_CHECK_INTERVAL).await;
                retry_pause = TARGET_CHECK_RETRY_PAUSE_MIN;
            }
        }
    }

    async fn check(&self) -> Result<Option<TargetCheck>, DirectoryError> {
        let worker = self.worker.as_deref();
        let task = self.create_task()?;
        let mut running_check = target_check::run(&self.cx, worker, &task).boxed();

        // Keep waiting for a check that hangs. On a hung mount, each further check would block another thread.
        loop {
            if let Ok(result) = timeout(TARGET_CHECK_TIMEOUT, &mut running_check).await {
                return Ok(result?);
            }

            let error = BackupError::Unavailable(format!("{} does not respond", self.target.location));
            let check = target_check::describe_result(&self.cx, worker, &self.create_task()?, Err(error))?;
            if let Err(error) = self.record(&check).await {
                tracing::warn!(%error, "could not record that the backup target does not respond");
            }
        }
    }

    /// Selects the backups to look for: a sample, and those that any process did not find before.
    fn create_task(&self) -> Result<CheckTarget, StoreError> {
        let backup_times: Vec<_> = {
            let mut table = self.backup_times.lock();
            let times = table.get(&self.cx.directory)?;
            times.iter().map(|(account, at)| (*at, *account)).filter(|(at, _)| *at >= self.target_set_at).collect()
        };

        let view = self.cx.directory.local_view();
        let checks = read::backups::target_checks(&view)?;
        let missing_before: BTreeSet<_> = checks.0.into_iter().flat_map(|check| check.missing_backups).collect();
        let mut accounts = sample_accounts(backup_times, self.cx.env.rng.u64());
        accounts.extend(missing_before.into_iter().take(MISSING_BACKUPS_MAX));

        let mut latest_backups = Vec::new();
        for account in accounts {
            // A purged account keeps its record until the next backup is due, but its backups may have been removed.
            if read::tombstones::purged_account(&view, account)?.is_some() && read::account(&view, account)?.is_none() {
                continue;
            }

            let record = backups::read::backup(&view, account)?.filter(|record| !record.is_stopped);
            latest_backups.extend(record.and_then(|record| record.backup.last_backup).map(|last| (account, last)));
        }

        Ok(CheckTarget { target: self.target.clone(), backups: latest_backups })
    }

    async fn record(&self, check: &TargetCheck) -> Result<(), DirectoryError> {
        let checks = read::backups::target_checks(&self.cx.directory.local_view())?;
        if checks.get(&check.checker) == Some(check) {
            return Ok(());
        }

        let target_changed_at = self.target_changed_at;
        self.cx.propose(BackupCommand::RecordTargetCheck { target_changed_at, check: check.clone() }).await
    }
}

/// Returns the accounts with the newest backups, and as many others from a random position.
fn sample_accounts(mut backup_times: Vec<(Timestamp, AccountId)>, random: u64) -> BTreeSet<AccountId> {
    backup_times.sort_unstable();
    let start = usize::try_from(random % backup_times.len().max(1) as u64).unwrap_or(0);

    let newest = backup_times.iter().rev().take(TARGET_CHECK_SAMPLE);
    let others = backup_times.iter().cycle().skip(start).take(TARGET_CHECK_SAMPLE);
    newest.chain(others).map(|(_, account)| *account).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_bounded_and_includes_the_newest_backup() {
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        let sample = |count: u64| sample_accounts((0..count).map(|n| (Timestamp(n), account(n))).collect(), 1_500);

        assert_eq!([0, 3, 1_000].map(|count| sample(count).len()), [0, 3, 2 * TARGET_CHECK_SAMPLE]);
        assert!(sample(1_000).is_superset(&[account(500), account(999)].into()));
    }
}

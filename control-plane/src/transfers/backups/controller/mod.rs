//! Runs scheduled backups, drills and restores. Runs only on the leader.
//!
//! Keeps no durable state. After a crash, a backup resumes from the files in the target, and a restore resumes from the
//! state of the cell.

pub mod claims;
pub mod damage;
pub mod expiry;
mod jobs;
mod locks;
mod restores;
pub mod restriction_export;
pub mod restriction_import;
mod schedule;
pub mod target_checks;

use super::{
    command::BackupCommand,
    plan::{claims::role, history::HistoryRecorder, target},
};
use crate::{
    accounts::plan::restrictions,
    context::{Context, task_pool::TaskPool},
    directory::{DirectoryError, read, record::target_claims::TargetRole},
    limits::{
        RECONCILE_INTERVAL,
        backups::{CONCURRENT_BACKUPS_PER_WORKER, CONCURRENT_RESTORE_CLEANUPS, CONCURRENT_RESTORES_PER_WORKER},
    },
};
use bulkhead_api::{BackupPoint, BackupTarget, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, api::cell::RESTRICTIONS, clock::is_far_ahead, restrictions::Restriction};
use bulkhead_transfer::{backup, call::Call};
use bulkhead_worker::{
    backups::{
        repository::{self, BackupError, BackupRepository, backup::BackupSource, writer::AccountInfo},
        task::VerifyChain,
    },
    limits::{
        backups::{BACKUP_RETRY_PAUSE_MAX, DUE_CHECK_INTERVAL},
        workers::CLOCK_AHEAD_MAX,
    },
};
use futures::{FutureExt as _, future::BoxFuture};
use schedule::{BackupMaintenance, DueBackups, due_at};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// A unit of work that runs as its own future.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Backup(AccountId),
    Restore(AccountId),
    /// Enables backups for new accounts, and starts a drill if one is due.
    Maintenance,
    /// Records in the backup target which accounts were purged, failed over or written off.
    RecordHistory,
}

/// The controller of backups, drills and restores.
#[derive(Default)]
pub struct BackupController {
    history_recorder: Arc<Mutex<HistoryRecorder>>,
    maintenance: Arc<Mutex<BackupMaintenance>>,
    due_backups: DueBackups,
    /// The revision of the backup configuration and the time when the current scheduling round started. An account's
    /// backup starts at most once per round.
    current_round: Option<(u64, Instant)>,
}

impl TaskPool for BackupController {
    const NAME: &'static str = "backups";
    type Work = Work;
    type Error = BackupError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = cx.directory.local_view();
        let config = read::backups::backup_config(&view)?;
        let now = cx.env.clock.now();
        if config.target.is_none() {
            return Ok(Vec::new());
        }

        self.due_backups.update(&cx.directory, &config, cx.env.clock.wall_time())?;
        let is_new_round = self
            .current_round
            .is_none_or(|(revision, started_at)| revision != config.revision || now >= started_at + DUE_CHECK_INTERVAL);
        if is_new_round {
            self.due_backups.start_round();
            self.current_round = Some((config.revision, now));
        }

        // New history events are recorded at once. Those that could not be recorded are retried in the next round.
        let recorder = self.history_recorder.try_lock().ok().filter(|_| !running.contains(&Work::RecordHistory));
        let has_events = recorder.map_or(Ok(false), |mut recorder| recorder.queue_changed_accounts(&cx.directory))?;
        let history_work = (is_new_round || has_events).then_some(Work::RecordHistory);
        let mut work: Vec<_> =
            select_work(cx, running, &mut self.due_backups)?.into_iter().chain(history_work).collect();
        if role(cx)? != TargetRole::Writer {
            work.retain(|work| matches!(work, Work::Restore(_)));
            self.current_round = None;
        }
        Ok(work)
    }

    fn create_task(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), BackupError>> {
        let history_recorder = Arc::clone(&self.history_recorder);
        let maintenance = Arc::clone(&self.maintenance);
        Box::pin(async move {
            match work {
                Work::Backup(account) => back_up(&cx, account).boxed().await,
                Work::Restore(account) => restores::run(&cx, account).boxed().await,
                Work::Maintenance => maintenance.lock().await.run(&cx).boxed().await,
                Work::RecordHistory => history_recorder.lock().await.write_pending(&cx).boxed().await,
            }
        })
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Selects work up to the concurrency limits.
fn select_work(
    cx: &Context,
    running: &BTreeSet<Work>,
    due_backups: &mut DueBackups,
) -> Result<Vec<Work>, DirectoryError> {
    let worker_count = cx.transfer_dispatcher.worker_count().max(1);
    let mut selected = vec![Work::Maintenance];
    let free_backup_capacity = (CONCURRENT_BACKUPS_PER_WORKER * worker_count)
        .saturating_sub(running.iter().filter(|work| matches!(work, Work::Backup(_))).count());
    let accounts = due_backups
        .take_due(cx.env.clock.wall_time(), free_backup_capacity, |account| running.contains(&Work::Backup(account)));
    selected.extend(accounts.into_iter().map(Work::Backup));

    let mut waiting_restores = read::backups::running_restores(&cx.directory.local_view())?;
    waiting_restores.retain(|(account, _)| !running.contains(&Work::Restore(*account)));
    let running_restore_count = running.iter().filter(|work| matches!(work, Work::Restore(_))).count();
    let waiting_restores =
        waiting_restores.iter().map(|(account, record)| (*account, &record.restore.outcome)).collect();
    selected.extend(
        select_restores_to_start(waiting_restores, running_restore_count, worker_count).into_iter().map(Work::Restore),
    );
    Ok(selected)
}

/// Selects the restores to start. Cancelled and failed restores only need cleanup, so they go first and may exceed the
/// normal limit. Restores whose last attempt hit an error go last, so that they do not block others.
fn select_restores_to_start(
    mut waiting_restores: Vec<(AccountId, &RestoreOutcome)>,
    running_restore_count: usize,
    worker_count: usize,
) -> Vec<AccountId> {
    waiting_restores.sort_by_key(|(_, outcome)| (outcome.last_error.is_some(), outcome.failure_reason.is_none()));
    let mut selected = Vec::new();
    for (account, outcome) in waiting_restores {
        let limit = CONCURRENT_RESTORES_PER_WORKER * worker_count
            + if outcome.failure_reason.is_some() { CONCURRENT_RESTORE_CLEANUPS } else { 0 };
        selected.extend((running_restore_count + selected.len() < limit).then_some(account));
    }
    selected
}

async fn back_up(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let config = read::backups::backup_config(&view)?;
    let record = super::read::backup(&view, account)?;
    let account_record = read::account(&view, account)?;
    drop(view);

    let started_at = cx.env.clock.wall_time();
    let Some((target, record)) =
        config.target.clone().zip(record.filter(|record| due_at(&config, record, started_at) <= started_at))
    else {
        return Ok(());
    };

    let cell_client = match &account_record {
        Some(account_record) => cx.cell_admin.transfer_client(&account_record.cell, account).await?,
        None => None,
    };

    let Some((account_record, cell_client)) = account_record.zip(cell_client.clone()).filter(|_| !record.is_stopped)
    else {
        if let Some(cell_client) = cell_client {
            // Remove the change feed consumer that backups of this account have used. Its name is not known here.
            // However, a cell keeps only one backup consumer per account, so adding a new one replaces it, and the new
            // one can then be removed by name.
            let feed_consumer = || backup::feed_consumer_name("stopped");
            cell_client.call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: feed_consumer() }).await?;
            cell_client.call::<()>(&Call::RemoveFeedConsumer { feed_consumer: feed_consumer() }).await?;
        }
        return Ok(cx.propose(BackupCommand::DeleteBackupRecord { account }).await?);
    };

    // After a reboot, backups are due before the cell is up. That is no failure.
    while cx.cell_monitor.has_just_started() && cell_client.status().await.is_err() {
        cx.env.clock.sleep_coarse(RECONCILE_INTERVAL).await;
    }

    // The directory's time may be a little ahead of this node's. Do not date the backup before its request then.
    let is_slightly_ahead = (started_at..=started_at.plus(CLOCK_AHEAD_MAX)).contains(&record.backup.due_at);
    let read_at = if is_slightly_ahead { record.backup.due_at } else { started_at };

    let interval = Duration::from_secs(u64::from(target.interval_hours) * 3_600);
    let source = BackupSource {
        cell_client,
        needs_full_backup: record.is_unusable,
        due_at: record.backup.due_at,
        last_recorded_chain: record.backup.last_backup.map(|last| last.chain),
        read_at,
        progress: cx.running_backups.start(account),
    };

    let regions = read::allowed_regions(&cx.directory.local_view(), &account_record, cx.provisioner.default_region())?;
    let account_info = AccountInfo { name: account_record.display_name, epoch: account_record.epoch, regions, read_at };
    let result = tokio::select! {
        biased;
        // Abandon the backup if it becomes obsolete. The backup stays due, so the next call of this function removes or
        // replaces its change feed consumer.
        stop_result = wait_until_backup_is_obsolete(cx, account, &source.cell_client.cell, &target.location) => return stop_result,
        result = run_backup(cx, target.clone(), &source, &account_info).boxed() => result.map_err(|error| error.to_string()),
    };

    match &result {
        Ok(backup_point) => {
            tracing::info!(%account, chain = backup_point.chain, written = backup_point.written_bytes, "backup finished")
        }
        // A clock that returns makes the running backup fail. The backup stays due, and starts again at once.
        Err(error) if is_far_ahead(started_at, cx.env.clock.wall_time()) => {
            tracing::info!(%account, why = error, "the clock went back during a backup");
            return Ok(());
        }
        Err(error) => tracing::warn!(%account, why = error, "backup failed and will be retried"),
    }

    let next_due_at =
        if result.is_ok() { started_at.plus(interval) } else { cx.env.clock.wall_time().plus(BACKUP_RETRY_PAUSE_MAX) };
    let expected_due_at = record.backup.due_at;
    Ok(cx.propose(BackupCommand::RecordBackupResult { account, expected_due_at, result, next_due_at }).await?)
}

/// Waits until the account's backups are stopped or go to another target, or until the account leaves `cell`.
pub(super) async fn wait_until_backup_is_obsolete(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    target_location: &str,
) -> Result<(), BackupError> {
    let mut account_watch = cx.directory.watch_account(account);
    let is_backup_wanted = || {
        let view = cx.directory.local_view();
        let is_same_target_and_cell =
            read::backups::backup_config(&view)?.target.is_some_and(|target| target.location == target_location)
                && read::account(&view, account)?.is_some_and(|account_record| account_record.cell == *cell);
        super::read::backup(&view, account)
            .map(|record| is_same_target_and_cell && record.is_some_and(|record| !record.is_stopped))
    };

    while is_backup_wanted()? {
        account_watch.changed().await;
    }
    Ok(())
}

async fn run_backup(
    cx: &Context,
    target: BackupTarget,
    source: &BackupSource,
    account_info: &AccountInfo,
) -> Result<BackupPoint, BackupError> {
    let account = source.cell_client.account;
    let regions = &account_info.regions;
    if let Some(region) = target.region.as_ref().filter(|region| !regions.contains(region)) {
        let region_list = regions.iter().chain([region]).cloned().collect::<Vec<_>>().join(" ");
        return Err(BackupError::Refused(format!(
            "the backup target is in {region}, which is not an allowed region for the account; to allow it, run \
             `bulkhead account regions {account} {region_list}`"
        )));
    }

    let mut repository = BackupRepository::open(target, &cx.env).await?;
    target::retain_backup_if_ahead_of_account(cx, &repository, account).boxed().await?;
    target::claim_for_new_files(cx, &mut repository).await?;
    repository.check_conditional_writes().await?;

    let write_backup = |chain| jobs::write_backup(cx, (&repository, chain), source, account_info.clone()).boxed();
    let backup_point = repository::backup::back_up(&repository, source, &write_backup).await?;
    // A snapshot from the middle of the backup knows the first claim, and a copy may have started in the meantime.
    target::claim_for_new_files(cx, &mut repository).await?;
    let settings = crate::settings::read::values_for_backups(&cx.directory.local_view())?;
    repository.save_settings(&settings, backup_point.at).boxed().await?;

    // Import the restrictions that are stored in the target, because after a recovery it may be the only place that
    // still records a revocation.
    restrictions::merge_into_directory(
        &cx.directory,
        account,
        None,
        &repository.load_restrictions(account, true).await?,
    )
    .await?;

    let cell_restrictions = cx.cell_admin.get(&source.cell_client.cell, RESTRICTIONS.with_ids(&account)).await?;
    let restrictions =
        read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?.merge(&cell_restrictions);
    repository.save_restrictions(account, &backup_point.chain, &restrictions).await?;
    if restrictions.imposed().any(|restriction| matches!(restriction, Restriction::NewerBackup(_))) {
        return Ok(backup_point);
    }

    // Only workers can search these backups for intact copies, and none may be deleted because they report no result.
    if !cx.transfer_dispatcher.may_read_data(regions) && damage::has_damaged_objects(cx, &source.cell_client).await? {
        tracing::warn!(%account, "expired backups are kept until the account has no damaged objects");
        return Ok(backup_point);
    }

    let repository = &repository;
    let verify = |chain| async move {
        let build_task = |chain| VerifyChain { chain };
        jobs::verify_chain(cx, (repository, &chain), (&source.cell_client, regions), build_task).boxed().await
    };
    match repository.prune(account, &backup_point.chain, verify).await {
        Ok(()) => {}
        // Fail the backup, because it depends on a file that the verification before pruning found to be damaged.
        Err(damage @ BackupError::Damaged { .. }) => return Err(damage),
        Err(error) => tracing::warn!(%account, %error, "could not remove expired backups"),
    }

    Ok(backup_point)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::account_id;

    #[test]
    fn running_and_stalled_restores_do_not_delay_cancellation() {
        let not_started = RestoreOutcome::default();
        let reason = Some("why".to_owned());
        let stalled = RestoreOutcome { last_error: reason.clone(), ..not_started.clone() };
        let cancelled = RestoreOutcome { failure_reason: reason, ..not_started.clone() };
        let waiting_restores =
            vec![(account_id(1), &stalled), (account_id(2), &not_started), (account_id(3), &cancelled)];
        assert_eq!(
            select_restores_to_start(waiting_restores.clone(), CONCURRENT_RESTORES_PER_WORKER, 1),
            [account_id(3)]
        );
        assert_eq!(select_restores_to_start(waiting_restores.clone(), CONCURRENT_RESTORES_PER_WORKER, 2).len(), 3);
        assert_eq!(
            select_restores_to_start(waiting_restores.clone(), CONCURRENT_RESTORES_PER_WORKER - 2, 1),
            [account_id(3), account_id(2)]
        );
        assert_eq!(
            select_restores_to_start(waiting_restores, CONCURRENT_RESTORES_PER_WORKER + CONCURRENT_RESTORE_CLEANUPS, 1),
            []
        );
    }
}

//! Runs scheduled backups, drills and restores. Runs only on the leader.
//!
//! Keeps no durable state. After a crash, a backup resumes from the files in the target, and a restore resumes from the
//! state of the cell.

pub mod damage;
mod jobs;
pub mod losses;
mod restores;
mod schedule;

use super::{
    command::BackupCommand,
    plan::{history::HistoryRecorder, propose, target},
};
use crate::{
    accounts::plan::restrictions,
    context::{Context, workers::WorkerPool},
    directory::{DirectoryError, read},
    limits::backups::{CONCURRENT_BACKUPS, CONCURRENT_CLEANUPS, CONCURRENT_RESTORES},
};
use bulkhead_api::{BackupPoint, BackupTarget, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, restrictions::Restriction};
use bulkhead_transfer::{backup, call::Call};
use bulkhead_worker::{
    backups::archive::{self, BackupError, BackupRepository, backup::BackupSource, writer::AccountInfo},
    limits::backups::{BACKUP_RETRY_PAUSE, DUE_CHECK_INTERVAL},
};
use futures::{FutureExt as _, future::BoxFuture};
use schedule::{DueBackups, Maintenance, due_at};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// A unit of work that runs as its own future.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Backup(AccountId),
    Restore(AccountId),
    /// Finds new accounts, and starts a drill if one is due.
    Maintenance,
    /// Records in the target which accounts were purged or have left their cells.
    History,
}

/// The controller of backups, drills and restores.
#[derive(Default)]
pub struct BackupController {
    history: Arc<Mutex<HistoryRecorder>>,
    maintenance: Arc<Mutex<Maintenance>>,
    due_backups: DueBackups,
    /// The plan revision and the time at which the current round started.
    round: Option<(u64, Instant)>,
}

impl WorkerPool for BackupController {
    const NAME: &'static str = "backups";
    type Work = Work;
    type Error = BackupError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = cx.directory.local_view();
        let plan = read::backups::backup_plan(&view)?;
        let now = cx.env.clock.now();
        if plan.target.is_none() {
            return Ok(Vec::new());
        }

        self.due_backups.update(&cx.directory, plan.target_set_at)?;
        let is_new_round = self
            .round
            .is_none_or(|(revision, started_at)| revision != plan.revision || now >= started_at + DUE_CHECK_INTERVAL);
        if is_new_round {
            self.due_backups.start_round();
            self.round = Some((plan.revision, now));
        }

        // New events are recorded at once, and failures are retried in the next round.
        let recorder = self.history.try_lock().ok().filter(|_| !running.contains(&Work::History));
        let has_events = recorder.map_or(Ok(false), |mut recorder| recorder.update(&cx.directory))?;
        let history = (is_new_round || has_events).then_some(Work::History);
        Ok(select_work(cx, running, &mut self.due_backups)?.into_iter().chain(history).collect())
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), BackupError>> {
        let history = Arc::clone(&self.history);
        let maintenance = Arc::clone(&self.maintenance);
        Box::pin(async move {
            match work {
                Work::Backup(account) => back_up(&cx, account).boxed().await,
                Work::Restore(account) => restores::run(&cx, account).boxed().await,
                Work::Maintenance => maintenance.lock().await.run(&cx).boxed().await,
                Work::History => history.lock().await.write_pending(&cx).boxed().await,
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
    in_progress: &BTreeSet<Work>,
    due_backups: &mut DueBackups,
) -> Result<Vec<Work>, DirectoryError> {
    let worker_count = cx.dispatcher.worker_count().max(1);
    let mut selected = vec![Work::Maintenance];
    let free_slots = (CONCURRENT_BACKUPS * worker_count)
        .saturating_sub(in_progress.iter().filter(|work| matches!(work, Work::Backup(_))).count());
    let accounts =
        due_backups.take(cx.env.clock.wall_time(), free_slots, |account| in_progress.contains(&Work::Backup(account)));
    selected.extend(accounts.into_iter().map(Work::Backup));

    let mut waiting = read::backups::running_restores(&cx.directory.local_view())?;
    waiting.retain(|(account, _)| !in_progress.contains(&Work::Restore(*account)));
    let running_count = in_progress.iter().filter(|work| matches!(work, Work::Restore(_))).count();
    let waiting = waiting.iter().map(|(account, record)| (*account, &record.restore.outcome)).collect();
    selected.extend(admit_restores(waiting, running_count, worker_count).into_iter().map(Work::Restore));
    Ok(selected)
}

/// Selects the restores to start. Cancelled and failed restores only need cleanup, so they skip the queue. Stalled
/// restores go last, so that they do not block others.
fn admit_restores(
    mut waiting: Vec<(AccountId, &RestoreOutcome)>,
    running_count: usize,
    worker_count: usize,
) -> Vec<AccountId> {
    waiting.sort_by_key(|(_, outcome)| (outcome.last_error.is_some(), outcome.failure_reason.is_none()));
    let mut admitted = Vec::new();
    for (account, outcome) in waiting {
        let limit =
            CONCURRENT_RESTORES * worker_count + if outcome.failure_reason.is_some() { CONCURRENT_CLEANUPS } else { 0 };
        admitted.extend((running_count + admitted.len() < limit).then_some(account));
    }
    admitted
}

async fn back_up(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let plan = read::backups::backup_plan(&view)?;
    let record = super::read::backup(&view, account)?;
    let account_record = read::account(&view, account)?;
    drop(view);

    let started_at = cx.env.clock.wall_time();
    let Some((target, record)) =
        plan.target.clone().zip(record.filter(|record| due_at(plan.target_set_at, record) <= started_at))
    else {
        return Ok(());
    };

    let cell_client = match &account_record {
        Some(account_record) => cx.cell_admin.transfer_client(&account_record.cell, account).await?,
        None => None,
    };

    let Some((account_info, cell_client)) = account_record.zip(cell_client.clone()).filter(|_| !record.is_stopped)
    else {
        if let Some(cell_client) = cell_client {
            // Remove the backup's change feed consumer. Its name is not known here, so pin a new consumer, which
            // replaces it, and then remove the new one.
            let feed_consumer = || backup::feed_consumer_name("stopped");
            cell_client.call::<()>(&Call::Pin { feed_consumer: feed_consumer() }).await?;
            cell_client.call::<()>(&Call::Unfollow { feed_consumer: feed_consumer() }).await?;
        }
        return Ok(propose(cx, BackupCommand::ForgetBackups { account }).await?);
    };

    let interval = Duration::from_secs(u64::from(target.interval_hours) * 3_600);
    let source = BackupSource {
        cell_client,
        needs_full_backup: record.is_unusable,
        due_at: record.backup.due_at,
        last_chain: record.backup.last_point.map(|last| last.chain),
        progress: cx.running_backups.start(account),
    };

    let regions = read::allowed_regions(&cx.directory.local_view(), &account_info, cx.provisioner.default_region())?;
    let account_info =
        AccountInfo { name: account_info.display_name, epoch: account_info.epoch, regions, read_at: started_at };
    let result = tokio::select! {
        biased;
        // Abandon the backup if it is stopped. The record stays due, so the next run removes or replaces the change
        // feed consumer.
        stop_result = wait_until_stopped(cx, account, &source.cell_client.cell, &target.location) => return stop_result,
        result = run_backup(cx, target.clone(), &source, &account_info).boxed() => result.map_err(|error| error.to_string()),
    };

    match &result {
        Ok(point) => tracing::info!(%account, chain = point.chain, written = point.written_bytes, "backup finished"),
        Err(error) => tracing::warn!(%account, why = error, "backup failed and will be retried"),
    }

    let next_due =
        if result.is_ok() { started_at.plus(interval) } else { cx.env.clock.wall_time().plus(BACKUP_RETRY_PAUSE) };
    Ok(propose(cx, BackupCommand::NoteBackup { account, expected_due: record.backup.due_at, result, next_due }).await?)
}

/// Waits until the account's backups are stopped or go to another target, or until the account leaves `cell`.
pub(super) async fn wait_until_stopped(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    target_location: &str,
) -> Result<(), BackupError> {
    let mut watch = cx.directory.watch_account(account);
    let is_active = || {
        let view = cx.directory.local_view();
        let is_same_target_and_cell =
            read::backups::backup_plan(&view)?.target.is_some_and(|target| target.location == target_location)
                && read::account(&view, account)?.is_some_and(|account_record| account_record.cell == *cell);
        super::read::backup(&view, account)
            .map(|record| is_same_target_and_cell && record.is_some_and(|record| !record.is_stopped))
    };

    while is_active()? {
        watch.changed().await;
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

    let mut archive = BackupRepository::open(target, &cx.env).await?;
    target::protect_newer_backup(cx, &archive, account).boxed().await?;
    target::claim_ownership(cx, &mut archive).await?;
    archive.check_conditional_writes().await?;

    let write = |chain| jobs::write_backup(cx, (&archive, chain), source, account_info.clone()).boxed();
    let point = archive::backup::back_up(&archive, source, &write).await?;
    // Import the restrictions that are stored in the target, because after a recovery it may be the only place that
    // still records a revocation.
    restrictions::merge_into_directory(&cx.directory, account, None, &archive.load_restrictions(account, true).await?)
        .await?;

    let cell_restrictions = cx.cell_admin.restrictions(&source.cell_client.cell, account).await?;
    let restrictions =
        read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?.merge(&cell_restrictions);
    archive.save_restrictions(account, &point.chain, &restrictions).await?;
    if restrictions.imposed().any(|restriction| matches!(restriction, Restriction::NewerBackup(_))) {
        return Ok(point);
    }

    match archive
        .prune(account, &point.chain, |chain| jobs::verify_chain(cx, (&archive, chain), &source.cell_client).boxed())
        .await
    {
        Ok(()) => {}
        // Fail the backup, because it depends on the damaged file.
        Err(damage @ BackupError::Damaged { .. }) => return Err(damage),
        Err(error) => tracing::warn!(%account, %error, "could not remove expired backups"),
    }

    Ok(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    #[test]
    fn running_and_stalled_restores_do_not_delay_cancellation() {
        let new = RestoreOutcome::default();
        let reason = Some("why".to_owned());
        let stalled = RestoreOutcome { last_error: reason.clone(), ..new.clone() };
        let cancelled = RestoreOutcome { failure_reason: reason, ..new.clone() };
        let waiting = vec![(account(1), &stalled), (account(2), &new), (account(3), &cancelled)];
        assert_eq!(admit_restores(waiting.clone(), CONCURRENT_RESTORES, 1), [account(3)]);
        assert_eq!(admit_restores(waiting.clone(), CONCURRENT_RESTORES, 2).len(), 3);
        assert_eq!(admit_restores(waiting.clone(), CONCURRENT_RESTORES - 2, 1), [account(3), account(2)]);
        assert_eq!(admit_restores(waiting, CONCURRENT_RESTORES + CONCURRENT_CLEANUPS, 1), []);
    }
}

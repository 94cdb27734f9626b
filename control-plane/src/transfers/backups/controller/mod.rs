//! Runs scheduled backups, drills and restores. Runs only on the leader.
//!
//! Keeps no durable state. After a crash, a backup resumes from the files in the target, and a restore resumes from the state of the cell.

pub mod damage;
mod jobs;
pub mod losses;
mod restores;
mod schedule;

use super::{
    command::BackupCommand,
    plan::{history::Recorder, propose, target},
};
use crate::{
    accounts::plan::restrictions,
    context::{Context, workers::Pool},
    directory::{DirectoryError, read},
    limits::backups::{BACKUPS_AT_ONCE, CLEANUPS_AT_ONCE, RESTORES_AT_ONCE},
};
use bulkhead_api::{BackupPoint, BackupTarget, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, restrictions::Subject};
use bulkhead_moves::{backup, call::Call};
use bulkhead_worker::{
    backups::archive::{self, Archive, BackupError, backup::Source, writer::Account},
    limits::backups::{BACKUP_RETRY_PAUSE, DUE_LOOK},
};
use futures::{FutureExt as _, future::BoxFuture};
use schedule::{DueBackups, Upkeep, due_at};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// A piece of work, done by a future of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Backup(AccountId),
    Restore(AccountId),
    /// Finds new accounts, and begins a drill if one is due.
    Upkeep,
    /// Records in the target which accounts were purged or have left their cells.
    History,
}

/// The controller of backups, drills and restores.
#[derive(Default)]
pub struct Backups {
    history: Arc<Mutex<Recorder>>,
    upkeep: Arc<Mutex<Upkeep>>,
    due: DueBackups,
    /// The revision of the plan at which the current round began, and when.
    round: Option<(u64, Instant)>,
}

impl Pool for Backups {
    const NAME: &'static str = "backups";
    type Work = Work;
    type Error = BackupError;

    fn due(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = cx.directory.local_view();
        let plan = read::backups::plan(&view)?;
        let now = cx.env.clock.now();
        if plan.target.is_none() {
            return Ok(Vec::new());
        }
        self.due.update(&cx.directory, plan.since)?;
        let is_new_round = self.round.is_none_or(|(revision, at)| revision != plan.revision || now >= at + DUE_LOOK);
        if is_new_round {
            self.due.begin_round();
            self.round = Some((plan.revision, now));
        }
        // New events are recorded at once, and failures are retried in the next round.
        let idle = self.history.try_lock().ok().filter(|_| !running.contains(&Work::History));
        let has_events = idle.map_or(Ok(false), |mut idle| idle.update(&cx.directory))?;
        let history = (is_new_round || has_events).then_some(Work::History);
        Ok(next(cx, running, &mut self.due)?.into_iter().chain(history).collect())
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), BackupError>> {
        let history = Arc::clone(&self.history);
        let upkeep = Arc::clone(&self.upkeep);
        Box::pin(async move {
            match work {
                Work::Backup(account) => back_up(&cx, account).boxed().await,
                Work::Restore(account) => restores::run(&cx, account).boxed().await,
                Work::Upkeep => upkeep.lock().await.run(&cx).boxed().await,
                Work::History => history.lock().await.record(&cx).boxed().await,
            }
        })
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Selects work up to the concurrency limits.
fn next(cx: &Context, begun: &BTreeSet<Work>, due: &mut DueBackups) -> Result<Vec<Work>, DirectoryError> {
    let workers = cx.dispatcher.workers().max(1);
    let mut next = vec![Work::Upkeep];
    let room =
        (BACKUPS_AT_ONCE * workers).saturating_sub(begun.iter().filter(|work| matches!(work, Work::Backup(_))).count());
    let accounts = due.take(cx.env.clock.wall(), room, |account| begun.contains(&Work::Backup(account)));
    next.extend(accounts.into_iter().map(Work::Backup));
    let mut waiting = read::backups::all_restoring(&cx.directory.local_view())?;
    waiting.retain(|(account, _)| !begun.contains(&Work::Restore(*account)));
    let running = begun.iter().filter(|work| matches!(work, Work::Restore(_))).count();
    let waiting = waiting.iter().map(|(account, record)| (*account, &record.restore.outcome)).collect();
    next.extend(admitted(waiting, running, workers).into_iter().map(Work::Restore));
    Ok(next)
}

/// Selects the restores to start. Cancelled and failed restores only need cleanup, so they skip the queue. Stalled restores go last, so that they do
/// not block others.
fn admitted(mut waiting: Vec<(AccountId, &RestoreOutcome)>, running: usize, workers: usize) -> Vec<AccountId> {
    waiting.sort_by_key(|(_, outcome)| (outcome.trouble.is_some(), outcome.failed.is_none()));
    let mut admitted = Vec::new();
    for (account, outcome) in waiting {
        let most = RESTORES_AT_ONCE * workers + if outcome.failed.is_some() { CLEANUPS_AT_ONCE } else { 0 };
        admitted.extend((running + admitted.len() < most).then_some(account));
    }
    admitted
}

async fn back_up(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let plan = read::backups::plan(&view)?;
    let record = super::read::backup(&view, account)?;
    let known = read::account(&view, account)?;
    drop(view);
    let began = cx.env.clock.wall();
    let Some((target, record)) = plan.target.clone().zip(record.filter(|record| due_at(plan.since, record) <= began))
    else {
        return Ok(());
    };
    let link = match &known {
        Some(known) => cx.cells.link(&known.cell, account).await?,
        None => None,
    };
    let Some((known, link)) = known.zip(link.clone()).filter(|_| !record.is_stopped) else {
        if let Some(link) = link {
            // The name of the chain's follower is not known here. A new pin replaces that follower, and is then removed.
            let follower = || backup::follower("stopped");
            link.call::<()>(&Call::Pin { follower: follower() }).await?;
            link.call::<()>(&Call::Unfollow { follower: follower() }).await?;
        }
        return Ok(propose(cx, BackupCommand::ForgetBackups { account }).await?);
    };
    let every = Duration::from_secs(u64::from(target.every_hours) * 3_600);
    let source = Source {
        link,
        needs_full: record.is_unusable,
        due: record.backup.due,
        last_chain: record.backup.last.map(|last| last.chain),
        progress: cx.backups.start(account),
    };
    let regions = read::allowed_regions(&cx.directory.local_view(), &known, cx.provisioner.region())?;
    let known = Account { name: known.display_name, epoch: known.epoch, regions, at: began };
    let ended = tokio::select! {
        biased;
        // The record is still due, and its next turn releases or replaces the follower.
        stopped = stopped(cx, account, &source.link.cell, &target.to) => return stopped,
        ended = make(cx, target.clone(), &source, &known).boxed() => ended.map_err(|error| error.to_string()),
    };
    match &ended {
        Ok(point) => tracing::info!(%account, chain = point.chain, written = point.written, "backup finished"),
        Err(why) => tracing::warn!(%account, why, "backup failed and will be retried"),
    }
    let next = if ended.is_ok() { began.plus(every) } else { cx.env.clock.wall().plus(BACKUP_RETRY_PAUSE) };
    Ok(propose(cx, BackupCommand::NoteBackup { account, seen: record.backup.due, ended, next }).await?)
}

/// Waits until the account's backups are stopped or go to another target, or until the account leaves `cell`.
pub(super) async fn stopped(cx: &Context, account: AccountId, cell: &CellId, to: &str) -> Result<(), BackupError> {
    let mut watch = cx.directory.watch(account);
    let is_wanted = || {
        let view = cx.directory.local_view();
        let is_same = read::backups::plan(&view)?.target.is_some_and(|target| target.to == to)
            && read::account(&view, account)?.is_some_and(|known| known.cell == *cell);
        super::read::backup(&view, account).map(|record| is_same && record.is_some_and(|record| !record.is_stopped))
    };
    while is_wanted()? {
        watch.changed().await;
    }
    Ok(())
}

async fn make(
    cx: &Context,
    target: BackupTarget,
    source: &Source,
    known: &Account,
) -> Result<BackupPoint, BackupError> {
    let account = source.link.account;
    let regions = &known.regions;
    if let Some(region) = target.region.as_ref().filter(|region| !regions.contains(region)) {
        let all = regions.iter().chain([region]).cloned().collect::<Vec<_>>().join(" ");
        return Err(BackupError::Refused(format!(
            "the backup target is in {region}, which is not an allowed region for the account; to allow it, run \
             `bulkhead account regions {account} {all}`"
        )));
    }
    let mut archive = Archive::open(target, &cx.env).await?;
    target::keep_newer_backup(cx, &archive, account).boxed().await?;
    target::claim(cx, &mut archive).await?;
    archive.check_conditional_writes().await?;
    let write = |chain| jobs::write(cx, (&archive, chain), source, known.clone()).boxed();
    let point = archive::backup::back_up(&archive, source, &write).await?;
    // After a recovery, only the target may still know of a revocation.
    restrictions::import(&cx.directory, account, None, &archive.restrictions(account, true).await?).await?;
    let held = cx.cells.restrictions(&source.link.cell, account).await?;
    let restrictions = read::restrictions(&cx.directory.view().await?, Some(account))?.merge(&held);
    archive.save_restrictions(account, &point.chain, &restrictions).await?;
    if restrictions.imposed().any(|subject| matches!(subject, Subject::NewerBackup(_))) {
        return Ok(point);
    }

    match archive.prune(account, &point.chain, |chain| jobs::verify(cx, (&archive, chain), &source.link).boxed()).await
    {
        Ok(()) => {}
        // The backup that was just made depends on the damaged file.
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
    fn neither_running_nor_stuck_restores_delay_a_cancellation() {
        let new = RestoreOutcome::default();
        let why = Some("why".to_owned());
        let stuck = RestoreOutcome { trouble: why.clone(), ..new.clone() };
        let cancelled = RestoreOutcome { failed: why, ..new.clone() };
        let waiting = vec![(account(1), &stuck), (account(2), &new), (account(3), &cancelled)];
        assert_eq!(admitted(waiting.clone(), RESTORES_AT_ONCE, 1), [account(3)]);
        assert_eq!(admitted(waiting.clone(), RESTORES_AT_ONCE, 2).len(), 3);
        assert_eq!(admitted(waiting.clone(), RESTORES_AT_ONCE - 2, 1), [account(3), account(2)]);
        assert_eq!(admitted(waiting, RESTORES_AT_ONCE + CLEANUPS_AT_ONCE, 1), []);
    }
}

//! Runs scheduled backups, drills and restores. Runs only on the leader.
//!
//! Keeps no durable state. After a crash, a backup resumes from the files in the target, and a restore resumes from the state of the cell.

pub mod damage;
mod restores;

use super::{
    archive::{
        Archive, BackupError, days,
        writer::{self, Source},
    },
    command::BackupCommand,
    plan::{self, propose, start, target},
    record::BackupRecord,
};
use crate::{
    context::{Context, workers::Pool},
    directory::{DirectoryError, read, record::backups::BackupPlan},
    limits::backups::{
        BACKUP_RETRY_PAUSE, BACKUPS_AT_ONCE, CLEANUPS_AT_ONCE, DRILL_RETRY_PAUSE, DUE_LOOK, RESTORES_AT_ONCE,
    },
    transfers::moves::{plan::pace, rules::cannot_move},
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::control_plane::{BackupPoint, BackupScope, BackupTarget, BeginBackupRestore, RestoreOutcome, Restored},
};
use bulkhead_moves::{backup, call::Call};
use futures::{FutureExt as _, future::BoxFuture};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// A piece of work, done by a future of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Backup(AccountId),
    Restore(AccountId),
    /// Finds new accounts, and begins a drill if one is due.
    Upkeep,
    /// Records in the target which accounts were purged.
    Purges,
}

/// The controller of backups, drills and restores.
#[derive(Default)]
pub struct Backups {
    purges: Arc<target::Purges>,
    due: VecDeque<AccountId>,
    /// The revision of the plan for which `due` was listed, and when.
    listed: Option<(u64, Instant)>,
}

impl Pool for Backups {
    const NAME: &'static str = "backups";
    type Work = Work;
    type Error = BackupError;

    fn due(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = cx.directory.local_view();
        let (plan, now) = (read::backups::plan(&view)?, cx.env.clock.now());
        if plan.target.is_none() {
            return Ok(Vec::new());
        }
        let lists = self.listed.is_none_or(|(revision, at)| revision != plan.revision || now >= at + DUE_LOOK);
        if lists {
            let mut all = super::read::all(&view)?;
            all.retain(|(_, record)| is_due(&plan, record, cx.env.clock.wall()));
            all.sort_by_key(|(_, record)| record.backup.due);
            self.due = all.into_iter().map(|(account, _)| account).collect();
            self.listed = Some((plan.revision, now));
        }
        Ok(next(cx, running, &mut self.due)?.into_iter().chain(lists.then_some(Work::Purges)).collect())
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), BackupError>> {
        let purges = Arc::clone(&self.purges);
        Box::pin(async move {
            match work {
                Work::Backup(account) => back_up(&cx, account).boxed().await,
                Work::Restore(account) => restores::run(&cx, account).boxed().await,
                Work::Upkeep => upkeep(&cx).boxed().await,
                Work::Purges => purges.record(&cx).boxed().await,
            }
        })
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Selects work up to the concurrency limits. An account stays queued while its previous backup is running.
fn next(cx: &Context, begun: &BTreeSet<Work>, due: &mut VecDeque<AccountId>) -> Result<Vec<Work>, DirectoryError> {
    let room = |most: usize, is_such: fn(&&Work) -> bool| most.saturating_sub(begun.iter().filter(is_such).count());
    let mut next: Vec<_> = [Work::Upkeep].into_iter().filter(|work| !begun.contains(work)).collect();
    for _ in 0..room(BACKUPS_AT_ONCE, |work| matches!(work, Work::Backup(_))) {
        let first = due.iter().position(|account| !begun.contains(&Work::Backup(*account)));
        next.extend(first.and_then(|first| due.remove(first)).map(Work::Backup));
    }
    let mut waiting = read::backups::all_restoring(&cx.directory.local_view())?;
    waiting.retain(|(account, _)| !begun.contains(&Work::Restore(*account)));
    let running = begun.iter().filter(|work| matches!(work, Work::Restore(_))).count();
    let waiting = waiting.iter().map(|(account, record)| (*account, &record.restore.outcome)).collect();
    next.extend(admitted(waiting, running).into_iter().map(Work::Restore));
    Ok(next)
}

/// Selects the restores to start. Cancelled and failed restores only need cleanup, so they skip the queue. Stalled restores go last, so that they do
/// not block others.
fn admitted(mut waiting: Vec<(AccountId, &RestoreOutcome)>, running: usize) -> Vec<AccountId> {
    waiting.sort_by_key(|(_, outcome)| (outcome.trouble.is_some(), outcome.failed.is_none()));
    let mut admitted = Vec::new();
    for (account, outcome) in waiting {
        let most = RESTORES_AT_ONCE + if outcome.failed.is_some() { CLEANUPS_AT_ONCE } else { 0 };
        admitted.extend((running + admitted.len() < most).then_some(account));
    }
    admitted
}

fn is_due(plan: &BackupPlan, BackupRecord { backup, is_stopped, .. }: &BackupRecord, now: Timestamp) -> bool {
    let is_elsewhere = backup.why.is_none() && backup.last.as_ref().is_some_and(|last| last.at < plan.since);
    *is_stopped || is_elsewhere || backup.due <= now
}

async fn back_up(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let (plan, record, known) =
        (read::backups::plan(&view)?, super::read::backup(&view, account)?, read::account(&view, account)?);
    drop(view);
    let began = cx.env.clock.wall();
    let Some((target, record)) = plan.target.clone().zip(record.filter(|record| is_due(&plan, record, began))) else {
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
    let (directory, to, every) =
        (cx.directory.clone(), target.to.clone(), Duration::from_secs(u64::from(target.every_hours) * 3_600));
    let is_wanted = Box::new(move || {
        let view = directory.local_view();
        let is_same = read::backups::plan(&view).is_ok_and(|plan| plan.target.is_some_and(|target| target.to == to));
        is_same && matches!(super::read::backup(&view, account), Ok(Some(BackupRecord { is_stopped: false, .. })))
    });
    let source = Source {
        link,
        name: known.display_name,
        epoch: known.epoch,
        regions: known.regions,
        pace: pace(cx),
        needs_full: record.is_unusable,
        is_wanted,
        progress: cx.backups.start(account),
    };
    let ended = make(cx, target, &source).await.map_err(|error| error.to_string());
    match &ended {
        Ok(point) => tracing::info!(%account, chain = point.chain, written = point.written, "backup finished"),
        Err(why) => tracing::warn!(%account, why, "backup failed and will be retried"),
    }
    let next = if ended.is_ok() { began.plus(every) } else { cx.env.clock.wall().plus(BACKUP_RETRY_PAUSE) };
    Ok(propose(cx, BackupCommand::NoteBackup { account, seen: record.backup.due, ended, next }).await?)
}

async fn make(cx: &Context, target: BackupTarget, source: &Source) -> Result<BackupPoint, BackupError> {
    let (account, regions) = (source.link.account, &source.regions);
    if let Some(region) = target.region.as_ref().filter(|region| !regions.contains(region)) {
        let all = regions.iter().chain([region]).cloned().collect::<Vec<_>>().join(" ");
        return Err(BackupError::Refused(format!(
            "the backup target is in {region}, which is not an allowed region for the account; to allow it, run \
             `bulkhead account regions {account} {all}`"
        )));
    }
    let mut archive = Archive::open(target, &cx.env).await?;
    target::claim(cx, &mut archive).await?;
    archive.check_conditional_writes().await?;
    let point = writer::back_up(&archive, source).await?;
    match archive.prune(account, &point.chain).await {
        Ok(()) => {}
        // The backup that was just made depends on the damaged file.
        Err(damage @ BackupError::Damaged { .. }) => return Err(damage),
        Err(error) => tracing::warn!(%account, %error, "could not remove expired backups"),
    }
    Ok(point)
}

async fn upkeep(cx: &Context) -> Result<(), BackupError> {
    tokio::time::sleep(DUE_LOOK).await;
    let (view, now) = (cx.directory.local_view(), cx.env.clock.wall());
    let (plan, all, mut new) = (read::backups::plan(&view)?, super::read::all(&view)?, Vec::new());
    let known: BTreeSet<_> = all.iter().map(|(account, _)| *account).collect();
    if !plan.scopes.is_empty() {
        read::each_account(&view, |id, account| {
            let is_wanted = plan.scopes.contains(&BackupScope::All)
                || plan.scopes.contains(&BackupScope::Cell(account.cell.clone()));
            new.extend((is_wanted && !known.contains(&id) && cannot_move(&account).is_none()).then_some(id));
        })?;
    }
    let is_drilling = read::backups::all_restoring(&view)?
        .iter()
        .any(|(_, record)| matches!(record.restore.what, Restored::Drill { .. }));
    drop(view);
    start(cx, &new).await?;
    let Some(target) = plan.target.filter(|target| target.drill_days > 0 && !is_drilling) else { return Ok(()) };
    let pause = |failed: &Option<String>| if failed.is_some() { DRILL_RETRY_PAUSE } else { days(target.drill_days) };
    let backed_up: Vec<_> = all
        .iter()
        .filter(|(_, record)| record.backup.last.as_ref().is_some_and(|last| last.at >= plan.since))
        .collect();
    if backed_up.is_empty() || plan.last_drill.is_some_and(|(at, failed)| now < at.plus(pause(&failed))) {
        return Ok(());
    }
    let (account, _) = backed_up[usize::try_from(cx.env.rng.below(backed_up.len() as u64)).unwrap_or(0)];
    let wanted = BeginBackupRestore { at: None, what: Restored::Drill { to: None }, skip_damaged: false };
    if let Err(failure) = plan::begin(cx, *account, wanted).await {
        propose(cx, BackupCommand::RefuseDrill { why: format!("account {account}: {}", failure.message()) }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    #[test]
    fn neither_running_nor_stuck_restores_delay_a_cancellation() {
        let (new, why) = (RestoreOutcome::default(), Some("why".to_owned()));
        let stuck = RestoreOutcome { trouble: why.clone(), ..new.clone() };
        let cancelled = RestoreOutcome { failed: why, ..new.clone() };
        let waiting = vec![(account(1), &stuck), (account(2), &new), (account(3), &cancelled)];
        assert_eq!(admitted(waiting.clone(), RESTORES_AT_ONCE), [account(3)]);
        assert_eq!(admitted(waiting.clone(), RESTORES_AT_ONCE - 2), [account(3), account(2)]);
        assert_eq!(admitted(waiting, RESTORES_AT_ONCE + CLEANUPS_AT_ONCE), []);
    }
}

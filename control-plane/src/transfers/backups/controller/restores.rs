//! Runs a restore or a drill.
//!
//! An account is first restored as a copy that tenants cannot see. Once its digests match the backup, the cell starts serving it and the directory
//! records it. The restore can be cancelled until the cell serves the account.

use super::jobs::{self, access, unavailable};
use crate::{
    accounts::plan::{deliver::deliver, restrictions},
    context::Context,
    directory::{
        command::{
            Command, RecoveryStep,
            recovery::{AdoptedBucket, adopted},
        },
        format::V12,
        read,
        record::backups::RestoreRecord,
        rules::{account::unique_email, cell},
    },
    dispatch::{Job, Update},
    limits::{
        RECONCILE_INTERVAL,
        backups::{ACCOUNTS_PER_COMMAND, PROGRESS_EVERY},
    },
    transfers::{
        backups::{
            command::BackupCommand,
            plan::{history, propose, target},
        },
        moves::plan::pace,
        standbys::{
            self,
            command::StandbyCommand,
            plan::activation::{self, Source},
        },
    },
};
use bulkhead_api::{BackupRestore, RestoreOutcome, Restored};
use bulkhead_model::{AccountId, Epoch, error_text::ErrorCode};
use bulkhead_moves::{
    Link, Order, Presence,
    call::{Call, Failure, Holdings, Proof, Status, Terms},
    damage::DamageCall,
    kept, standby,
    ticket::Grant,
};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_worker::{
    backups::{
        archive::{
            Archive, BackupError, Chain, Summary,
            reader::{LostBlobs, Selection, leave_out},
        },
        task::{Report, RestoreAccount, RestoreLockedObjects, RestoreObjects, Restoring},
    },
    limits::backups::RESTORE_RETRY_PAUSE,
    task::Task,
};
use futures::FutureExt as _;

/// The follower that makes the cell maintain digests during a restore.
const FOLLOWER: &str = bulkhead_moves::discard::RESTORE_FOLLOWER;

/// Tries once. A restore that has not ended is tried again.
pub(super) async fn run(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let Some(record) = read::backups::restoring(&cx.directory.view().await?, account)? else { return Ok(()) };
    let began = record.restore.began;
    let mut outcome = RestoreOutcome { trouble: None, ..record.restore.outcome.clone() };
    let note = |outcome, ends| propose(cx, BackupCommand::NoteRestore { account, began, outcome, ends });
    match attempt(cx, &record, &mut outcome).await {
        Ok(()) => {
            tracing::info!(%account, what = ?record.restore.what, failed = outcome.failed, left_out = outcome.left_out, "restore finished");
            if cx.directory.replica().version() >= V12 {
                propose(cx, BackupCommand::KeepDrill { account }).await?;
            }
            Ok(note(outcome, true).await?)
        }
        Err(BackupError::Unavailable(why)) => {
            if record.restore.outcome.trouble.as_ref() != Some(&why) {
                note(RestoreOutcome { trouble: Some(why), ..outcome }, false).await?;
            }
            tokio::time::sleep(RESTORE_RETRY_PAUSE).await;
            Ok(())
        }
        // The next try deletes the copy.
        Err(error) if outcome.failed.is_none() => {
            Ok(note(RestoreOutcome { failed: Some(error.to_string()), ..outcome }, false).await?)
        }
        Err(error) => Err(error),
    }
}

/// Fails once the restore has been cancelled.
fn check_wanted(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let record = read::backups::restoring(&cx.directory.local_view(), account)?;
    record.and_then(|record| record.restore.outcome.failed).map_or(Ok(()), |why| Err(BackupError::Refused(why)))
}

/// Abandons `work` when the restore is cancelled, even if the target or a cell does not answer.
async fn unless_cancelled<T>(
    cx: &Context,
    account: AccountId,
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, BackupError> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            ended = &mut work => return ended,
            () = cx.env.clock.pause(RECONCILE_INTERVAL) => check_wanted(cx, account)?,
        }
    }
}

async fn attempt(cx: &Context, record: &RestoreRecord, outcome: &mut RestoreOutcome) -> Result<(), BackupError> {
    let RestoreRecord { restore, copy, .. } = record;
    let account = restore.account_id;
    let has_failed = outcome.failed.is_some();
    let cell = match copy {
        Some((cell, _)) => Some(cell.clone()),
        None if has_failed => None,
        None => read::account(&cx.directory.local_view(), account)?.map(|known| known.cell),
    };
    let link = match cell {
        Some(cell) => cx.cells.link(&cell, account).await?,
        None => None,
    };
    let Some(link) = link else {
        let gone = BackupError::Refused("the cell was written off, or the account was deleted".into());
        return if has_failed { Ok(()) } else { Err(gone) };
    };
    let Some((_, began)) = *copy else {
        let read = read_backup(cx, record, &link, outcome);
        return unless_cancelled(cx, account, read.boxed()).await.map(drop);
    };
    let is_drill = matches!(restore.what, Restored::Drill { .. });
    let is_served = |status: Status| !is_drill && matches!(status.presence, Presence::Serving { .. });
    if has_failed {
        // This prevents a later activation, and has no effect if the cell already serves the account.
        standby::forget(&link).await?;
    }
    if is_served(link.status().await?) {
        return finish_served(cx, restore, &link, outcome).await;
    }
    if has_failed {
        return Ok(());
    }
    let terms = Terms { follower: FOLLOWER.into(), ..Terms::default() };
    link.order(Order::Prepare { began, keeps: None }, terms).await?;
    // The follower would expire during a long outage, and the copy could then be neither compared nor deleted.
    link.call::<()>(&Call::Pin { follower: FOLLOWER.into() }).await?;
    let read = read_backup(cx, record, &link, outcome);
    let (chain, taken) = unless_cancelled(cx, account, read.boxed()).await?;
    if is_drill {
        return Ok(standby::forget(&link).await?);
    }
    let events = history::events(&cx.directory.view().await?, account)?;
    let is_purged = open(cx).await?.purged_at(account, events).boxed().await?.is_some();
    check_wanted(cx, account)?;
    if is_purged {
        restrictions::lift_deletion(&cx.directory, account).await?;
    }
    activate(cx, &link, Source::Backup(restore.point.at), began, taken).await?;
    adopt(cx, &link, chain.summaries.last().map(|(last, _)| last), outcome).await
}

async fn open(cx: &Context) -> Result<Archive, BackupError> {
    let target = read::backups::plan(&cx.directory.local_view())?.target;
    Archive::open(target.ok_or_else(|| BackupError::Refused("no backup target is set".into()))?, &cx.env).await
}

/// Stores the selected objects, or fills the `copy` and compares it. Returns the chain, and the buckets whose names other accounts have now.
///
/// Damage and a failed drill end the chain, so that no further backup depends on it.
async fn read_backup(
    cx: &Context,
    RestoreRecord { restore, copy, keeps_locks }: &RestoreRecord,
    link: &Link,
    outcome: &mut RestoreOutcome,
) -> Result<(Chain, Vec<String>), BackupError> {
    let account = restore.account_id;
    let is_drill = matches!(restore.what, Restored::Drill { .. });
    let mut archive = open(cx).await?;
    let chain = archive.chain(account, &restore.point).await?;
    let mut transfer = Transfer { cx, restore, archive: &archive, has_found_damage: false };
    let read = async {
        if let Restored::Objects { bucket, prefix, is_one_key, into } = restore.what.clone() {
            let chain = archive.handle(&chain);
            let secrets =
                cx.cells.seal_backup_key(&link.cell, account, &archive.secrets(&chain)?).await.map_err(unavailable)?;
            let wanted = Selection { bucket, prefix, is_one_key, into, began: restore.began, secrets };
            let task = RestoreObjects { chain, wanted };
            return transfer.restore_objects(link, task, *keeps_locks, outcome).await.map(|()| Vec::new());
        }
        let &(_, began) =
            copy.as_ref().ok_or_else(|| BackupError::Refused("the restore has no destination cell".into()))?;
        transfer.import((link, &chain), began, outcome).await?;
        let taken = compare(cx, (link, &chain), restore, outcome).await?;
        if is_drill {
            inspect(cx, link).await?;
        }
        Ok(taken)
    };
    let read = read.await;
    let is_suspect = match &read {
        Err(BackupError::Damaged { .. }) => true,
        // The builds of the worker and the cell do not match. A worker's `BackupError` has no field for the code.
        Err(BackupError::Refused(why)) if ErrorCode::from_text(why) == ErrorCode::UnknownCall => {
            transfer.has_found_damage
        }
        // A full backup would skip the same chunks. The next backup checks whether they have returned.
        Err(BackupError::Refused(_)) if outcome.left_out > 0 && !chain.skipped().is_empty() => {
            transfer.has_found_damage
        }
        Err(BackupError::Refused(_)) if is_drill && check_wanted(cx, account).is_ok() => true,
        Ok(_) | Err(BackupError::Refused(_) | BackupError::Unavailable(_) | BackupError::ReadOnly(_)) => {
            transfer.has_found_damage
        }
    };
    if is_suspect && let Err(error) = target::end_chain(cx, &mut archive, account, &chain.name).await {
        if is_drill {
            return Err(error);
        }
        // A target that cannot be written must not hold up a real restore.
        tracing::warn!(%account, chain = chain.name, %error, "could not mark a backup chain as damaged");
    }
    Ok((chain, read?))
}

/// The jobs of one attempt at a restore.
struct Transfer<'t> {
    cx: &'t Context,
    restore: &'t BackupRestore,
    archive: &'t Archive,
    has_found_damage: bool,
}

impl Transfer<'_> {
    async fn restore_objects(
        &mut self,
        link: &Link,
        task: RestoreObjects,
        keeps_locks: bool,
        outcome: &mut RestoreOutcome,
    ) -> Result<(), BackupError> {
        let bucket = task.wanted.into.clone();
        if keeps_locks {
            let access = access(link, Grant::RestoreLockedObjects { bucket });
            let job = self.cx.dispatcher.job(link.account, vec![access], RestoreLockedObjects(task));
            self.follow(job, outcome).await.map(drop)
        } else {
            let access = access(link, Grant::RestoreObjects { bucket });
            let job = self.cx.dispatcher.job(link.account, vec![access], task);
            self.follow(job, outcome).await.map(drop)
        }
    }

    /// Fills the copy. A page is imported only once, so its damaged objects are recorded before a worker may skip them.
    async fn import(
        &mut self,
        (link, chain): (&Link, &Chain),
        began: Epoch,
        outcome: &mut RestoreOutcome,
    ) -> Result<(), BackupError> {
        let is_drill = matches!(self.restore.what, Restored::Drill { .. });
        let mut skip = None;
        loop {
            let task =
                |chain, secrets| RestoreAccount { chain, secrets, began, outcome: outcome.clone(), skip, is_drill };
            let chain = self.archive.handle(chain);
            let access = access(link, Grant::Restore { began });
            let job = jobs::with_secrets(self.cx, (self.archive, chain), access, task).await?;
            skip = self.follow(job, outcome).await?;
            if skip.is_none() {
                return Ok(());
            }
            self.note(outcome.clone()).await?;
        }
    }

    /// Records a job's progress until it ends. Returns the damaged blobs at which it has stopped, if any.
    async fn follow<T: Task<Report = Report<Restoring>>>(
        &mut self,
        mut job: Job<T>,
        outcome: &mut RestoreOutcome,
    ) -> Result<Option<LostBlobs>, BackupError> {
        let mut noted = self.cx.env.clock.now();
        loop {
            match job.next().await.map_err(unavailable)? {
                Update::Progress(report) => *outcome = report.state.outcome,
                Update::Done(Report { state, result, gaps }) => {
                    self.archive.confirm(&gaps).await?;
                    *outcome = state.outcome;
                    self.has_found_damage |= state.has_found_damage;
                    return result.map(|()| state.lost);
                }
            }
            if self.cx.env.clock.now() >= noted + PROGRESS_EVERY {
                self.note(outcome.clone()).await?;
                noted = self.cx.env.clock.now();
            }
        }
    }

    async fn note(&self, outcome: RestoreOutcome) -> Result<(), BackupError> {
        let account = self.restore.account_id;
        let began = self.restore.began;
        Ok(propose(self.cx, BackupCommand::NoteRestore { account, began, outcome, ends: false }).await?)
    }
}

/// Finishes a restore whose cell serves the account already. That cannot be undone, so a cancellation only ends the wait for the target.
async fn finish_served(
    cx: &Context,
    restore: &BackupRestore,
    link: &Link,
    outcome: &mut RestoreOutcome,
) -> Result<(), BackupError> {
    let account = restore.account_id;
    let chain = async { open(cx).await?.chain(account, &restore.point).await }.await;
    let last = match chain {
        Ok(mut chain) => chain.summaries.pop().map(|(last, _)| last),
        Err(why) if outcome.failed.is_some() => {
            leave_out(
                outcome,
                format!("the account's regions ({why}); set them with `bulkhead account regions {account}`"),
            );
            None
        }
        Err(error) => return Err(error),
    };
    adopt(cx, link, last.as_ref(), outcome).await?;
    outcome.failed = None;
    Ok(())
}

/// Compares the copy with the digests in its backup. Returns the buckets whose names other accounts have now.
async fn compare(
    cx: &Context,
    (link, chain): (&Link, &Chain),
    restore: &BackupRestore,
    outcome: &mut RestoreOutcome,
) -> Result<Vec<String>, BackupError> {
    let stored = chain.summaries.last().and_then(|(last, _)| last.point.as_ref());
    let stored = &stored.ok_or_else(|| BackupError::Refused("the backup is incomplete".into()))?.proof;
    let copy: Proof = link.call(&Call::Prove).await?;
    let status = link.status().await?;
    outcome.objects = status.objects;
    outcome.bytes = status.bytes;
    let view = cx.directory.view().await?;
    let mut taken = Vec::new();
    for name in stored.buckets.keys() {
        taken.extend(read::bucket(&view, name)?.filter(|known| known.account != link.account).map(|_| name.clone()));
    }
    let differing: Vec<_> =
        stored.other_buckets(&copy).into_iter().filter(|name| !taken.iter().any(|of| of == name)).collect();
    let is_drill = matches!(restore.what, Restored::Drill { .. });
    if stored.account != copy.account || !differing.is_empty() && (outcome.left_out == 0 || !restore.skip_damaged) {
        let why = match outcome.named.first() {
            Some(first) if is_drill => first.clone(),
            Some(first) => {
                format!("{first}; use --skip-damaged to restore the rest, or --at to select an earlier backup")
            }
            None => stored.difference(&copy).unwrap_or_default(),
        };
        return Err(BackupError::Refused(why));
    }
    if differing.is_empty() {
        // The damaged objects had been replaced or deleted by the time of the backup.
        outcome.left_out = 0;
        outcome.named = Vec::new();
    }
    Ok(taken)
}

/// Has the cell read all chunks of the copy, and then decrypt its objects.
async fn inspect(cx: &Context, link: &Link) -> Result<(), BackupError> {
    let mut from = None;
    while let Some(next) = kept::inspect(link, from, &pace(cx)).await?.next {
        from = Some(next);
    }

    let mut from = None;
    loop {
        let started_at = cx.env.clock.now();
        let call = Call::Damage(DamageCall::Verify { from });
        let (next, bytes): (Option<_>, u64) = match link.call_with_code(&call).await {
            Err(failure) if failure.code == ErrorCode::UnknownCall => {
                let cell = &link.cell;
                return Err(BackupError::Refused(format!(
                    "upgrade cell {cell}, which cannot decrypt objects in a drill: {failure}"
                )));
            }
            result => result.map_err(Failure::from)?,
        };
        if next.is_none() {
            return Ok(());
        }
        from = next;
        tokio::time::sleep_until(started_at + pace(cx).of(bytes)).await;
    }
}

async fn activate(
    cx: &Context,
    link: &Link,
    source: Source,
    began: Epoch,
    taken: Vec<String>,
) -> Result<(), BackupError> {
    let held: Holdings = link.call(&Call::Holdings).await?;
    let view = cx.directory.view().await?;
    let email = &held.account.email;
    // A drain waits for restores, but may have finished just before this one was recorded.
    if !read::cell(&view, &link.cell)?.is_some_and(|record| cell::is_routed(&record.state)) {
        return Err(BackupError::Refused(format!("cell {} is out of service; run the restore again", link.cell)));
    }
    if let Some(other) = read::email(&view, &unique_email(email))? {
        return Err(BackupError::Refused(format!("the email address {email} now belongs to account {other}")));
    }
    let claims = read::meta(&view)?.last_claim;
    let mut keys = Vec::new();
    for key in held.account.keys {
        if read::key(&view, &key)?.is_some() || read::tombstones::is_key_deleted(&view, link.account, &key)? {
            keys.push(key);
        }
    }
    drop(view);
    link.call::<Status>(&Call::Drop { buckets: taken, keys }).await?;
    FailPoint::BackupStep.pass();
    activation::activate(cx, link, source, began, Epoch(began.0 + 1), claims).await?;
    FailPoint::BackupStep.pass();
    Ok(())
}

/// Adds the restored account to the directory, as a recovery does.
async fn adopt(
    cx: &Context,
    link: &Link,
    last: Option<&Summary>,
    outcome: &mut RestoreOutcome,
) -> Result<(), BackupError> {
    let account = link.account;
    let held: Holdings = link.call(&Call::Holdings).await?;
    link.call::<()>(&Call::Unfollow { follower: FOLLOWER.into() }).await?;
    let accounts = vec![adopted(&held.account, held.account.keys.clone())];
    cx.directory.propose(Command::Recover(RecoveryStep::AdoptAccounts { cell: link.cell.clone(), accounts })).await?;
    FailPoint::BackupStep.pass();
    if read::account(&cx.directory.view().await?, account)?.is_none() {
        return Err(BackupError::Unavailable(format!(
            "the email address {} now belongs to another account",
            held.account.email
        )));
    }
    for some in held.buckets.chunks(ACCOUNTS_PER_COMMAND) {
        let buckets = some.iter().cloned().map(|(bucket, claim)| AdoptedBucket { bucket, account, claim }).collect();
        cx.directory.propose(Command::Recover(RecoveryStep::AdoptBuckets { buckets })).await?;
    }
    let restrictions = read::restrictions(&cx.directory.view().await?, Some(account))?;
    let mut regions = restrictions.regions(last.map(|last| last.regions.clone()).unwrap_or_default());
    let here = cx.directory.local_cell(&link.cell)?.map(|cell| cell.region(cx.provisioner.region()).to_owned());
    regions.extend(here.filter(|here| !regions.contains(here)));
    standbys::controller::propose(cx, StandbyCommand::SetRegions { account, regions }).await?;
    deliver(&cx.directory, &cx.cells, account, None).await?;
    let view = cx.directory.view().await?;
    let status = link.status().await?;
    outcome.objects = status.objects;
    outcome.bytes = status.bytes;
    let names = last.and_then(|last| last.point.as_ref()).into_iter().flat_map(|point| point.proof.buckets.keys());
    for name in names {
        if read::bucket(&view, name)?.is_some_and(|known| known.account != account) {
            leave_out(
                outcome,
                format!(
                    "bucket {name}: the name now belongs to another account; restore its objects with --bucket {name} --into NAME"
                ),
            );
        }
    }
    Ok(())
}

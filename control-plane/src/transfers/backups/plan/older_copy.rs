//! Treats an older copy of a fleet as a recovery, and carries out the operator's decision that it is a test or the real
//! one.

use super::{
    claims::{self, Purpose},
    target,
};
use crate::{
    accounts::plan::restrictions,
    context::{Context, target_claims::is_in_directory},
    directory::{
        read,
        record::target_claims::{MissedPeriod, TargetRole},
    },
    transfers::{
        backups::{
            self,
            command::{BackupCommand, ClaimChange},
        },
        moves::rules::transfer_rejection_reason,
    },
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository, LastBackup};
use futures::FutureExt as _;

/// Returns the accounts that are neither being created nor being purged.
pub fn settled_accounts(cx: &Context) -> Result<Vec<AccountId>, StoreError> {
    let mut accounts = Vec::new();
    read::for_each_account(&cx.directory.local_view(), |id, account| {
        accounts.extend(transfer_rejection_reason(&account).is_none().then_some(id));
    })?;
    Ok(accounts)
}

/// Records that the account may lack changes, which pauses its scheduled deletions, replication and webhooks.
pub async fn pause(cx: &Context, account: AccountId, period: MissedPeriod) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let Some(record) = read::account(&view, account)? else { return Ok(()) };
    let is_standalone = read::cell(&view, &record.cell)?.is_some_and(|cell| cell.is_standalone());
    drop(view);

    let mut loss = Restrictions::default();
    loss.impose(Restriction::LostReplicas(period.since), period.until);
    loss.impose(Restriction::LostChanges { cell: None, position: 0 }, period.until);
    // Release 0.1.0 does not act on the marker, so it must not reach a cell in which some nodes run that release.
    if is_standalone || is_in_directory(&cx.directory) {
        loss.impose(Restriction::OLDER_COPY_MARKER, period.until);
    }

    restrictions::merge_into_directory(&cx.directory, account, None, &loss).await?;
    send_to_cell(cx, account).await
}

/// Applies the revocations that the target has, and keeps the account's backups if one is newer than the recorded one.
pub async fn catch_up(cx: &Context, repository: &BackupRepository, account: AccountId) -> Result<(), BackupError> {
    target::import_restrictions(cx, repository, account).boxed().await?;

    let LastBackup { newest_readable, unreadable_backup } = repository.last_backup(account).await?;
    let view = cx.directory.linearizable_view().await?;
    let recorded = backups::read::backup(&view, account)?.and_then(|record| record.backup.last_backup);
    let known_restrictions = read::restrictions(&view, Some(account))?;
    drop(view);

    let unrecorded = newest_readable.map(|(point, _)| point).filter(|point| Some(point) != recorded.as_ref());
    let times = unrecorded.map(|point| point.at).into_iter().chain(unreadable_backup.map(|last| last.earliest_time));
    let newer_backups: Vec<_> =
        times.map(Restriction::NewerBackup).filter(|newer| known_restrictions.get(newer).is_none()).collect();
    if !newer_backups.is_empty() {
        restrictions::impose(&cx.directory, account, newer_backups, cx.env.clock.wall_time()).await?;
    }
    Ok(())
}

pub async fn send_to_cell(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let Some(record) = read::account(&cx.directory.local_view(), account)? else { return Ok(()) };
    Ok(restrictions::synchronize(&cx.directory, &cx.cell_admin, account, &record.cell).boxed().await?)
}

/// Declares this fleet a test. It may have any target, or none yet.
pub async fn detach(cx: &Context) -> Result<(), BackupError> {
    if !claims::is_supported(cx) {
        let reason = "cannot detach during an upgrade; run `bulkhead rollout finish` first";
        return Err(BackupError::Refused(reason.into()));
    }

    let now = cx.env.clock.wall_time();
    let has_accounts = read::meta(&cx.directory.linearizable_view().await?)?.account_count > 0;
    claims::record(cx, ClaimChange::Detach(has_accounts.then_some(MissedPeriod { since: now, until: now }))).await
}

/// Makes this fleet the only one that writes to the target. Can be repeated after a crash at any step.
pub async fn take_over(cx: &Context, repository: &mut BackupRepository) -> Result<(), BackupError> {
    match claims::claim(cx, repository, Purpose::Check).boxed().await {
        Err(BackupError::NotOwner(_) | BackupError::Damaged { .. }) => {}
        result => return result,
    }

    // Stop the other copy first, so that it cannot add a backup or a revocation that would be overlooked.
    claims::seize(cx, repository).boxed().await?;
    if claims::load(cx).await?.role == TargetRole::Writer {
        return Ok(());
    }

    for account in settled_accounts(cx)? {
        catch_up(cx, repository, account).boxed().await?;
    }
    // The newest chains may belong to the abandoned history, so each account starts a new one.
    for account in claims::accounts_with_backups(cx)? {
        cx.propose(BackupCommand::MarkBackupUnusable { account }).await?;
    }
    claims::record(cx, ClaimChange::BecomeWriter).await
}

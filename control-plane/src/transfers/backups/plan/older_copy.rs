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
        command::Command,
        read,
        record::target_claims::{MissedPeriod, TargetClaims, TargetRole},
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
    api::control_plane::AccountState,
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
/// Returns whether the latest revocations could be read.
pub async fn catch_up(
    cx: &Context,
    repository: &BackupRepository,
    account: AccountId,
    period: Option<MissedPeriod>,
) -> Result<bool, BackupError> {
    let latest_restrictions = match repository.load_restrictions(account, false).boxed().await {
        Err(BackupError::Refused(_)) => None,
        result => Some(result?),
    };
    target::import_restrictions(cx, repository, account).boxed().await?;
    if let Some(period) = period {
        suspend_while_unreadable(cx, account, period, latest_restrictions.as_ref()).boxed().await?;
    }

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
    Ok(latest_restrictions.is_some())
}

/// Suspends the account if its restrictions in the target are unknown, and resumes it once they are known and allow
/// that. The suspension is recognised by its date, the end of the period, so an operator's `account resume` holds.
async fn suspend_while_unreadable(
    cx: &Context,
    account: AccountId,
    period: MissedPeriod,
    in_target: Option<&Restrictions>,
) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let state = read::account(&view, account)?.map(|record| record.state);
    let mut known = read::restrictions(&view, Some(account))?;
    drop(view);

    let was_suspended_here = known.get(&Restriction::Suspension).is_some_and(|entry| entry.imposed_at == period.until);
    let is_deleted = known.is_imposed(&Restriction::AccountDeletion) == Some(true);
    match in_target {
        None if state == Some(AccountState::Active) && !was_suspended_here => {
            known.impose(Restriction::Suspension, period.until);
            restrictions::merge_into_directory(&cx.directory, account, None, &known).await?;
        }
        // A target without restrictions is not the one whose file was unreadable, and proves nothing.
        Some(in_target)
            if state == Some(AccountState::Suspended)
                && was_suspended_here
                && !is_deleted
                && !in_target.is_empty()
                && !in_target.imposed().any(Restriction::blocks_all_requests) =>
        {
            cx.propose(Command::SetAccountState { account, to: AccountState::Active }).await?;
        }
        Some(_) | None => {}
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

    // Without the newest key, this copy would stop the other one's backups, and could make none itself.
    if claims::load(cx).await?.role != TargetRole::Writer && !repository.has_newest_keys().boxed().await? {
        return Err(BackupError::Refused(
            "nothing was taken over, because the backup key has been rotated since this copy was made. Run `bulkhead \
             recovery-file unpack FILE DIR` with the newest recovery file, and the command that it prints, or set \
             another backup target"
                .into(),
        ));
    }

    // Stop the other copy first, so that it cannot add a backup or a revocation that would be overlooked.
    claims::seize(cx, repository).boxed().await?;
    let TargetClaims { role, missed_period, .. } = claims::load(cx).await?;
    if role == TargetRole::Writer {
        return Ok(());
    }

    for account in settled_accounts(cx)? {
        catch_up(cx, repository, account, missed_period).boxed().await?;
    }
    // The newest chains may belong to the abandoned history, so each account starts a new one.
    for account in claims::accounts_with_backups(cx)? {
        cx.propose(BackupCommand::MarkBackupUnusable { account }).await?;
    }
    claims::record(cx, ClaimChange::BecomeWriter).await
}

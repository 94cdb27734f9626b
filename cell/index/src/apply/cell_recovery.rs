//! Applies the commands of a [cell's recovery](crate::cell_recovery), which is needed when the index may have lost
//! recent changes. Each account is marked as unchecked and is fenced (not served) until the control plane has checked
//! it.
//!
//! The control plane periodically stores a timestamp in the index, the *freshness marker*. If the previous marker is
//! missing, the index was rolled back, and a recovery starts.

use super::{ApplyResult, accounts, feeds, moves, scheduled_deletions, transaction::Transaction};
use crate::{
    cell_recovery::{
        self, GcProtectedEpochs, LastFreshnessMarker, RecoveryCommand, RecoveryRecord, UncheckedAccountRecord,
    },
    command::{CommandResponse, Rejection, SetAccount},
    keys::{self, entry_with_prefix},
    move_state::UNSERVED_EPOCH,
};
use bulkhead_cell_limits::{RECOVERY_CHUNK_RETENTION, RECOVERY_EPOCHS_SKIPPED};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{FreshnessMarker, IndexRecovery, UncheckedAccount},
};
use bulkhead_transfer::{AccountPresence, PresenceCommand, backup, call::PresenceCommandParams};

pub(super) fn run(transaction: &mut Transaction<'_>, command: RecoveryCommand) -> ApplyResult {
    let active_recovery =
        cell_recovery::latest_recovery(transaction.view_before_command())?.filter(|recovery| !recovery.is_finished);
    match (command, active_recovery) {
        (RecoveryCommand::Begin { at: started_at, expelled_nodes: expelled }, active_recovery) => {
            let last_change_at = active_recovery.map_or(transaction.time(), |recovery| recovery.last_change_at);
            start_recovery(
                transaction,
                IndexRecovery { at: started_at, last_change_at, expelled, is_finished: false },
            )?;
            transaction.put(keys::meta::last_freshness_marker(), &LastFreshnessMarker::RecoveryStarted);
        }
        (RecoveryCommand::StoreFreshnessMarker(marker), _) => write_freshness_marker(transaction, marker)?,
        (_, None) => {}
        (RecoveryCommand::ResumeAccount { account, day_length_ms }, Some(_)) => {
            resume_account(transaction, *account, day_length_ms)?
        }
        (RecoveryCommand::MarkChecked { account }, Some(_)) => {
            transaction.delete(keys::meta::unchecked_after_recovery(account))
        }
        (RecoveryCommand::Finish, Some(recovery)) => {
            let is_finished = cell_recovery::unchecked_accounts(transaction.view_before_command(), None, 1)?.is_empty();
            transaction.put(keys::meta::latest_recovery(), &RecoveryRecord(IndexRecovery { is_finished, ..recovery }));
        }
    }

    Ok(CommandResponse::Ok)
}

/// Rejects a [`PresenceCommand`] (a command that changes whether this cell serves, fences or copies an account) while
/// the control plane has not yet checked the account after a recovery. The exception is `KeepAsCopy`, the last step of
/// a move out of this cell, which turns the account's data into a kept copy.
pub(super) fn check_presence_change_allowed(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    order: PresenceCommand,
) -> ApplyResult<()> {
    if transaction.get(&keys::meta::unchecked_after_recovery(account))?.is_none() {
        return Ok(());
    }
    let PresenceCommand::KeepAsCopy { epoch } = order else {
        return Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }.into());
    };

    // Raise the epoch at which the account is fenced to that of the `KeepAsCopy` command. The recovered index may have
    // missed failed cutovers of the move, each of which increased the epoch.
    let move_state = moves::move_state(transaction, account)?;
    if matches!(move_state.presence, AccountPresence::Fenced { epoch: fenced_epoch } if fenced_epoch < epoch) {
        moves::set_presence(transaction, account, move_state, AccountPresence::Fenced { epoch });
    }
    Ok(())
}

fn write_freshness_marker(
    transaction: &mut Transaction<'_>,
    FreshnessMarker { previous, at: marker_time }: FreshnessMarker,
) -> ApplyResult<()> {
    if let Some(last_change_at) = cell_recovery::outdated_freshness_marker(transaction.view_before_command(), previous)?
    {
        start_recovery_after_rollback(transaction, marker_time, last_change_at)?;
    }

    // Never move the freshness marker backwards, because a request from an earlier leader of the control plane may
    // arrive late.
    if !matches!(transaction.get(&keys::meta::last_freshness_marker())?, Some(LastFreshnessMarker::At(stored_at)) if stored_at > marker_time)
    {
        transaction.put(keys::meta::last_freshness_marker(), &LastFreshnessMarker::At(marker_time));
    }
    Ok(())
}

fn start_recovery_after_rollback(
    transaction: &mut Transaction<'_>,
    started_at: Timestamp,
    last_change_at: Timestamp,
) -> ApplyResult<()> {
    for account in start_recovery(
        transaction,
        IndexRecovery { at: started_at, last_change_at, expelled: Vec::new(), is_finished: false },
    )? {
        // Forget the position of the account's change feed, so that every copy of the account is treated as possibly
        // newer. After the index was rolled back, the feed may have reused the positions of the lost changes, so
        // positions cannot be compared.
        let row = keys::meta::unchecked_after_recovery(account);
        if let Some(UncheckedAccountRecord(unchecked)) = transaction.get(&row)? {
            transaction.put(
                row,
                &UncheckedAccountRecord(UncheckedAccount { feed_end: 0, feed_consumers: Vec::new(), ..unchecked }),
            );
        }
    }

    Ok(())
}

/// Starts a recovery and returns the cell's accounts.
fn start_recovery(transaction: &mut Transaction<'_>, recovery: IndexRecovery) -> ApplyResult<Vec<AccountId>> {
    protect_recent_upload_epochs_from_gc(transaction, recovery.at)?;
    transaction.put(keys::meta::latest_recovery(), &RecoveryRecord(recovery));

    let mut accounts = Vec::new();
    let mut cursor = transaction.cursor(keys::accounts::FAMILY);
    cursor.seek(&keys::accounts::record_seek_key(AccountId::FIRST))?;
    while let Some((account, _)) =
        keys::accounts::record_at(&*cursor)?.filter(|(account, _)| !account.is_reserved_for_testing())
    {
        mark_unchecked(transaction, account)?;
        // Remove the consumers through which backups read the change feed, because the newest backup may have changes
        // that the recovered index has lost. The next backup is then a full one, which leaves the existing backups
        // intact.
        feeds::remove_consumers(transaction, account, |name| name.starts_with(backup::FEED_CONSUMER_PREFIX))?;
        if let AccountPresence::Serving { epoch } = moves::move_state(transaction, account)?.presence {
            moves::change_presence(
                transaction,
                account,
                PresenceCommand::Fence { epoch },
                PresenceCommandParams::default(),
                None,
            )?;
        }

        accounts.push(account);
        cursor.advance()?;
    }

    Ok(accounts)
}

fn protect_recent_upload_epochs_from_gc(transaction: &mut Transaction<'_>, started_at: Timestamp) -> ApplyResult<()> {
    let mut cursor = transaction.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::OPEN_UPLOAD_EPOCH_PREFIX)?;
    let oldest_open_upload_epoch = entry_with_prefix(&*cursor, &keys::meta::OPEN_UPLOAD_EPOCH_PREFIX)
        .map(|(key_suffix, _)| keys::meta::parse_number(key_suffix))
        .transpose()?;
    let previous_protected_epochs = transaction
        .get(&keys::meta::gc_protected_epochs())?
        .filter(|protected_epochs| protected_epochs.expires_at > transaction.expiry_time());
    let first_protected_epoch = previous_protected_epochs
        .map(|protected_epochs| protected_epochs.epochs.start)
        .or(oldest_open_upload_epoch)
        .unwrap_or(transaction.cell_state.last_upload_epoch);

    transaction.cell_state.last_upload_epoch += RECOVERY_EPOCHS_SKIPPED;
    let protected_epochs = GcProtectedEpochs {
        epochs: first_protected_epoch..transaction.cell_state.last_upload_epoch,
        expires_at: started_at.plus(RECOVERY_CHUNK_RETENTION),
    };
    transaction.put(keys::meta::gc_protected_epochs(), &protected_epochs);
    Ok(())
}

/// Marks an account as unchecked. An existing mark is kept, because it records the position of the account's change
/// feed from before an earlier recovery attempt.
fn mark_unchecked(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    if transaction.get(&keys::meta::unchecked_after_recovery(account))?.is_none() {
        let feed = transaction.get(&keys::feeds::feed(account))?;
        let feed_end = feed.as_ref().map_or(0, |feed| feed.next_entry);
        let consumer_names = feed.into_iter().flat_map(|feed| feed.consumers).map(|consumer| consumer.name).collect();
        let presence = moves::move_state(transaction, account)?.presence;
        let was_served_here = matches!(presence, AccountPresence::Serving { .. } | AccountPresence::Fenced { .. });
        let unchecked = UncheckedAccount { account, feed_end, feed_consumers: consumer_names, was_served_here };
        transaction.put(keys::meta::unchecked_after_recovery(account), &UncheckedAccountRecord(unchecked));
    }

    Ok(())
}

fn resume_account(transaction: &mut Transaction<'_>, desired_state: SetAccount, day_length_ms: u64) -> ApplyResult<()> {
    // Require an up-to-date time. Otherwise the delays before the account's scheduled deletions, such as lifecycle
    // expiry, would restart from a time before the outage.
    if transaction.may_have_stale_time {
        return Err(Rejection::ClockBehind.into());
    }

    let account = desired_state.account;
    let epoch = desired_state.record.epoch;
    let move_state = moves::move_state(transaction, account)?;
    let is_unchecked = transaction.get(&keys::meta::unchecked_after_recovery(account))?.is_some();
    match move_state.presence {
        AccountPresence::Absent { .. } => mark_unchecked(transaction, account)?,
        AccountPresence::Fenced { epoch: fenced_epoch } if is_unchecked && fenced_epoch <= epoch => {
            moves::set_presence(transaction, account, move_state, AccountPresence::Serving { epoch });
        }
        AccountPresence::Copy { start_epoch } if is_unchecked => {
            moves::change_presence(
                transaction,
                account,
                PresenceCommand::Activate { start_epoch, epoch },
                PresenceCommandParams::default(),
                None,
            )?;
        }
        AccountPresence::Serving { .. } => return Ok(()),
        presence @ (AccountPresence::Fenced { .. } | AccountPresence::Copy { .. }) => {
            return Err(Rejection::UnexpectedAccountState(presence).into());
        }
    }

    accounts::set_account(transaction, &SetAccount { may_create: true, ..desired_state })?;
    scheduled_deletions::pause_deletions_and_reset_timers(transaction, account, day_length_ms)
}

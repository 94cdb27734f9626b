//! Applies the commands of a [cell's recovery](crate::cell_recovery), which is needed when the index may have lost
//! recent changes. Each account is marked as unchecked and fenced until the control plane has checked it.

use super::{ApplyResult, accounts, feeds, moves, timers, transaction::Transaction};
use crate::{
    cell_recovery::{self, KeptEpochs, LastCheckpoint, RecoveryCommand, RecoveryRecord, UncheckedRecord},
    command::{CommandResponse, Rejection, SetAccount},
    keys::{self, entry_with_prefix},
    move_state::NOT_SERVED,
};
use bulkhead_cell_limits::{RECOVERY_CHUNK_RETENTION, RECOVERY_EPOCHS_SKIPPED};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{Checkpoint, IndexRecovery, UncheckedAccount},
};
use bulkhead_transfer::{Order, Presence, backup, call::OrderParams};

pub(super) fn run(transaction: &mut Transaction<'_>, command: RecoveryCommand) -> ApplyResult {
    let active_recovery = cell_recovery::latest_recovery(transaction.view())?.filter(|recovery| !recovery.is_finished);
    match (command, active_recovery) {
        (RecoveryCommand::Begin { at: started_at, expelled }, active_recovery) => {
            let last_change = active_recovery.map_or(transaction.time(), |recovery| recovery.last_change);
            start_recovery(transaction, IndexRecovery { at: started_at, last_change, expelled, is_finished: false })?;
            transaction.put(keys::meta::checkpoint(), &LastCheckpoint::Recovered);
        }
        (RecoveryCommand::Checkpoint(checkpoint), _) => write_checkpoint(transaction, checkpoint)?,
        (_, None) => {}
        (RecoveryCommand::Resume { account, day_ms }, Some(_)) => resume(transaction, *account, day_ms)?,
        (RecoveryCommand::Checked { account }, Some(_)) => transaction.delete(keys::meta::unchecked_account(account)),
        (RecoveryCommand::Finish, Some(recovery)) => {
            let is_finished = cell_recovery::unchecked_accounts(transaction.view(), None, 1)?.is_empty();
            transaction.put(keys::meta::recovery(), &RecoveryRecord(IndexRecovery { is_finished, ..recovery }));
        }
    }

    Ok(CommandResponse::Ok)
}

/// Rejects an order (a step of an account move) while the account is unchecked. The exception is `Keep`, the last step
/// of a move out of this cell.
pub(super) fn check_move_order(transaction: &mut Transaction<'_>, account: AccountId, order: Order) -> ApplyResult<()> {
    if transaction.get(&keys::meta::unchecked_account(account))?.is_none() {
        return Ok(());
    }
    let Order::Keep { epoch } = order else { return Err(Rejection::Moved { current: NOT_SERVED }.into()) };

    // Raise the fenced epoch to that of the order. The recovered index may have missed failed cutovers of the move,
    // each of which increased the epoch.
    let move_state = moves::move_state(transaction, account)?;
    if matches!(move_state.presence, Presence::Fenced { epoch: fenced_epoch } if fenced_epoch < epoch) {
        moves::set_presence(transaction, account, move_state, Presence::Fenced { epoch });
    }
    Ok(())
}

fn write_checkpoint(
    transaction: &mut Transaction<'_>,
    Checkpoint { previous, at: checkpoint_at }: Checkpoint,
) -> ApplyResult<()> {
    if let Some(last_change) = cell_recovery::outdated_checkpoint(transaction.view(), previous)? {
        start_recovery_after_rollback(transaction, checkpoint_at, last_change)?;
    }

    // Never move the checkpoint backwards, because a request from an earlier leader of the control plane may arrive
    // late.
    if !matches!(transaction.get(&keys::meta::checkpoint())?, Some(LastCheckpoint::At(stored_at)) if stored_at > checkpoint_at)
    {
        transaction.put(keys::meta::checkpoint(), &LastCheckpoint::At(checkpoint_at));
    }
    Ok(())
}

fn start_recovery_after_rollback(
    transaction: &mut Transaction<'_>,
    started_at: Timestamp,
    last_change: Timestamp,
) -> ApplyResult<()> {
    for account in start_recovery(
        transaction,
        IndexRecovery { at: started_at, last_change, expelled: Vec::new(), is_finished: false },
    )? {
        // Forget the position of the account's change feed, so that every copy of the account is treated as possibly
        // newer. After the rollback, the feed may have reused the positions of the lost changes, so positions cannot be
        // compared.
        let row = keys::meta::unchecked_account(account);
        if let Some(UncheckedRecord(unchecked)) = transaction.get(&row)? {
            transaction
                .put(row, &UncheckedRecord(UncheckedAccount { feed_end: 0, feed_consumers: Vec::new(), ..unchecked }));
        }
    }

    Ok(())
}

/// Starts a recovery and returns the cell's accounts.
fn start_recovery(transaction: &mut Transaction<'_>, recovery: IndexRecovery) -> ApplyResult<Vec<AccountId>> {
    retain_unreferenced_chunks(transaction, recovery.at)?;
    transaction.put(keys::meta::recovery(), &RecoveryRecord(recovery));

    let mut accounts = Vec::new();
    let mut cursor = transaction.cursor(keys::accounts::FAMILY);
    cursor.seek(&keys::accounts::first_record_key(AccountId::FIRST))?;
    while let Some((account, _)) = keys::accounts::record_at(&*cursor)?.filter(|(account, _)| !account.is_reserved()) {
        mark_unchecked(transaction, account)?;
        // Remove the backup's consumer from the change feed, because the newest backup may have changes that the
        // recovered index has lost. The next backup is then a full one, which leaves the existing backups intact.
        feeds::remove_consumers(transaction, account, |name| name.starts_with(backup::FEED_CONSUMER_PREFIX))?;
        if let Presence::Serving { epoch } = moves::move_state(transaction, account)?.presence {
            moves::execute_order(transaction, account, Order::Fence { epoch }, OrderParams::default(), None)?;
        }

        accounts.push(account);
        cursor.advance()?;
    }

    Ok(accounts)
}

fn retain_unreferenced_chunks(transaction: &mut Transaction<'_>, started_at: Timestamp) -> ApplyResult<()> {
    let mut cursor = transaction.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::EPOCH_PREFIX)?;
    let oldest_open_epoch = entry_with_prefix(&*cursor, &keys::meta::EPOCH_PREFIX)
        .map(|(rest, _)| keys::meta::parse_number(rest))
        .transpose()?;
    let previous_kept_epochs =
        transaction.get(&keys::meta::kept_epochs())?.filter(|kept_epochs| kept_epochs.until > transaction.time());
    let first_epoch = previous_kept_epochs
        .map(|kept_epochs| kept_epochs.epochs.start)
        .or(oldest_open_epoch)
        .unwrap_or(transaction.cell.last_epoch);

    transaction.cell.last_epoch += RECOVERY_EPOCHS_SKIPPED;
    let kept_epochs = KeptEpochs {
        epochs: first_epoch..transaction.cell.last_epoch,
        until: started_at.plus(RECOVERY_CHUNK_RETENTION),
    };
    transaction.put(keys::meta::kept_epochs(), &kept_epochs);
    Ok(())
}

/// Marks an account as unchecked. An existing mark is kept, because it records the position of the account's change
/// feed from before an earlier recovery attempt.
fn mark_unchecked(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    if transaction.get(&keys::meta::unchecked_account(account))?.is_none() {
        let feed = transaction.get(&keys::feeds::feed(account))?;
        let feed_end = feed.as_ref().map_or(0, |feed| feed.next);
        let consumer_names = feed.into_iter().flat_map(|feed| feed.consumers).map(|consumer| consumer.name).collect();
        let presence = moves::move_state(transaction, account)?.presence;
        let was_resident = matches!(presence, Presence::Serving { .. } | Presence::Fenced { .. });
        let unchecked = UncheckedAccount { account, feed_end, feed_consumers: consumer_names, was_resident };
        transaction.put(keys::meta::unchecked_account(account), &UncheckedRecord(unchecked));
    }

    Ok(())
}

fn resume(transaction: &mut Transaction<'_>, desired_state: SetAccount, day_ms: u64) -> ApplyResult<()> {
    // Require an up-to-date time. Otherwise the account's timers, such as lifecycle expiry, would restart from a time
    // before the outage.
    if transaction.is_time_stale {
        return Err(Rejection::ClockBehind.into());
    }

    let account = desired_state.account;
    let epoch = desired_state.record.epoch;
    let move_state = moves::move_state(transaction, account)?;
    let is_unchecked = transaction.get(&keys::meta::unchecked_account(account))?.is_some();
    match move_state.presence {
        Presence::Absent { .. } => mark_unchecked(transaction, account)?,
        Presence::Fenced { epoch: fenced_epoch } if is_unchecked && fenced_epoch <= epoch => {
            moves::set_presence(transaction, account, move_state, Presence::Serving { epoch });
        }
        Presence::Copy { start_epoch } if is_unchecked => {
            moves::execute_order(
                transaction,
                account,
                Order::Activate { start_epoch, epoch },
                OrderParams::default(),
                None,
            )?;
        }
        Presence::Serving { .. } => return Ok(()),
        presence @ (Presence::Fenced { .. } | Presence::Copy { .. }) => {
            return Err(Rejection::Presence(presence).into());
        }
    }

    accounts::set(transaction, &SetAccount { may_create: true, ..desired_state })?;
    timers::pause_and_restart_all(transaction, account, day_ms)
}

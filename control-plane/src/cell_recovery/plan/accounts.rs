//! Checks the accounts of a recovered cell against the directory (the control plane's database) and their copies in
//! other cells, and returns them to service.
//!
//! "The index" is the cell's surviving metadata database, which may be missing recent changes. An account's epoch
//! increases each time the account changes cells. An account is "fenced" if the cell stores it but rejects its
//! requests. The directory is "on hold" while it is itself being recovered.

use super::copies;
use crate::{
    accounts::plan::{account_sync, restrictions},
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{CopyState, MovePurpose, StandbyPhase},
        rules::account::is_in_stable_state,
    },
    transfers::{
        moves::{self, command::MoveCommand},
        standbys::{command::StandbyCommand, plan::buckets_and_keys},
    },
};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::cell::{IndexRecovery, RESUME_RECOVERED_ACCOUNT, UncheckedAccount},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, CellClient, Move, MoveEvent, MoveStep, PresenceCommand,
    call::{AccountInventory, AccountStatus, Call, PresenceCommandParams, TransferFailure},
};
use std::collections::BTreeSet;

#[derive(Debug, thiserror::Error)]
pub enum AccountCheckError {
    #[error(transparent)]
    Cell(#[from] CellError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Transfer(#[from] TransferFailure),
}

#[derive(Debug, PartialEq, Eq)]
pub enum AccountVerdict {
    /// The recovered cell should serve the account at this epoch.
    Serve(Epoch),
    /// The account is left unchanged. It belongs to another cell, or a move or the directory's recovery will activate
    /// it.
    NoAction,
    /// The cell has a later epoch for the account than the directory. The directory's recovery will return the account
    /// to service.
    AheadOfDirectory,
    /// The account was moving to this cell, and the surviving index is missing some of its data.
    IncompleteInboundMove(Move),
    /// A move out of the cell has already made its target the account's cell, and must be finished.
    FinishOutboundMove(Move),
    /// A move back to this cell relies on the copy that the cell kept after an earlier move. That copy may now be
    /// outdated, so the move must be cancelled.
    CancelReturnMove(Move),
    /// The account left the cell after the index's last change. The value is the account's epoch at the time of that
    /// change.
    MovedAway(Epoch),
    /// The index has no record that the account moved to this cell at this epoch, so it may also be missing the
    /// account's older data. There is no other copy.
    MayLackOlderData(Epoch),
    /// The account cannot be served until an operator acts. The value is the reason.
    Blocked(String),
}

/// Returns the accounts that the cell has marked as not yet checked since its recovery, and those that the directory
/// assigns to the cell but that are missing from its index.
pub async fn unchecked_accounts(cx: &Context, cell: &CellId) -> Result<Vec<UncheckedAccount>, AccountCheckError> {
    let view = cx.directory.linearizable_view().await?;
    let cell_id = cell.clone();
    let read_expected_accounts = move || {
        let mut expected_accounts = BTreeSet::new();
        read::for_each_account(&view, |id, account| {
            expected_accounts.extend((account.cell == cell_id && is_in_stable_state(account.state)).then_some(id));
        })?;
        // Expect no accounts while the directory is on hold, because it may list accounts that have since been moved or
        // deleted.
        Ok(if read::is_on_hold(&view)? { BTreeSet::new() } else { expected_accounts })
    };

    let mut missing_accounts = cx.directory.read_blocking(read_expected_accounts).await?;

    let mut unchecked_accounts = cx.cell_admin.accounts_unchecked_since_recovery(cell).await?;
    let stored_accounts = cx.cell_admin.stored_accounts(cell).await?;
    for account in unchecked_accounts
        .iter()
        .map(|unchecked_account| unchecked_account.account)
        .chain(stored_accounts.iter().map(|stored_account| stored_account.account_id))
    {
        missing_accounts.remove(&account);
    }

    let absent_account =
        |account| UncheckedAccount { account, feed_end: 0, feed_consumers: Vec::new(), was_served_here: false };
    unchecked_accounts.extend(missing_accounts.into_iter().map(absent_account));
    Ok(unchecked_accounts)
}

async fn require_transfer_client(
    cx: &Context,
    cell: &CellId,
    account: AccountId,
) -> Result<CellClient, AccountCheckError> {
    Ok(cx
        .cell_admin
        .transfer_client(cell, account)
        .await?
        .ok_or_else(|| TransferFailure::Permanent(format!("cell {cell} was written off")))?)
}

/// Decides how to handle one account, without changing anything.
pub async fn evaluate(
    cx: &Context,
    cell: &CellId,
    unchecked_account: &UncheckedAccount,
) -> Result<AccountVerdict, AccountCheckError> {
    let account = unchecked_account.account;
    let status = require_transfer_client(cx, cell, account).await?.status().await?;
    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, account)?;

    if let AccountPresence::Fenced { epoch } = status.presence
        && read::is_on_hold(&view)?
        && record.as_ref().is_none_or(|record| record.epoch < epoch)
    {
        let newer_copy_reason = copies::newer_copy_reason(cx, cell, unchecked_account, true).await?;
        return Ok(newer_copy_reason.map_or(AccountVerdict::AheadOfDirectory, AccountVerdict::Blocked));
    }

    let Some(record) = record else { return Ok(AccountVerdict::NoAction) };
    let running_move = read::moves::running_move(&view, account)?.map(|running_move| running_move.state);
    let (current_cell, epoch) =
        running_move.as_ref().map_or((&record.cell, record.epoch), |running_move| running_move.current_owner());
    let inbound_move =
        running_move.as_ref().filter(|running_move| matches!(running_move.step, MoveStep::Switched { .. }));

    if current_cell != cell {
        return Ok(evaluate_account_in_other_cell(&view, cell, unchecked_account, status.presence, epoch)?);
    }

    match (status.presence, inbound_move) {
        (AccountPresence::Serving { .. }, _) => return Ok(AccountVerdict::Serve(epoch)),
        (AccountPresence::Fenced { epoch: cell_epoch }, _) if cell_epoch > epoch => {
            return Ok(AccountVerdict::NoAction);
        }
        (AccountPresence::Copy { .. } | AccountPresence::Absent { .. }, Some(inbound_move)) => {
            return evaluate_inbound_move(cx, unchecked_account, inbound_move, &status).await;
        }
        (AccountPresence::Copy { .. }, None) if read::is_on_hold(&view)? => return Ok(AccountVerdict::NoAction),
        (AccountPresence::Fenced { .. } | AccountPresence::Copy { .. } | AccountPresence::Absent { .. }, _) => {}
    }

    // Positions in the change feed can be compared only if the index has the account at its current epoch.
    let is_feed_comparable = status.presence == AccountPresence::Fenced { epoch: record.epoch };
    if let Some(reason) = copies::newer_copy_reason(cx, cell, unchecked_account, is_feed_comparable).await? {
        return Ok(AccountVerdict::Blocked(reason));
    }

    // An account at epoch 1 was created in this cell. If the index does not have it, all its data is newer than the
    // index, so no older data can be missing.
    let was_created_in_this_cell = epoch == Epoch(1);
    let is_complete = was_created_in_this_cell || matches!(status.presence, AccountPresence::Fenced { .. });
    Ok(if is_complete { AccountVerdict::Serve(epoch) } else { AccountVerdict::MayLackOlderData(epoch) })
}

/// Evaluates an account that another cell serves at `epoch`.
fn evaluate_account_in_other_cell(
    view: &dyn StateReader,
    cell: &CellId,
    unchecked_account: &UncheckedAccount,
    presence: AccountPresence,
    epoch: Epoch,
) -> Result<AccountVerdict, StoreError> {
    let account = unchecked_account.account;
    let copy = read::moves::account_copy(view, account, cell)?;
    // Do nothing if this cell was not serving the account, or lost it in a failover. In the latter case the account
    // stays fenced until the writes that never reached the standby are saved.
    if !unchecked_account.was_served_here
        || copy.as_ref().is_some_and(|copy| copy.standby_phase() == Some(StandbyPhase::Deposed))
    {
        return Ok(AccountVerdict::NoAction);
    }

    let is_on_hold = read::is_on_hold(view)?;
    Ok(match (read::moves::running_move(view, account)?, presence) {
        (Some(running_move), _)
            if running_move.state.from == *cell && running_move.purpose != MovePurpose::Failover =>
        {
            AccountVerdict::FinishOutboundMove(running_move.state)
        }
        (Some(running_move), AccountPresence::Copy { .. }) if running_move.state.to == *cell && !is_on_hold => {
            AccountVerdict::CancelReturnMove(running_move.state)
        }
        // The directory may have lost the record of a failover. Leave the account fenced: the directory's recovery will
        // record that this cell lost it.
        (_, AccountPresence::Fenced { .. }) if is_on_hold && copy.is_none() => AccountVerdict::NoAction,
        (Some(running_move), _) if [&running_move.state.from, &running_move.state.to].contains(&cell) => {
            AccountVerdict::NoAction
        }
        (_, AccountPresence::Fenced { epoch: cell_epoch } | AccountPresence::Copy { start_epoch: cell_epoch })
            if cell_epoch < epoch =>
        {
            AccountVerdict::MovedAway(cell_epoch)
        }
        _ => AccountVerdict::NoAction,
    })
}

/// Returns a client for the source cell of a move. Returns `None` if the move is a failover, or if the source cell was
/// written off.
async fn move_source_client(
    cx: &Context,
    account: AccountId,
    inbound_move: &Move,
) -> Result<Option<CellClient>, AccountCheckError> {
    let running_move = read::moves::running_move(&cx.directory.local_view(), account)?;
    let is_failover = running_move.is_some_and(|running_move| running_move.purpose == MovePurpose::Failover);
    Ok(cx.cell_admin.transfer_client(&inbound_move.from, account).await?.filter(|_| !is_failover))
}

/// Evaluates an account that the directory has already switched to this cell, but whose copy the surviving index does
/// not record as activated. While the source cell is still fenced, it has all of the account's data, so the copy is
/// complete if it has read the source's whole change feed.
async fn evaluate_inbound_move(
    cx: &Context,
    unchecked_account: &UncheckedAccount,
    inbound_move: &Move,
    target_status: &AccountStatus,
) -> Result<AccountVerdict, AccountCheckError> {
    let account = unchecked_account.account;
    let from = &inbound_move.from;
    let Some(source) = move_source_client(cx, account, inbound_move).await? else {
        let is_partial = unchecked_account.was_served_here
            || matches!(target_status.presence, AccountPresence::Absent { .. })
            || require_transfer_client(cx, &inbound_move.to, account)
                .await?
                .call(&Call::IsCopyIncompleteOrRestored)
                .await?;
        return Ok(if is_partial {
            AccountVerdict::IncompleteInboundMove(inbound_move.clone())
        } else {
            AccountVerdict::NoAction
        });
    };

    Ok(match source.status().await {
        Ok(status)
            if matches!(status.presence, AccountPresence::Fenced { .. })
                && target_status.next_feed_entry == Some(status.feed_end) =>
        {
            AccountVerdict::NoAction
        }
        Ok(_) => AccountVerdict::IncompleteInboundMove(inbound_move.clone()),
        Err(_) => AccountVerdict::Blocked(format!("it was moving here from cell {from}, which does not respond")),
    })
}

/// Finishes a move without activating its target. The source cell keeps its data as a copy, to which the account can
/// fail over.
pub async fn abort_inbound_move(
    cx: &Context,
    account: AccountId,
    inbound_move: &Move,
) -> Result<(), AccountCheckError> {
    if let Some(source) = move_source_client(cx, account, inbound_move).await? {
        source
            .change_presence(
                PresenceCommand::KeepAsCopy { epoch: inbound_move.epoch },
                PresenceCommandParams::default(),
            )
            .await?;
    }
    moves::plan::record_move_event(cx, account, inbound_move.epoch, MoveEvent::Finish { pause_ms: None }).await?;
    Ok(())
}

/// Finishes a move out of the cell. This is done here because the move controller does not run while the directory is
/// on hold.
pub async fn finish_outbound_move(
    cx: &Context,
    account: AccountId,
    outbound_move: &Move,
) -> Result<(), AccountCheckError> {
    let MoveStep::Switched { last_claim_id } = outbound_move.step else { return Ok(()) };
    if let Some(target) = cx.cell_admin.transfer_client(&outbound_move.to, account).await? {
        let activate_command = PresenceCommand::Activate {
            start_epoch: outbound_move.start_epoch,
            epoch: outbound_move.current_owner().1,
        };
        target
            .change_presence(
                activate_command,
                PresenceCommandParams { last_claim_id, ..PresenceCommandParams::default() },
            )
            .await?;
    }
    moves::plan::record_move_event(cx, account, outbound_move.epoch, MoveEvent::Finish { pause_ms: None }).await?;
    Ok(())
}

pub async fn cancel_return_move(
    cx: &Context,
    account: AccountId,
    running_move: &Move,
) -> Result<(), AccountCheckError> {
    let abort_reason =
        Some(format!("cell {} was recovered from an older index; start the move again", running_move.to));
    moves::plan::record_move_event(cx, account, running_move.epoch, MoveEvent::Abort { fatal_error: abort_reason })
        .await?;
    Ok(())
}

/// Turns the remaining data of an account that has left the cell into a stale copy, which is later deleted or rebuilt
/// like any other stale copy.
pub async fn keep_as_stale_copy(
    cx: &Context,
    cell: &CellId,
    account: AccountId,
    epoch: Epoch,
) -> Result<(), AccountCheckError> {
    let copy = read::moves::account_copy(&cx.directory.linearizable_view().await?, account, cell)?;
    if let Some(copy) = copy {
        let cell = cell.clone();
        let last_error = Some("its cell was recovered from an older index".into());
        if let Some(phase) = copy.standby_phase() {
            let expected = (copy.start_epoch, phase);
            let command = StandbyCommand::RecordStandbyState {
                account,
                cell,
                expected,
                to: StandbyPhase::Clearing,
                sync_point: None,
                last_error,
            };

            cx.directory.propose(command).await?;
        } else {
            let command = MoveCommand::RecordCopyState {
                account,
                cell,
                copy_epoch: copy.start_epoch,
                state: CopyState::Stale,
                last_error,
            };
            cx.directory.propose(command).await?;
        }
    }

    require_transfer_client(cx, cell, account)
        .await?
        .change_presence(PresenceCommand::KeepAsCopy { epoch }, PresenceCommandParams::default())
        .await?;
    Ok(())
}

/// Records that the account's most recent changes were lost in the recovery, and sends the cell the restrictions
/// (records of withdrawn access) that are missing from the surviving index.
pub async fn record_loss_and_sync_restrictions(
    cx: &Context,
    cell: &CellId,
    unchecked_account: &UncheckedAccount,
    recovery: &IndexRecovery,
) -> Result<(), AccountCheckError> {
    let account = unchecked_account.account;
    copies::import_last_backup(cx, cell, account).await?;

    // Record the loss as a position in this cell's change feed only if the index has recorded the account's move to
    // this cell. Otherwise changes that were made in earlier cells may be lost too. While the directory is on hold, it
    // may have an outdated epoch for the account, so the move cannot be confirmed.
    let epoch = read::account(&cx.directory.local_view(), account)?.map(|record| record.epoch);
    let index_has_current_epoch = match require_transfer_client(cx, cell, account).await?.status().await?.presence {
        AccountPresence::Serving { epoch: cell_epoch } | AccountPresence::Fenced { epoch: cell_epoch } => {
            Some(cell_epoch) >= epoch
        }
        AccountPresence::Absent { .. } | AccountPresence::Copy { .. } => false,
    };

    let cell_of_lost_changes =
        (index_has_current_epoch && !read::is_on_hold(&cx.directory.local_view())?).then(|| cell.clone());
    let loss = restrictions::LostChanges {
        since: recovery.last_change_at,
        cell: cell_of_lost_changes,
        feed_position: unchecked_account.feed_end,
    };
    restrictions::record_loss(&cx.directory, account, loss, recovery.at).await?;
    Ok(restrictions::synchronize(&cx.directory, &cx.cell_admin, account, cell).await?)
}

/// Returns the account to service with the directory's restrictions, and makes its access keys and bucket names
/// consistent with the directory.
pub async fn return_to_service(
    cx: &Context,
    cell: &CellId,
    unchecked_account: &UncheckedAccount,
    epoch: Epoch,
    recovery: &IndexRecovery,
) -> Result<(), AccountCheckError> {
    let account = unchecked_account.account;
    record_loss_and_sync_restrictions(cx, cell, unchecked_account, recovery).await?;
    let cell_client = require_transfer_client(cx, cell, account).await?;
    let stored_access_keys = match cell_client.status().await?.presence {
        AccountPresence::Absent { .. } => Vec::new(),
        AccountPresence::Serving { .. } | AccountPresence::Fenced { .. } | AccountPresence::Copy { .. } => {
            cell_client.call::<AccountInventory>(&Call::GetInventory).await?.account.keys
        }
    };

    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, account)?.filter(|record| record.cell == *cell);
    let record = record.ok_or_else(|| TransferFailure::Transient("the account has left the cell".into()))?;
    let mut document = account_sync::account_document(&view, &record, None)?;
    document.epoch = epoch;

    for key in stored_access_keys {
        if read::tombstones::is_key_deleted(&view, account, &key)? {
            document.deleted_keys.push(key);
        }
    }

    let last_claim = read::meta(&view)?.last_claim;
    drop(view);
    cx.cell_admin.call(cell, RESUME_RECOVERED_ACCOUNT.with_ids(&account), &document).await?;

    let inventory = cell_client.call(&Call::GetInventory).await?;
    buckets_and_keys::import_into_directory(cx, cell, &inventory).await?;
    Ok(buckets_and_keys::release_missing_names_and_keys(cx, &cell_client, inventory, (last_claim, recovery.at)).await?)
}

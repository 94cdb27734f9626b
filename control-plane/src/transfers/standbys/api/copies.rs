//! Fails over an account to the copy that a move left in its previous cell, or to a standby that no longer receives
//! changes.

use crate::{
    context::Context,
    directory::{command::Rejection, read, record::moves::CopyState, rules::cell},
    http::error::HttpError,
    transfers::{
        moves::{
            plan::{copy_feed_position, release::is_served_by_cell, residency},
            rules::transfer_rejection_reason,
        },
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::{AffectedCopy, FailoverRequest};
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    call::{self, Call},
};

pub(crate) fn failover_rejection(account: AccountId, reason: impl ToString) -> HttpError {
    Rejection::StandbyConflict { account, reason: reason.to_string() }.into()
}

/// Returns a reason if `cell` is standalone and the failover does not specify it.
pub(crate) fn unrequested_standalone_reason(
    cx: &Context,
    request: &FailoverRequest,
    cell: &CellId,
) -> Result<Option<String>, HttpError> {
    let is_standalone = cx.directory.local_cell(cell)?.is_some_and(|record| record.is_standalone());
    Ok((is_standalone && request.to.is_none())
        .then(|| format!("cell {cell} is standalone and keeps only one copy; to fail over to it, use --to {cell}")))
}

/// A complete copy whose cell is responding.
pub(crate) struct UsableCopy {
    pub cell_client: CellClient,
    /// The copy no longer receives the account's changes.
    pub is_stale: bool,
}

/// Chooses the copy for a failover. A stale copy is used only if the request specifies it and forces the failover.
/// `reason` is the error message to return if there is no usable copy.
pub(crate) async fn choose_failover_copy(
    cx: &Context,
    id: AccountId,
    request: &FailoverRequest,
    mut reason: String,
) -> Result<UsableCopy, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let mut candidates: Vec<_> = read::moves::account_copies(&view, id)?
        .into_iter()
        .map(|(cell, copy)| (copy.state != CopyState::Following, cell))
        .collect();

    // Also consider the target cell of a running move, whose copy has no record of its own in the directory. If the
    // move created that copy from scratch, use it only if the request specifies it.
    let running_move = read::moves::running_move(&view, id)?.map(|record| record.state);
    let running_move = running_move
        .filter(|running_move| running_move.kept_copy_epoch.is_some() || request.to.as_ref() == Some(&running_move.to));
    candidates.extend(running_move.iter().map(|running_move| (false, running_move.to.clone())));
    drop(view);
    candidates.retain(|(_, cell)| request.to.as_ref().is_none_or(|to| to == cell));
    candidates.sort();

    for (is_stale, cell) in candidates {
        if let Some(standalone_reason) = unrequested_standalone_reason(cx, request, &cell)? {
            reason = standalone_reason;
            continue;
        }

        let Some(cell_client) = cx.cell_admin.transfer_client(&cell, id).await? else { continue };
        let is_usable = match running_move
            .as_ref()
            .filter(|running_move| running_move.to == cell && running_move.kept_copy_epoch.is_none())
        {
            Some(running_move) => copy_feed_position(&cell_client, &[Some(running_move.start_epoch)])
                .await
                .map(|position| position.is_some()),
            None => is_copy_complete(&cell_client, is_stale).await,
        };

        match is_usable {
            Ok(true) if is_stale && !(request.force && request.to.is_some()) => {
                let reason = format!(
                    "the copy in cell {cell} no longer receives changes and may be out of date; to fail over to it and \
                     lose the later changes, use --to {cell} --force"
                );
                return Err(failover_rejection(id, reason));
            }
            Ok(true) => return Ok(UsableCopy { cell_client, is_stale }),
            Ok(false) => {}
            Err(error) => reason = format!("the cell that has the account's copy does not answer: {error}"),
        }
    }

    Err(failover_rejection(id, reason))
}

async fn is_copy_complete(cell_client: &CellClient, is_stale: bool) -> Result<bool, call::TransferFailure> {
    let status = cell_client.status().await?;
    // A fenced account also counts as a complete stale copy. A cell that lost the account in a failover keeps all its
    // data, fenced, until its unsent writes have been copied to another cell.
    if is_stale && matches!(status.presence, AccountPresence::Fenced { .. }) {
        return Ok(true);
    }
    if !matches!(status.presence, AccountPresence::Copy { .. }) || status.next_feed_entry.is_none() {
        return Ok(false);
    }
    Ok(!is_stale || !cell_client.call::<bool>(&Call::IsCopyIncompleteOrRestored).await?)
}

/// Switches an account to a copy. Either the caller has found that `current_cell` is down, or the failover is forced.
pub(crate) async fn fail_over(
    cx: &Context,
    current_cell: &CellId,
    UsableCopy { cell_client, is_stale }: UsableCopy,
) -> Result<(), HttpError> {
    let account = cell_client.account;
    let to = cell_client.cell.clone();
    residency::check_region(cx, account, &to).map_err(|error| failover_rejection(account, error))?;
    if is_stale && is_served_by_cell(cx, current_cell, account).await {
        let reason = format!(
            "cell {current_cell} still serves the account, and the copy in cell {to} is out of date; to move without \
             losing data, run `bulkhead account move {account} --to {to}`"
        );
        return Err(failover_rejection(account, reason));
    }

    // Register a change feed consumer in the copy's cell. That cell then maintains the account's digests (checksums for
    // comparing copies), and retains the changes that a failback needs.
    let add_consumer_call = Call::AddPermanentFeedConsumer { feed_consumer: call::feed_consumer_name(current_cell) };
    cell_client.call::<()>(&add_consumer_call).await.map_err(|error| failover_rejection(account, error))?;
    cx.propose_and_wake(StandbyCommand::FailOverToCopy { account, to, is_stale }).await?;
    Ok(())
}

/// Returns the copies that could take over from `lost_cell`: those in cells that are in service, whose accounts are in
/// `lost_cell` or were written off with it.
pub fn copies_that_could_take_over(
    view: &dyn StateReader,
    lost_cell: &CellId,
) -> Result<Vec<AffectedCopy>, StoreError> {
    let mut copies = Vec::new();
    for ((account_id, cell), copy) in read::moves::all_copies(view)? {
        let current_cell = match read::account(view, account_id)? {
            // An account that is being deleted cannot fail over.
            Some(record) if transfer_rejection_reason(&record).is_some() => continue,
            Some(record) => Some(record.cell),
            None => read::written_off_account(view, account_id)?.map(|record| record.cell),
        };

        if current_cell.as_ref() == Some(lost_cell)
            && read::cell(view, &cell)?.is_some_and(|record| cell::is_routed(&record.state))
        {
            copies.push(AffectedCopy { account_id, cell, receives_changes: copy.state == CopyState::Following });
        }
    }

    Ok(copies)
}

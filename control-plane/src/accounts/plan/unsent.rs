//! Reads an account's unsent writes: writes that a cell acknowledged but had not copied to the standby before a
//! failover. They count as *saved* once they have been copied to the account's current cell.

use crate::{
    accounts::plan::lost_changes::copy_may_be_ahead_of_account,
    context::Context,
    directory::{
        command::Rejection,
        read,
        record::{disaster_recovery::UnsentWritesState, moves::StandbyPhase},
    },
    http::error::HttpError,
};
use bulkhead_model::{AccountId, CellId, api::control_plane::SavedUnsentVersion, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{CellClient, call, unsent_writes};

/// Rejects the deletion of an account that may have unsent writes. The account's cell would reject it too, but only
/// after the deletion had started.
pub async fn check_no_unsent_writes(cx: &Context, account: AccountId) -> Result<(), HttpError> {
    if let Some(cell) = cell_holding_lost_writes(cx, account).await? {
        return Err(HttpError::conflict(format!(
            "cell {cell} may have unsent writes of account {account}; see `bulkhead health`, or add --purge to delete \
             them with the account"
        )));
    }

    if let Some(cell) = written_off_cell_with_unsaved_writes(&cx.directory.linearizable_view().await?, account)? {
        return Err(HttpError::conflict(format!(
            "the written-off cell {cell} may have writes of account {account}, which would be saved if it returned; \
             add --purge to give them up"
        )));
    }

    let has_failed_over = !read::moves::failovers(&cx.directory.linearizable_view().await?, account)?.is_empty();
    // Ignore an error from the cell here. The saved versions are still protected, because the cell rejects the deletion
    // later if it has any.
    if has_failed_over
        && list_saved_versions_page(cx, account, String::new()).await.is_ok_and(|(versions, _)| !versions.is_empty())
    {
        return Err(HttpError::conflict(format!(
            "account {account} has unsent writes from a failover; list them with `bulkhead account unsent {account}`, \
             or add --purge to delete them with the account"
        )));
    }

    Ok(())
}

/// Returns a written-off (permanently lost) cell that may have changes of the account, and whose writes have been
/// neither saved nor discarded.
fn written_off_cell_with_unsaved_writes(
    view: &dyn StateReader,
    account: AccountId,
) -> Result<Option<CellId>, StoreError> {
    let mut candidate_cells = Vec::from_iter(read::written_off_account(view, account)?.map(|record| record.cell));
    for restriction in read::restrictions(view, Some(account))?.imposed() {
        if let Restriction::LostChanges { cell, .. } = restriction {
            candidate_cells.extend(cell.clone());
        }
    }

    let mut cells_with_unsaved_writes = read::written_off_cells(view)?;
    cells_with_unsaved_writes.retain(|(cell, record)| {
        candidate_cells.contains(cell)
            && !matches!(record.unsent_writes_state, UnsentWritesState::Saved | UnsentWritesState::Discarded)
    });
    Ok(cells_with_unsaved_writes.pop().map(|(cell, _)| cell))
}

/// Returns a cell that was deposed in a failover of the account, or whose copy may have writes that the account has
/// lost.
pub async fn cell_holding_lost_writes(cx: &Context, account: AccountId) -> Result<Option<CellId>, HttpError> {
    let copies = read::moves::account_copies(&cx.directory.linearizable_view().await?, account)?;
    let has_losses = has_unsaved_losses(&cx.directory.linearizable_view().await?, account)?;
    for (cell, copy) in copies {
        if copy.standby_phase() == Some(StandbyPhase::Deposed)
            || has_losses && copy_may_be_ahead_of_account(cx, account, &cell).await?
        {
            return Ok(Some(cell));
        }
    }
    Ok(None)
}

pub fn has_unsaved_losses(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(read::restrictions(view, Some(account))?
        .imposed()
        .any(|restriction| matches!(restriction, Restriction::LostChanges { .. })))
}

pub async fn list_saved_versions_page(
    cx: &Context,
    account: AccountId,
    after: String,
) -> Result<(Vec<SavedUnsentVersion>, bool), HttpError> {
    client_for_current_cell(cx, account)
        .await?
        .call(&unsent_writes::UnsentWriteCall::List { after }.into())
        .await
        .map_err(transfer_failure_to_http)
}

pub async fn client_for_current_cell(cx: &Context, account: AccountId) -> Result<CellClient, HttpError> {
    let record =
        read::account(&cx.directory.linearizable_view().await?, account)?.ok_or(Rejection::NoSuchAccount(account))?;
    client_for_cell(cx, &record.cell, account).await
}

pub async fn client_for_cell(cx: &Context, cell: &CellId, account: AccountId) -> Result<CellClient, HttpError> {
    cx.cell_admin
        .transfer_client(cell, account)
        .await?
        .ok_or_else(|| HttpError::unavailable(format!("cell {cell} is out of service")))
}

pub fn transfer_failure_to_http(failure: call::TransferFailure) -> HttpError {
    match failure {
        call::TransferFailure::Transient(reason) => HttpError::unavailable(reason),
        call::TransferFailure::Permanent(reason) => HttpError::conflict(reason),
    }
}

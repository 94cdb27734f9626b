//! Reads an account's unsent writes: writes that a cell acknowledged but had not copied to the standby before a
//! failover.

use crate::{
    accounts::plan::lost_changes::copy_may_be_ahead,
    context::Context,
    directory::{
        command::Rejection,
        read,
        record::{deleted_or_lost::WriteRecoveryState, moves::StandbyPhase},
    },
    http::error::HttpError,
};
use bulkhead_model::{AccountId, CellId, api::control_plane::KeptUnsentVersion, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{CellClient, call, unsent_writes};

/// Rejects the deletion of an account that may have unsent writes. The account's cell would reject it too, but only
/// after the deletion had started.
pub async fn check_no_unsent_writes(cx: &Context, account: AccountId) -> Result<(), HttpError> {
    if let Some(cell) = cell_with_lost_writes(cx, account).await? {
        return Err(HttpError::conflict(format!(
            "cell {cell} may have unsent writes of account {account}; see `bulkhead health`, or add --purge to delete \
             them with the account"
        )));
    }

    if let Some(cell) = unsaved_written_off_cell(&cx.directory.linearizable_view().await?, account)? {
        return Err(HttpError::conflict(format!(
            "the written-off cell {cell} may have writes of account {account}, which would be saved if it returned; \
             add --purge to give them up"
        )));
    }

    let has_failed_over = !read::moves::failovers(&cx.directory.linearizable_view().await?, account)?.is_empty();
    // Ignore an error from the cell here. The versions are still protected, because the cell rejects the deletion later
    // if it has any.
    if has_failed_over && list_page(cx, account, String::new()).await.is_ok_and(|(versions, _)| !versions.is_empty()) {
        return Err(HttpError::conflict(format!(
            "account {account} has unsent writes from a failover; list them with `bulkhead account unsent {account}`, \
             or add --purge to delete them with the account"
        )));
    }

    Ok(())
}

/// Returns a written-off (permanently lost) cell that may have changes of the account, and whose writes have been
/// neither saved nor discarded.
fn unsaved_written_off_cell(view: &dyn StateReader, account: AccountId) -> Result<Option<CellId>, StoreError> {
    let mut cells = Vec::from_iter(read::written_off_account(view, account)?.map(|record| record.cell));
    for restriction in read::restrictions(view, Some(account))?.imposed() {
        if let Restriction::LostChanges { cell, .. } = restriction {
            cells.extend(cell.clone());
        }
    }

    let mut unsaved_cells = read::written_off_cells(view)?;
    unsaved_cells.retain(|(cell, record)| {
        cells.contains(cell)
            && !matches!(record.write_recovery, WriteRecoveryState::Saved | WriteRecoveryState::Discarded)
    });
    Ok(unsaved_cells.pop().map(|(cell, _)| cell))
}

/// Returns a cell that lost the account in a failover, or whose copy may have writes that the account has lost.
pub async fn cell_with_lost_writes(cx: &Context, account: AccountId) -> Result<Option<CellId>, HttpError> {
    let copies = read::moves::account_copies(&cx.directory.linearizable_view().await?, account)?;
    let has_losses = has_unsaved_losses(&cx.directory.linearizable_view().await?, account)?;
    for (cell, copy) in copies {
        if copy.standby_phase() == Some(StandbyPhase::Deposed)
            || has_losses && copy_may_be_ahead(cx, account, &cell).await?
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

pub async fn list_page(
    cx: &Context,
    account: AccountId,
    after: String,
) -> Result<(Vec<KeptUnsentVersion>, bool), HttpError> {
    client_for_current_cell(cx, account)
        .await?
        .call(&unsent_writes::UnsentWriteCall::List { after }.into())
        .await
        .map_err(to_api_failure)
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

pub fn to_api_failure(failure: call::TransferFailure) -> HttpError {
    match failure {
        call::TransferFailure::Transient(reason) => HttpError::unavailable(reason),
        call::TransferFailure::Permanent(reason) => HttpError::conflict(reason),
    }
}

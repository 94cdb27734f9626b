//! Reads an account's unsent writes after a failover.

use crate::{
    accounts::plan::lost_changes::may_be_ahead,
    context::Context,
    directory::{
        command::Refusal,
        read,
        record::{gone::Rescue, moves::Phase},
    },
    http::error::Failure,
};
use bulkhead_model::{AccountId, CellId, api::control_plane::KeptVersion, restrictions::Subject};
use bulkhead_moves::{Link, call, rescue};
use bulkhead_replica::{Reader, StoreError};

/// Refuses to delete an account that has no buckets, but may have unsent writes. Its cell would refuse only after the directory has begun.
pub async fn check_none_kept(cx: &Context, account: AccountId) -> Result<(), Failure> {
    if let Some(cell) = cell_with_lost_writes(cx, account).await? {
        return Err(Failure::conflict(format!(
            "cell {cell} may have unsent writes of account {account}; see `bulkhead health`, or add --purge to \
             delete them with the account"
        )));
    }

    if let Some(cell) = unsaved_written_off_cell(&cx.directory.view().await?, account)? {
        return Err(Failure::conflict(format!(
            "the written-off cell {cell} may have writes of account {account}, which would be saved if it returned; \
             add --purge to give them up"
        )));
    }

    let has_failed_over = !read::moves::failovers(&cx.directory.view().await?, account)?.is_empty();
    // If the cell does not answer now, its own refusal protects the versions.
    if has_failed_over && page(cx, account, String::new()).await.is_ok_and(|(kept, _)| !kept.is_empty()) {
        return Err(Failure::conflict(format!(
            "account {account} has unsent writes from a failover; list them with `bulkhead account unsent \
             {account}`, or add --purge to delete them with the account"
        )));
    }
    Ok(())
}

/// A cell that has lost changes of the account, and whose writes have been neither saved nor given up.
fn unsaved_written_off_cell(view: &dyn Reader, account: AccountId) -> Result<Option<CellId>, StoreError> {
    let mut cells = Vec::from_iter(read::written_off(view, account)?.map(|record| record.cell));
    for subject in read::restrictions(view, Some(account))?.imposed() {
        if let Subject::LostChanges { cell, .. } = subject {
            cells.extend(cell.clone());
        }
    }

    let mut unsaved = read::written_off_cells(view)?;
    unsaved.retain(|(cell, record)| cells.contains(cell) && !matches!(record.rescue, Rescue::Saved | Rescue::Ended));
    Ok(unsaved.pop().map(|(cell, _)| cell))
}

/// A deposed cell, or one whose copy may have writes that the account has lost.
pub async fn cell_with_lost_writes(cx: &Context, account: AccountId) -> Result<Option<CellId>, Failure> {
    let copies = read::moves::copies(&cx.directory.view().await?, account)?;
    let has_losses = has_unsaved_losses(&cx.directory.view().await?, account)?;
    for (cell, copy) in copies {
        if copy.phase() == Some(Phase::Deposed) || has_losses && may_be_ahead(cx, account, &cell).await? {
            return Ok(Some(cell));
        }
    }
    Ok(None)
}

pub fn has_unsaved_losses(view: &dyn Reader, account: AccountId) -> Result<bool, StoreError> {
    Ok(read::restrictions(view, Some(account))?.imposed().any(|subject| matches!(subject, Subject::LostChanges { .. })))
}

pub async fn page(cx: &Context, account: AccountId, after: String) -> Result<(Vec<KeptVersion>, bool), Failure> {
    home(cx, account).await?.call(&rescue::Call::List { after }.into()).await.map_err(failed)
}

pub async fn home(cx: &Context, account: AccountId) -> Result<Link, Failure> {
    let known = read::account(&cx.directory.view().await?, account)?.ok_or(Refusal::NoSuchAccount(account))?;
    link(cx, &known.cell, account).await
}

pub async fn link(cx: &Context, cell: &CellId, account: AccountId) -> Result<Link, Failure> {
    cx.cells.link(cell, account).await?.ok_or_else(|| Failure::unavailable(format!("cell {cell} is out of service")))
}

pub fn failed(failure: call::Failure) -> Failure {
    match failure {
        call::Failure::Transient(why) => Failure::unavailable(why),
        call::Failure::Permanent(why) => Failure::conflict(why),
    }
}

//! Chooses the cell of a new standby. A cell that shares a host with the account's cell is no protection.

use super::region_of;
use crate::{
    context::Context,
    directory::{command::Rejection, read, rules::cell},
    http::error::HttpError,
    transfers::moves::plan::{MovePlan, plan_move_in_regions},
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

/// Returns the other cells that run on a host of `cell`.
pub(super) fn cells_sharing_hosts(cx: &Context, cell: &CellId) -> Result<BTreeSet<CellId>, StoreError> {
    let cells = cx.provisioner.host_provisioner().map(|hosts| hosts.cells_sharing_hosts_with(cell)).transpose()?;
    Ok(cells.unwrap_or_default())
}

pub(super) fn shared_host_rejection(account: AccountId, cell: &CellId, serving_cell: &CellId) -> HttpError {
    let reason = format!(
        "cell {cell} shares a host with cell {serving_cell}, which serves the account, so both could be lost together; \
         use a cell on other hosts"
    );
    Rejection::StandbyConflict { account, reason }.into()
}

/// Plans the copy to `requested_cell`, or else to a cell in `region` that is not one of `shared_cells`.
pub(super) async fn plan_copy(
    cx: &Context,
    account: AccountId,
    requested_cell: Option<CellId>,
    region: &str,
    shared_cells: &BTreeSet<CellId>,
) -> Result<MovePlan, HttpError> {
    let is_in_region = |other: &str| other == region;
    let preferred = plan_move_in_regions(cx, account, requested_cell, &is_in_region).await?;
    if !shared_cells.contains(&preferred.target_cell) {
        return Ok(preferred);
    }

    let mut last_error = shared_host_rejection(account, &preferred.target_cell, &preferred.source_cell);
    for cell in separate_cells(cx, region, shared_cells)? {
        match plan_move_in_regions(cx, account, Some(cell), &is_in_region).await {
            Ok(plan) => return Ok(plan),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns the ordinary cells in `region` that serve accounts and are not among `shared_cells`.
fn separate_cells(cx: &Context, region: &str, shared_cells: &BTreeSet<CellId>) -> Result<Vec<CellId>, StoreError> {
    let view = cx.directory.local_view();
    let mut cells = Vec::new();
    for (id, record) in read::cells(&view)? {
        let is_temporary = read::placement::cell_purpose(&view, &id)?.is_some_and(|purpose| purpose.is_temporary());
        let is_candidate = cell::is_routed(&record.state) && !is_temporary && !shared_cells.contains(&id);
        if is_candidate && !record.is_standalone() && region_of(cx, &view, &id)? == region {
            cells.push(id);
        }
    }
    Ok(cells)
}

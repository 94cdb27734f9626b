//! Detects that the directory was rolled back, even if it still has every account and bucket that the reachable cells
//! serve. Performs no I/O.
//!
//! The fleet keeps running during the check, so a difference counts only if it exists both before and after the cells
//! are queried.

use super::ownership::OwnershipReport;
use crate::directory::{
    read,
    rules::account::{is_in_stable_state, is_routed},
};
use bulkhead_model::{AccountId, CellId, api::cell::CopyKind};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// Whether a cell has a copy of an account or an account epoch that the directory does not know of, or no longer has an
/// account that the directory expects there.
pub fn is_directory_behind_cells(
    view_before_cell_queries: &dyn StateReader,
    view_after_cell_queries: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<bool, StoreError> {
    Ok(!find_unexplained_mismatches(view_before_cell_queries, reports)?
        .is_disjoint(&find_unexplained_mismatches(view_after_cell_queries, reports)?))
}

fn find_unexplained_mismatches(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<BTreeSet<(AccountId, CellId)>, StoreError> {
    let mut mismatches = Vec::new();
    for (cell, report) in reports {
        for (id, epoch) in report.accounts.iter().flatten() {
            if read::account(view, *id)?
                .is_some_and(|record| !is_in_stable_state(record.state) && record.epoch < *epoch)
            {
                mismatches.push((*id, cell.clone(), *epoch));
            }
        }

        for copy in &report.copies {
            let id = copy.account.account_id;
            let copy_start_epoch = copy.account.epoch;
            let is_recorded = read::moves::account_copy(view, id, cell)?
                .is_some_and(|record| record.start_epoch >= copy_start_epoch)
                || copy.kind == CopyKind::Restore && read::backups::has_restore_copy(view, id, cell)?;
            mismatches.extend((!is_recorded).then(|| (id, cell.clone(), copy_start_epoch)));
        }
    }

    if reports.values().any(|report| report.accounts.is_some()) {
        read::for_each_account(view, |id, account| {
            let listed_accounts = reports.get(&account.cell).and_then(|report| report.accounts.as_ref());
            if is_routed(account.state)
                && listed_accounts.is_some_and(|listed_accounts| !listed_accounts.contains_key(&id))
            {
                mismatches.push((id, account.cell, account.epoch));
            }
        })?;
    }

    let mut unexplained_mismatches = BTreeSet::new();
    for (id, cell, epoch) in mismatches {
        let running_move = read::moves::running_move(view, id)?.map(|record| record.state);
        let is_moving = running_move.is_some_and(|state| {
            let is_gone_from_source =
                state.from == cell && state.current_owner().0 == &cell && !reports[&cell].has_account(id);
            (state.from == cell || state.to == cell) && epoch <= state.current_owner().1 && !is_gone_from_source
        });
        unexplained_mismatches.extend((!is_moving).then_some((id, cell)));
    }

    Ok(unexplained_mismatches)
}

impl OwnershipReport {
    /// Whether the cell serves or has fenced an account that the directory expects there.
    fn has_account(&self, account: AccountId) -> bool {
        self.accounts.as_ref().is_none_or(|listed_accounts| listed_accounts.contains_key(&account))
    }
}

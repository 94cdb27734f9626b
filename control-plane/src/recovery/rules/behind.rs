//! Detects that the directory was rolled back, even if it still has every account and bucket that the reachable cells serve. Pure.
//!
//! The fleet keeps running during the check, so a difference counts only if it exists both before and after the cells are queried.

use super::residence::Report;
use crate::directory::{read, rules::account::is_settled};
use bulkhead_model::{AccountId, CellId, api::cell::CopyKind};
use bulkhead_replica::{Reader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// Whether a cell has a copy or an epoch that the directory does not know of, or no longer has an account that the directory expects there.
pub fn is_behind(
    before: &dyn Reader,
    after: &dyn Reader,
    reports: &BTreeMap<CellId, Report>,
) -> Result<bool, StoreError> {
    Ok(!differences(before, reports)?.is_disjoint(&differences(after, reports)?))
}

fn differences(
    view: &dyn Reader,
    reports: &BTreeMap<CellId, Report>,
) -> Result<BTreeSet<(AccountId, CellId)>, StoreError> {
    let mut found = Vec::new();
    for (cell, report) in reports {
        for (id, epoch) in report.accounts.iter().flatten() {
            if read::account(view, *id)?.is_some_and(|known| !is_settled(known.state) && known.epoch < *epoch) {
                found.push((*id, cell.clone(), *epoch));
            }
        }
        for copy in report.copies.iter().flatten() {
            let id = copy.account.account;
            let began = copy.account.epoch;
            let is_recorded = read::moves::copy(view, id, cell)?.is_some_and(|record| record.began >= began)
                || copy.kind == CopyKind::Restore && read::backups::has_copy(view, id, cell)?;
            found.extend((!is_recorded).then(|| (id, cell.clone(), began)));
        }
    }
    if reports.values().any(|report| report.accounts.is_some()) {
        read::each_account(view, |id, account| {
            let listed = reports.get(&account.cell).and_then(|report| report.accounts.as_ref());
            if is_settled(account.state) && listed.is_some_and(|listed| !listed.contains_key(&id)) {
                found.push((id, account.cell, account.epoch));
            }
        })?;
    }
    let mut unexplained = BTreeSet::new();
    for (id, cell, epoch) in found {
        let running = read::moves::running(view, id)?.map(|record| record.state);
        let is_moving = running.is_some_and(|state| {
            let has_left = state.from == cell && state.home().0 == &cell && !reports[&cell].holds(id);
            (state.from == cell || state.to == cell) && epoch <= state.home().1 && !has_left
        });
        unexplained.extend((!is_moving).then_some((id, cell)));
    }
    Ok(unexplained)
}

impl Report {
    /// Whether the cell serves or has fenced an account that the directory expects there.
    fn holds(&self, account: AccountId) -> bool {
        self.accounts.as_ref().is_none_or(|listed| listed.contains_key(&account))
    }
}

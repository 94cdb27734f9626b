//! Tracks whether this node can rely on the directory, which may be older than the cells' state if it was restored from
//! older data.
//!
//! Each time this process starts, the directory is compared with the cells. A directory that has been recovered is also
//! put on hold, which blocks deletions, until every cell has responded or been written off.

use crate::{
    directory::{Directory, DirectoryError, read, record::fleet::RecoveryState},
    limits::{DIRECTORY_TIMEOUT, OPERATOR_SUPPLIED_NODES_MAX, POLL_INTERVAL},
};
use bulkhead_hosting::bootstrap::CellNodeAddress;
use bulkhead_model::{CellId, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::Notify;

/// The result of comparing the directory with the cells since this process started. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DirectoryVerification {
    state: Arc<Mutex<State>>,
    /// Notified after each attempt to compare the directory with the cells.
    attempt_finished: Arc<Notify>,
    comparison_requested: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    is_compared: bool,
    /// Descriptions of the cells and hosts that the comparison is waiting for.
    waiting_for: Vec<String>,
    /// The cells that have not responded to the directory's recovery yet, and that already have an entry in
    /// `waiting_for`.
    cells_with_explanation: BTreeSet<CellId>,
    conflicts: Vec<String>,
    /// Cell nodes whose addresses an operator has supplied, so that the recovery can query them.
    operator_supplied_nodes: Vec<CellNodeAddress>,
    /// The cells whose tombstones the current recovery has read.
    tombstones_read_from: BTreeSet<CellId>,
    /// The cells that have not been compared yet, because they did not respond.
    unreachable_cells: BTreeSet<CellId>,
    /// Whether the recovery has imported restrictions and bucket names from the place where account backups are stored.
    /// Only the leader tracks this.
    has_imported_from_backups: bool,
}

impl DirectoryVerification {
    /// Like [`DirectoryVerification::routing_blocker`], but first waits for the comparison that follows the start of
    /// this process. The comparison takes milliseconds if the cells respond.
    pub async fn routing_blocker_after_comparison(
        &self,
        directory: &Directory,
        clock: &Clock,
    ) -> Result<Option<String>, DirectoryError> {
        self.wait_until(clock, || Ok(self.has_finished_comparison() || is_recovering(directory)?)).await?;
        self.routing_blocker(directory)
    }

    /// Waits up to [`DIRECTORY_TIMEOUT`] for a condition that the comparison or the recovery brings about. Returns
    /// whether it is met.
    pub async fn wait_until(
        &self,
        clock: &Clock,
        is_met: impl Fn() -> Result<bool, DirectoryError>,
    ) -> Result<bool, DirectoryError> {
        let deadline = clock.now() + DIRECTORY_TIMEOUT;
        loop {
            let attempt_finished = self.attempt_finished.notified();
            if is_met()? {
                return Ok(true);
            }
            if clock.now() >= deadline {
                return Ok(false);
            }

            // Also poll, because another node may change the directory.
            tokio::select! {
                biased;
                () = attempt_finished => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Wakes the callers of [`DirectoryVerification::wait_until`].
    pub fn notify_attempt_finished(&self) {
        self.attempt_finished.notify_waiters();
    }

    /// Asks for an unfinished comparison to be retried now.
    pub fn request_comparison(&self) {
        self.comparison_requested.notify_waiters();
    }

    /// Returns the signal that [`DirectoryVerification::request_comparison`] notifies.
    pub fn comparison_request_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.comparison_requested)
    }

    /// Returns the reason that nothing may be published to routers now, or `None` if routers may rely on the directory.
    /// The directory may still be on hold: see [`DirectoryVerification::hold_reason`].
    pub fn routing_blocker(&self, directory: &Directory) -> Result<Option<String>, DirectoryError> {
        let is_recovering = is_recovering(directory)?;
        let state = self.state.lock();
        if state.is_compared && !is_recovering {
            return Ok(None);
        }

        let waiting_for = match state.waiting_for.as_slice() {
            [] => "try again in a few seconds".to_owned(),
            waiting_for => waiting_for.join("; "),
        };

        let activity = if is_recovering { "recovered" } else { "compared with the cells" };
        Ok(Some(format!("the directory is being {activity}, so this request cannot be served yet: {waiting_for}")))
    }

    /// Returns the reason that nothing may be deleted, reassigned or resumed now, or `None` if the directory is not on
    /// hold. A recovered directory is on hold until every cell has responded or been written off.
    pub fn hold_reason(&self, directory: &Directory) -> Result<Option<String>, DirectoryError> {
        if !read::is_on_hold(&directory.local_view())? {
            return Ok(None);
        }
        let waiting_for = self.wait_reasons().join("; ");
        Ok(Some(format!(
            "the directory is being recovered; nothing can be created, moved or deleted until the recovery finishes. \
             {waiting_for}"
        )))
    }

    /// Returns descriptions of the cells and hosts that the comparison is waiting for.
    pub fn wait_reasons(&self) -> Vec<String> {
        self.state.lock().waiting_for.clone()
    }

    /// Like [`DirectoryVerification::wait_reasons`], but adds a generic entry for each of `pending_cells` (the cells
    /// that have not responded to the recovery) that has none. All control plane nodes know the pending cells, but a
    /// node knows a specific reason only for the cells that it queried itself.
    pub fn wait_reasons_with_pending_cells<'a>(&self, pending_cells: impl Iterator<Item = &'a CellId>) -> Vec<String> {
        let state = self.state.lock();
        let generic_entries = pending_cells.filter(|cell| !state.cells_with_explanation.contains(*cell)).map(|cell| {
            format!(
                "cell {cell} has not been recovered yet: check its nodes. If the cell is lost, run `bulkhead cell \
                 write-off {cell}`"
            )
        });
        state.waiting_for.iter().cloned().chain(generic_entries).collect()
    }

    /// Returns the conflicts that an operator must resolve: changes that were made with revoked API tokens, and bucket
    /// names that two accounts claim.
    pub fn conflicts(&self, view: &dyn StateReader) -> Result<Vec<String>, StoreError> {
        let mut conflicts = Vec::new();
        for restriction in read::restrictions(view, None)?.imposed() {
            if let Restriction::MisusedToken(name) = restriction {
                conflicts.push(format!(
                    "token {name} made changes after its revocation. The accounts that it changed are suspended, and \
                     the access keys and regions that it added are withdrawn. Review its changes with `bulkhead \
                     audit`, and correct the backup target and the settings. Then resume the accounts, and run \
                     `bulkhead control-plane recovery --finish`"
                ));
            }
        }

        conflicts.extend(self.state.lock().conflicts.clone());
        Ok(conflicts)
    }

    /// Returns whether a comparison has finished.
    pub fn has_finished_comparison(&self) -> bool {
        self.state.lock().is_compared
    }

    pub fn set_waiting_for(&self, waiting_for: Vec<String>) {
        let mut state = self.state.lock();
        state.waiting_for = waiting_for;
        state.cells_with_explanation.clear();
    }

    /// Records a comparison that is complete except for `pending_cells`, each given with the reason for the wait, and
    /// the hosts that `other_wait_reasons` describes.
    pub fn record_partial_comparison(
        &self,
        pending_cells: BTreeMap<CellId, String>,
        other_wait_reasons: Vec<String>,
        conflicts: Vec<String>,
    ) {
        let mut state = self.state.lock();
        state.is_compared = true;
        state.cells_with_explanation = pending_cells.keys().cloned().collect();
        state.waiting_for = pending_cells.into_values().chain(other_wait_reasons).collect();
        state.conflicts = conflicts;
    }

    pub fn add_conflict(&self, conflict: String) {
        let mut state = self.state.lock();
        if state.conflicts.len() < crate::limits::RECOVERY_CONFLICTS_MAX && !state.conflicts.contains(&conflict) {
            state.conflicts.push(conflict);
        }
    }

    pub fn operator_supplied_nodes(&self) -> Vec<CellNodeAddress> {
        self.state.lock().operator_supplied_nodes.clone()
    }

    /// Adds a node for the recovery to query. Returns false if there are too many.
    pub fn add_operator_supplied_node(&self, node: CellNodeAddress) -> bool {
        let mut state = self.state.lock();
        state.operator_supplied_nodes.retain(|existing| existing.admin != node.admin);
        let has_capacity = state.operator_supplied_nodes.len() < OPERATOR_SUPPLIED_NODES_MAX;
        state.operator_supplied_nodes.extend(has_capacity.then_some(node));
        has_capacity
    }

    pub fn has_read_tombstones_of(&self, cell: &CellId) -> bool {
        self.state.lock().tombstones_read_from.contains(cell)
    }

    pub fn record_tombstones_read(&self, cell: &CellId) {
        self.state.lock().tombstones_read_from.insert(cell.clone());
    }

    /// Whether `cell` has not been compared with the directory yet, because it did not respond.
    pub fn is_awaiting_comparison(&self, cell: &CellId) -> bool {
        self.state.lock().unreachable_cells.contains(cell)
    }

    pub fn set_unreachable_cells(&self, cells: BTreeSet<CellId>) {
        self.state.lock().unreachable_cells = cells;
    }

    pub fn has_imported_from_backups(&self) -> bool {
        self.state.lock().has_imported_from_backups
    }

    pub fn set_has_imported_from_backups(&self, has_imported: bool) {
        self.state.lock().has_imported_from_backups = has_imported;
    }

    /// Finishes the first comparison of this process.
    pub fn finish_comparison(&self, conflicts: Vec<String>) {
        let mut state = self.state.lock();
        state.is_compared = true;
        state.waiting_for.clear();
        state.cells_with_explanation.clear();
        state.operator_supplied_nodes.clear();
        state.tombstones_read_from.clear();
        state.has_imported_from_backups = false;
        state.conflicts = conflicts;
    }
}

fn is_recovering(directory: &Directory) -> Result<bool, DirectoryError> {
    Ok(read::fleet(&directory.local_view())?.is_some_and(|fleet| fleet.recovery != RecoveryState::NotRecovering))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pending_cell_is_mentioned_once() {
        let cells: [CellId; 2] = ["c10", "c1"].map(|name| name.parse().expect("a valid name"));
        let verification = DirectoryVerification::default();
        verification.record_partial_comparison(
            [(cells[0].clone(), "no answer".to_owned())].into(),
            Vec::new(),
            Vec::new(),
        );

        let wait_reasons = verification.wait_reasons_with_pending_cells(cells.iter());
        assert!(matches!(&wait_reasons[..], [_, added] if added.starts_with("cell c1 ")), "{wait_reasons:?}");

        verification.set_waiting_for(vec!["the comparison failed".into()]);
        assert_eq!(verification.wait_reasons_with_pending_cells(cells.iter()).len(), 3);
    }
}

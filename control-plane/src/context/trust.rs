//! Tracks whether this node can rely on the directory, which may be behind the cells if older data was restored.

use crate::{
    directory::{Directory, DirectoryError, read, record::fleet::Recovery},
    limits::{DIRECTORY_DEADLINE, NAMED_NODES_MAX, POLL_PAUSE},
};
use bulkhead_hosting::bootstrap::CellAt;
use bulkhead_model::{CellId, restrictions::Subject};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The result of the comparison with the cells since this process began. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Trust {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    compared: bool,
    /// What the comparison waits for, and what it could not settle.
    waits: Vec<String>,
    /// The unheard cells that have an entry in `waits`.
    explained: BTreeSet<CellId>,
    conflicts: Vec<String>,
    /// Nodes whose addresses an operator has given to this process.
    named: Vec<CellAt>,
    /// The cells whose tombstones the present recovery has read.
    read: BTreeSet<CellId>,
    /// The cells that have not been compared yet, because they did not answer.
    silent: BTreeSet<CellId>,
    /// Whether the recovery has imported restrictions and bucket names from the backup target. Only the leader knows.
    has_read_backups: bool,
}

impl Trust {
    /// As [`Trust::doubt`], after waiting for the comparison that follows each start. It takes milliseconds if the cells answer.
    pub async fn settled_doubt(&self, directory: &Directory, clock: &Clock) -> Result<Option<String>, DirectoryError> {
        let deadline = clock.now() + DIRECTORY_DEADLINE;
        while !self.is_compared() && !is_recovering(directory)? && clock.now() < deadline {
            tokio::time::sleep(POLL_PAUSE).await;
        }
        self.doubt(directory)
    }

    /// Why nothing may be published now; `None` when routers may rely on the directory. It may still be on hold: see [`Trust::why_on_hold`].
    pub fn doubt(&self, directory: &Directory) -> Result<Option<String>, DirectoryError> {
        let is_recovering = is_recovering(directory)?;
        let state = self.state.lock();
        if state.compared && !is_recovering {
            return Ok(None);
        }
        let waits = match state.waits.as_slice() {
            [] => "try again in a few seconds".to_owned(),
            waits => waits.join("; "),
        };
        let why = if is_recovering { "recovered" } else { "compared with the cells" };
        Ok(Some(format!("the directory is being {why}, so this request cannot be served yet: {waits}")))
    }

    /// Why nothing may be deleted, given away or resumed now; `None` when the directory is not on hold.
    pub fn why_on_hold(&self, directory: &Directory) -> Result<Option<String>, DirectoryError> {
        if !read::is_on_hold(&directory.local_view())? {
            return Ok(None);
        }
        let waits = self.waits().join("; ");
        Ok(Some(format!(
            "the directory is being recovered; nothing can be created, moved or deleted until the recovery finishes. {waits}"
        )))
    }

    /// What the comparison waits for.
    pub fn waits(&self) -> Vec<String> {
        self.state.lock().waits.clone()
    }

    /// Like [`Trust::waits`], with an entry for each of the `unheard` cells. The hold is replicated, but each node has
    /// only the reasons that it found itself.
    pub fn waits_including<'a>(&self, unheard: impl Iterator<Item = &'a CellId>) -> Vec<String> {
        let state = self.state.lock();
        let added = unheard.filter(|cell| !state.explained.contains(*cell)).map(|cell| {
            format!(
                "cell {cell} has not been recovered yet: check its nodes. If the cell is lost, run \
                 `bulkhead cell write-off {cell}`"
            )
        });
        state.waits.iter().cloned().chain(added).collect()
    }

    /// The conflicts that an operator must resolve: changes by revoked tokens, and names that two accounts claim.
    pub fn conflicts(&self, view: &dyn Reader) -> Result<Vec<String>, StoreError> {
        let mut conflicts = Vec::new();
        for subject in read::restrictions(view, None)?.imposed() {
            if let Subject::MisusedToken(name) = subject {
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

    /// Whether a comparison has ended.
    pub fn is_compared(&self) -> bool {
        self.state.lock().compared
    }

    pub fn wait(&self, waits: Vec<String>) {
        let mut state = self.state.lock();
        state.waits = waits;
        state.explained.clear();
    }

    /// Records a comparison that is complete except for the `unheard` cells and the hosts in `other_waits`.
    pub fn hold(&self, unheard: BTreeMap<CellId, String>, other_waits: Vec<String>, conflicts: Vec<String>) {
        let mut state = self.state.lock();
        state.compared = true;
        state.explained = unheard.keys().cloned().collect();
        state.waits = unheard.into_values().chain(other_waits).collect();
        state.conflicts = conflicts;
    }

    pub fn add_conflict(&self, conflict: String) {
        let mut state = self.state.lock();
        if state.conflicts.len() < crate::limits::CONFLICTS_MAX && !state.conflicts.contains(&conflict) {
            state.conflicts.push(conflict);
        }
    }

    pub fn named(&self) -> Vec<CellAt> {
        self.state.lock().named.clone()
    }

    /// Adds a node for the recovery to ask. Returns false if there are too many.
    pub fn name(&self, node: CellAt) -> bool {
        let mut state = self.state.lock();
        state.named.retain(|known| known.admin != node.admin);
        let has_room = state.named.len() < NAMED_NODES_MAX;
        state.named.extend(has_room.then_some(node));
        has_room
    }

    pub fn has_tombstones_of(&self, cell: &CellId) -> bool {
        self.state.lock().read.contains(cell)
    }

    pub fn note_tombstones_of(&self, cell: &CellId) {
        self.state.lock().read.insert(cell.clone());
    }

    pub fn is_silent(&self, cell: &CellId) -> bool {
        self.state.lock().silent.contains(cell)
    }

    pub fn set_silent(&self, cells: BTreeSet<CellId>) {
        self.state.lock().silent = cells;
    }

    pub fn has_read_backups(&self) -> bool {
        self.state.lock().has_read_backups
    }

    pub fn set_has_read_backups(&self, has_read: bool) {
        self.state.lock().has_read_backups = has_read;
    }

    /// Ends the first comparison of this process.
    pub fn end(&self, conflicts: Vec<String>) {
        let mut state = self.state.lock();
        state.compared = true;
        state.waits.clear();
        state.explained.clear();
        state.named.clear();
        state.read.clear();
        state.has_read_backups = false;
        state.conflicts = conflicts;
    }
}

fn is_recovering(directory: &Directory) -> Result<bool, DirectoryError> {
    Ok(read::fleet(&directory.local_view())?.is_some_and(|fleet| fleet.recovery != Recovery::Done))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unheard_cell_is_mentioned_once() {
        let cells: [CellId; 2] = ["c10", "c1"].map(|name| name.parse().expect("a label"));
        let trust = Trust::default();
        trust.hold([(cells[0].clone(), "no answer".to_owned())].into(), Vec::new(), Vec::new());

        let waits = trust.waits_including(cells.iter());
        assert!(matches!(&waits[..], [_, added] if added.starts_with("cell c1 ")), "{waits:?}");

        trust.wait(vec!["the comparison failed".into()]);
        assert_eq!(trust.waits_including(cells.iter()).len(), 3);
    }
}

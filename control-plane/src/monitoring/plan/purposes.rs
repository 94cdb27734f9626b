//! Finds the temporary cells and the cells that are being replaced, of which some problems are expected.

use crate::{
    directory::{
        read,
        record::{Cell, placement::CellPurpose},
        rules::cell,
    },
    monitoring::rules::DetectedProblem,
};
use bulkhead_api::{CellState, health::ProblemKind};
use bulkhead_model::CellId;
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct CellPurposes {
    pub temporary: BTreeSet<CellId>,
    /// The successor of each cell that is being replaced. A successor that has failed is not listed.
    pub successors: BTreeMap<CellId, (CellId, Cell)>,
}

impl CellPurposes {
    pub fn read(view: &dyn StateReader, cells: &[(CellId, Cell)]) -> Result<Self, StoreError> {
        let mut purposes = Self::default();
        for (id, record) in cells {
            match read::placement::cell_purpose(view, id)? {
                Some(CellPurpose::SuccessorOf(old)) => {
                    let exists = read::cell(view, &old)?.is_some_and(|old| old.state != CellState::Retired);
                    if exists && cell::is_routed_or_being_stamped(&record.state) {
                        purposes.successors.insert(old, (id.clone(), record.clone()));
                    }
                }
                Some(CellPurpose::Trial | CellPurpose::Drill) => {
                    purposes.temporary.insert(id.clone());
                }
                None => {}
            }
        }

        Ok(purposes)
    }

    /// Returns whether a problem of cell `id` is normal for a cell of its purpose.
    pub fn is_expected(&self, id: &CellId, problem: &DetectedProblem) -> bool {
        let is_temporary = self.temporary.contains(id);
        match problem.kind {
            ProblemKind::CellClosed => is_temporary,
            // A successor cannot open its endpoint until its predecessor has released the ports.
            ProblemKind::EndpointFailing => is_temporary || self.successors.values().any(|(new, _)| new == id),
            _ => false,
        }
    }
}

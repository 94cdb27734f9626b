//! Reads the allocations of nodes and the purposes of cells.

use super::{cell, cells, get};
use crate::directory::{
    keys,
    record::{
        Cell,
        placement::{CellPurpose, StoredAllocation, StoredCellPurpose},
    },
};
use bulkhead_api::CellState;
use bulkhead_hosting::{allocation::NodeAllocation, protocol::NodeRef};
use bulkhead_model::{CellId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeMap;

/// Returns `None` for a node that was placed before directory format 13, or without an allocation.
pub fn allocation(view: &dyn StateReader, node: &NodeRef) -> Result<Option<NodeAllocation>, StoreError> {
    Ok(get::<StoredAllocation>(view, keys::META, &keys::allocation(&node.name()))?.map(|stored| stored.0))
}

/// Returns `None` for an ordinary cell.
pub fn cell_purpose(view: &dyn StateReader, id: &CellId) -> Result<Option<CellPurpose>, StoreError> {
    let Some(stored) = get::<StoredCellPurpose>(view, keys::META, &keys::cell_purpose(id))? else { return Ok(None) };
    Ok(cell(view, id)?.filter(|record| record.created == stored.cell_created).map(|_| stored.purpose))
}

/// Returns whether the cell exists only for a rollout or a drill.
pub fn is_temporary_cell(view: &dyn StateReader, id: &CellId) -> Result<bool, StoreError> {
    Ok(cell_purpose(view, id)?.is_some_and(|purpose| purpose.is_temporary()))
}

/// Returns the temporary cell of a drill, until it has been removed. There is at most one.
pub fn drill_cell(view: &dyn StateReader) -> Result<Option<(CellId, Cell)>, StoreError> {
    for (id, record) in cells(view)? {
        if record.state != CellState::Retired && cell_purpose(view, &id)? == Some(CellPurpose::Drill) {
            return Ok(Some((id, record)));
        }
    }
    Ok(None)
}

/// Maps each cell that is being replaced to its successor, if the successor is open to accounts.
pub fn open_successors(
    view: &dyn StateReader,
    cell_records: &[(CellId, Cell)],
    now: Timestamp,
) -> Result<BTreeMap<CellId, CellId>, StoreError> {
    let mut successors = BTreeMap::new();
    for (id, _) in cell_records.iter().filter(|(_, record)| record.closed_reason(now).is_none()) {
        if let Some(CellPurpose::SuccessorOf(predecessor)) = cell_purpose(view, id)? {
            successors.insert(predecessor, id.clone());
        }
    }
    Ok(successors)
}

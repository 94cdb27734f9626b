//! Reads the allocations of nodes and the purposes of cells.

use super::{cell, get};
use crate::directory::{
    keys,
    record::placement::{CellPurpose, StoredAllocation, StoredCellPurpose},
};
use bulkhead_hosting::{allocation::NodeAllocation, protocol::NodeRef};
use bulkhead_model::CellId;
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns `None` for a node that was placed before directory format 13, or on a host with an older agent.
pub fn allocation(view: &dyn StateReader, node: &NodeRef) -> Result<Option<NodeAllocation>, StoreError> {
    Ok(get::<StoredAllocation>(view, keys::META, &keys::allocation(&node.name()))?.map(|stored| stored.0))
}

/// Returns `None` for an ordinary cell.
pub fn cell_purpose(view: &dyn StateReader, id: &CellId) -> Result<Option<CellPurpose>, StoreError> {
    let Some(stored) = get::<StoredCellPurpose>(view, keys::META, &keys::cell_purpose(id))? else { return Ok(None) };
    Ok(cell(view, id)?.filter(|record| record.created == stored.cell_created).map(|_| stored.purpose))
}

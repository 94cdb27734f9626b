//! Reads the service level objectives of cells and the results of their probes.

use super::record::ProbeHistory;
use crate::directory::{
    keys,
    read::{self, get},
    record::Cell,
    rules::cell::is_routed,
};
use bulkhead_model::{Blueprint, CellId, certification::Slo};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the objectives in the cell's blueprint, or the defaults if the directory does not have the blueprint.
pub fn objectives(view: &dyn StateReader, cell: &Cell) -> Result<Slo, StoreError> {
    let blueprint = read::blueprint(view, &cell.blueprint_hash)?.and_then(|record| Blueprint::parse(&record.text).ok());
    Ok(blueprint.map(|blueprint| blueprint.slo).unwrap_or_default())
}

/// Returns whether a cell is probed and has objectives. A temporary cell serves no tenants, so it has none.
pub fn has_objectives(view: &dyn StateReader, id: &CellId, cell: &Cell) -> Result<bool, StoreError> {
    Ok(is_routed(&cell.state) && read::placement::cell_purpose(view, id)?.is_none_or(|purpose| !purpose.is_temporary()))
}

/// Returns the cells for which [`has_objectives`] holds.
pub fn cells_with_objectives(view: &dyn StateReader) -> Result<Vec<(CellId, Cell)>, StoreError> {
    let mut cells = Vec::new();
    for (id, cell) in read::cells(view)? {
        if has_objectives(view, &id, &cell)? {
            cells.push((id, cell));
        }
    }
    Ok(cells)
}

/// The results of a cell's probes.
pub fn probe_history(view: &dyn StateReader, cell: &CellId) -> Result<ProbeHistory, StoreError> {
    Ok(get(view, keys::META, &keys::probe_results(cell))?.unwrap_or_default())
}

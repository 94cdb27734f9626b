//! Reads the service level objectives of cells and the results of their probes.

use super::record::ProbeHistory;
use crate::directory::{
    keys,
    read::{self, get},
    record::Cell,
};
use bulkhead_model::{Blueprint, CellId, certification::Slo};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the objectives in the cell's blueprint, or the defaults if the directory does not have the blueprint.
pub fn objectives(view: &dyn StateReader, cell: &Cell) -> Result<Slo, StoreError> {
    let blueprint = read::blueprint(view, &cell.blueprint_hash)?.and_then(|record| Blueprint::parse(&record.text).ok());
    Ok(blueprint.map(|blueprint| blueprint.slo).unwrap_or_default())
}

/// The results of a cell's probes.
pub fn probe_history(view: &dyn StateReader, cell: &CellId) -> Result<ProbeHistory, StoreError> {
    Ok(get(view, keys::META, &keys::probe_results(cell))?.unwrap_or_default())
}

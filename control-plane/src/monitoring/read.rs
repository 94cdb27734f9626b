//! Reads the objectives of cells and the results of their probes.

use super::record::Probed;
use crate::directory::{
    keys,
    read::{self, get},
    record::Cell,
};
use bulkhead_model::{Blueprint, CellId, certification::Slo};
use bulkhead_replica::{Reader, StoreError};

/// The objectives in the cell's blueprint; the defaults if the directory does not have it.
pub fn objectives(view: &dyn Reader, cell: &Cell) -> Result<Slo, StoreError> {
    let blueprint = read::blueprint(view, &cell.blueprint_hash)?.and_then(|kept| Blueprint::parse(&kept.text).ok());
    Ok(blueprint.map(|blueprint| blueprint.slo).unwrap_or_default())
}

/// The results of a cell's probes.
pub fn probed(view: &dyn Reader, cell: &CellId) -> Result<Probed, StoreError> {
    Ok(get(view, keys::META, &keys::probed(cell))?.unwrap_or_default())
}

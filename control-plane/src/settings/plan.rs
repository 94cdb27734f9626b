//! Determines the health of cells, which decides the next step of a setting's rollout.

use crate::{
    context::{cell_monitor::CellMonitor, observation::CellHealth},
    directory::{record::Cell, rules::cell},
};
use bulkhead_model::CellId;

/// Returns the health of a cell as last observed, or `Removed` if the cell has no record or should not be running.
pub fn cell_health(record: Option<&Cell>, id: &CellId, cell_monitor: &CellMonitor) -> CellHealth {
    match record {
        Some(record) if cell::should_run(&record.state) => cell_monitor.health(id),
        Some(_) | None => CellHealth::Removed,
    }
}

//! Collects the inputs that decide the next step of a setting's rollout.

use crate::{
    context::{observation::CellHealth, watch::CellMonitor},
    directory::{record::Cell, rules::cell},
};
use bulkhead_model::CellId;

/// The latest observation of a cell.
pub fn cell_health(record: Option<&Cell>, id: &CellId, watch: &CellMonitor) -> CellHealth {
    match record {
        Some(record) if cell::should_run(&record.state) => watch.health(id),
        Some(_) | None => CellHealth::Gone,
    }
}

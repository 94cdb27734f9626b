//! Collects the facts for the next step of a setting's rollout.

use crate::{
    context::{observation::CellHealth, watch::Watch},
    directory::{record::Cell, rules::cell},
};
use bulkhead_model::CellId;

/// The latest observation of a cell.
pub fn look(record: Option<&Cell>, id: &CellId, watch: &Watch) -> CellHealth {
    match record {
        Some(record) if cell::runs(&record.state) => watch.look_at(id),
        Some(_) | None => CellHealth::Gone,
    }
}

//! Reads the records used only by the `cells` module.

use crate::directory::{keys, read::get};
use bulkhead_model::CellId;
use bulkhead_replica::{Reader, StoreError};

/// The last node of a cell that was declared lost.
pub fn lost_node(view: &dyn Reader, cell: &CellId) -> Result<Option<super::record::LostNode>, StoreError> {
    get(view, keys::META, &keys::lost_node(cell))
}

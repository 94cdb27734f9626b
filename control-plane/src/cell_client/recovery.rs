//! Calls used only to recover a lost directory.

use super::{CellError, Cells};
use bulkhead_model::{
    CellId,
    api::cell::{HeldConfiguration, HeldCopy},
    tombstone::Tombstone,
};
use http::Method;

impl Cells {
    /// The copies and fenced accounts that the cell holds, in the order of their ids.
    ///
    /// # Errors
    /// When the cell does not answer. The same holds for all calls below.
    pub async fn held_copies(&self, cell: &CellId) -> Result<Vec<HeldCopy>, CellError> {
        self.pages(cell, "copies", |held: &HeldCopy| held.account.account.to_string()).await
    }

    pub async fn held_tombstones(&self, cell: &CellId) -> Result<Vec<Tombstone>, CellError> {
        self.pages(cell, "tombstones", Tombstone::path).await
    }

    pub async fn held_configuration(&self, cell: &CellId) -> Result<HeldConfiguration, CellError> {
        self.on_any_node(cell, Method::GET, "/admin/v1/holdings/configuration", None::<&()>).await
    }

    /// Stores the notes from which a lost directory is rebuilt.
    pub async fn put_notes(&self, cell: &CellId, notes: &str) -> Result<(), CellError> {
        self.on_any_node(cell, Method::PUT, "/admin/v1/fleet/notes", Some(notes)).await
    }
}

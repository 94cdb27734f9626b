//! The identity of the fleet, since version 7.

use bulkhead_model::{CellId, FleetId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The fleet that the directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    pub id: FleetId,
    /// When the directory got the identity.
    pub since: Timestamp,
    pub recovery: Recovery,
}

/// ```text
///  Importing ─► Comparing ─► Done
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// The directory is whole.
    Done,
    /// The rows of a copy are being read into it.
    Importing {
        /// Hex SHA-256 of the copy. After a crash only the same copy may be read on.
        copy: String,
    },
    /// The directory was made from a copy or from the cells, and is compared with what the cells hold.
    Comparing,
}

/// Exists while a recovery waits for cells, also after `control-plane recovery --finish`. Since version 12.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The cells that have neither answered nor been written off.
    pub unheard: BTreeSet<CellId>,
}

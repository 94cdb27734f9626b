//! The progress of saving the writes of a node that a recovery has expelled.

use crate::directory::format::V13;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpelledNode {
    /// Distinguishes the cell from a later one of the same name.
    pub cell_created: Timestamp,
    pub writes: ExpelledWrites,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpelledWrites {
    /// No search of the node has finished.
    Pending,
    Failed {
        /// The accounts that are left. `None` stands for all accounts.
        accounts: Option<Vec<AccountId>>,
        why: String,
    },
    /// The accounts' cells have confirmed all of the node's writes.
    Saved,
}

records! { V13; ExpelledNode => "expelled node"; }

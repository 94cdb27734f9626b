//! The progress of saving the writes of an expelled node. A node is expelled when its cell is recovered without it, and
//! may hold writes that the recovered cell lacks.

use crate::directory::format::V13;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpelledNode {
    /// Distinguishes the cell from a later one of the same name.
    pub cell_created: Timestamp,
    pub unsent_writes_state: ExpelledWriteRecovery,
    /// The number of times that a recovery or failover has lost changes of some account since the node was expelled.
    /// The result of a search of the node for unsaved writes is ignored if this number changed during the search.
    pub loss_count: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpelledWriteRecovery {
    /// No search of the node for unsaved writes has finished yet.
    Pending,
    Incomplete {
        /// The accounts whose writes remain to be saved. `None` means all accounts.
        accounts: Option<Vec<AccountId>>,
        reason: String,
    },
    /// The cells that now serve the accounts have confirmed that they have all of the node's writes.
    Saved,
}

records! { V13; ExpelledNode => "expelled node"; }

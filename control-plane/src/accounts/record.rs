//! Records used only by the `accounts` module. The account record itself is in [`crate::directory::record`].

use crate::directory::format::V7;
use bulkhead_model::{Timestamp, api::control_plane::AccountState};
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// The information that is needed to undelete an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftDeletion {
    /// The time until which the account's data is kept.
    #[serde(rename = "until")]
    pub undelete_deadline: Timestamp,
    /// The state to which the account returns when it is undeleted.
    #[serde(rename = "was")]
    pub previous_state: AccountState,
}

records! { V7; SoftDeletion => "deletion"; }

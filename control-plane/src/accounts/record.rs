//! Records used only by the `accounts` module. The account record itself is in [`crate::directory::record`].

use crate::directory::format::V7;
use bulkhead_model::{Timestamp, api::control_plane::AccountState};
use bulkhead_replica::records;
use serde::{Deserialize, Serialize};

/// What a deleted account needs to be undeleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The account's data is kept until then.
    pub until: Timestamp,
    /// The state to which the account is undeleted.
    pub was: AccountState,
}

records! { V7; Deletion => "deletion"; }

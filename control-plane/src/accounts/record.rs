//! The records that only this subject has. Accounts themselves are in [`crate::directory::record`].

use bulkhead_model::{Timestamp, api::control_plane::AccountState};
use serde::{Deserialize, Serialize};

/// What a deleted account needs to be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The account's data is kept until then.
    pub until: Timestamp,
    /// The state to which the account is restored.
    pub was: AccountState,
}

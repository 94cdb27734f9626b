//! The record that reserves the id of a custom access key for an account.

use crate::directory::format::V13;
use bulkhead_model::AccountId;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// Stored under the key's routing id. The key itself may not exist yet, or not any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyClaim {
    pub account: AccountId,
    /// A random number that changes whenever the id is claimed, so that an earlier decision to release the claim has no
    /// effect.
    pub nonce: u64,
}

records! { V13; KeyClaim => "claim of a key id"; }

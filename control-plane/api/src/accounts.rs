//! Accounts, and their users, access keys and buckets.

use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, Timestamp,
    api::control_plane::{AccountState, Dimension, Quota, Reservation},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateAccount {
    /// 1 to 64 characters; shown as the owner's display name.
    pub name: String,
    /// Unique in the fleet, up to 254 characters, with one `@`.
    pub email: String,
    /// Limits that are not set take the cell's defaults.
    #[serde(default)]
    pub limits: AccountLimits,
    /// Bytes and objects that are not set take the cell's defaults, which are not reserved.
    #[serde(default)]
    pub quota: Quota,
    /// Capacity that the cell keeps for the account. Bytes and objects that are not set here are reserved as far as `quota` sets them.
    #[serde(default, skip_serializing_if = "Reservation::is_default")]
    pub reserve: Reservation,
    /// Bytes or objects listed here have no quota, not even the cell's default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlimited: Vec<Dimension>,
    /// The regions where its data may be. Empty means the fleet's own; in a fleet without cells there, the only one that has cells.
    #[serde(default)]
    pub regions: Vec<String>,
    /// Anti-affinity group: accounts of one group are never placed in the same cell.
    #[serde(default)]
    pub apart: Option<String>,
}

/// A new account with its first key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedAccount {
    pub account_id: AccountId,
    pub canonical_id: String,
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub access_key_id: AccessKeyId,
    pub secret_access_key: String,
    /// The quota in force: what was set, and the cell's defaults for the rest.
    #[serde(default)]
    pub quota: Quota,
    /// The URLs of the account's cell endpoint, the preferred one first. Absent if none is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    pub account_id: AccountId,
    pub canonical_id: String,
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub epoch: Epoch,
    pub state: AccountState,
    pub created_at: Timestamp,
    /// The limits that were set; the rest are the cell's defaults.
    #[serde(default)]
    pub limits: AccountLimits,
    /// The cell has applied the limits.
    #[serde(default)]
    pub limits_in_force: bool,
    #[serde(default)]
    pub quota: Quota,
    /// What its cell keeps for it.
    #[serde(default)]
    pub reserved: Reservation,
    #[serde(default)]
    pub regions: Vec<String>,
    #[serde(default)]
    pub apart: Option<String>,
    #[serde(default)]
    pub buckets: u64,
    /// A deleted account can be undeleted until then, and afterwards for as long as its purge has not begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_until: Option<Timestamp>,
    /// The URLs of the account's cell endpoint, the preferred one first. Absent in lists, and if none is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUser {
    /// 1 to 64 of A-Z, a-z, 0-9 and `+=,.@_-`. No two users of an account have the same name, in any case.
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUserKey {
    /// How long the key can be used. Without it the key does not expire.
    pub valid_seconds: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedKey {
    pub account_id: AccountId,
    pub access_key_id: AccessKeyId,
    pub secret_access_key: String,
    /// When the key replaces another: why the old key may still be enabled. `None` if it is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_disabled: Option<String>,
}

/// Whose an access key is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyOwner {
    pub access_key_id: AccessKeyId,
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    /// The user whose key it is; `null` for a key of the account itself.
    pub user: Option<String>,
    /// Requests signed with it are refused.
    pub disabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    pub access_key_id: AccessKeyId,
    pub account_id: AccountId,
    pub created_at: Timestamp,
    /// Requests signed with it are refused.
    #[serde(default)]
    pub disabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
    /// The cell has confirmed that the bucket exists.
    pub committed: bool,
}

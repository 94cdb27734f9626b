//! Accounts, and their users, access keys and buckets.

use crate::limits::{ACCOUNT_NAME_CHARS_MAX, EMAIL_BYTES_MAX};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, Timestamp,
    api::{
        control_plane::{AccountState, Quota, Reservation, ResourceKind},
        custom_keys::SetKey,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateAccount {
    /// 1 to 64 characters; shown as the owner's display name.
    pub name: String,
    /// Unique in the fleet, up to 254 characters, with one `@`.
    pub email: String,
    /// Limits that are not set take the cell's defaults.
    #[serde(default)]
    pub limits: AccountLimits,
    /// If the byte or object quota is not set, the cell's default applies. No capacity is reserved for a default quota.
    #[serde(default)]
    pub quota: Quota,
    /// The capacity that the cell reserves for the account. If bytes or objects are not set here, the value from
    /// `quota` is reserved, if there is one.
    #[serde(default, skip_serializing_if = "Reservation::is_default")]
    pub reserve: Reservation,
    /// Bytes or objects listed here have no quota, not even the cell's default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlimited: Vec<ResourceKind>,
    /// The regions in which the account's data may be stored. If empty, the fleet's home region is used. If the fleet
    /// has no cells there, the only region that has cells is used.
    #[serde(default)]
    pub regions: Vec<String>,
    /// Anti-affinity group: accounts of one group are never placed in the same cell.
    #[serde(rename = "apart")]
    pub anti_affinity_group: Option<String>,
    /// A custom root key, which the account gets instead of a generated one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<SetKey>,
}

/// A new account with its first access key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedAccount {
    pub account_id: AccountId,
    pub canonical_id: String,
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub access_key_id: AccessKeyId,
    /// Empty if the request has chosen the secret.
    pub secret_access_key: String,
    /// The effective quota: the values that were set, and the cell's defaults for the others.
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
    /// Whether the cell has applied the limits.
    #[serde(default)]
    #[serde(rename = "limits_in_force")]
    pub limits_applied: bool,
    #[serde(default)]
    pub quota: Quota,
    /// The capacity that the cell reserves for the account.
    #[serde(default)]
    pub reserved: Reservation,
    #[serde(default)]
    pub regions: Vec<String>,
    #[serde(rename = "apart")]
    pub anti_affinity_group: Option<String>,
    #[serde(default)]
    #[serde(rename = "buckets")]
    pub bucket_count: u64,
    /// A deleted account can be undeleted until this time, and afterwards as long as its purge has not started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restorable_until")]
    pub undelete_deadline: Option<Timestamp>,
    /// The URLs of the account's cell endpoint, the preferred one first. Absent in lists, and if none is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUser {
    /// 1 to 64 characters from A-Z, a-z, 0-9 and `+=,.@_-`. Names are unique within an account, ignoring case.
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUserKey {
    /// How long the key is valid. If omitted, the key does not expire.
    pub valid_seconds: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedKey {
    pub account_id: AccountId,
    pub access_key_id: AccessKeyId,
    pub secret_access_key: String,
    /// If this key replaces another key, the reason that the old key may still be enabled. Absent if the old key was
    /// disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "not_disabled")]
    pub old_key_error: Option<String>,
}

/// The owner of an access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyOwner {
    pub access_key_id: AccessKeyId,
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    /// The user who owns the key, or `null` for a key of the account itself.
    pub user: Option<String>,
    /// Whether requests signed with this key are rejected.
    pub disabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Key")]
pub struct AccessKeyInfo {
    pub access_key_id: AccessKeyId,
    pub account_id: AccountId,
    pub created_at: Timestamp,
    /// Whether requests signed with this key are rejected.
    pub disabled: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Whether a policy of its own restricts the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_policy: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
    /// Whether the cell has confirmed that the bucket exists.
    pub committed: bool,
}

/// An invalid name or email address. The message states the accepted form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAccount {
    #[error(
        "a name must have 1 to {ACCOUNT_NAME_CHARS_MAX} characters, with no control characters and no leading or \
         trailing spaces"
    )]
    Name,
    #[error(
        "an email address must have the form name@domain, with exactly one '@', no spaces, and at most \
         {EMAIL_BYTES_MAX} bytes"
    )]
    Email,
}

/// Checks a display name.
///
/// # Errors
/// Returns [`InvalidAccount::Name`] if the name is invalid.
pub fn check_name(name: &str) -> Result<(), InvalidAccount> {
    let has_valid_length = (1..=ACCOUNT_NAME_CHARS_MAX).contains(&name.chars().count());
    let has_valid_chars = name == name.trim() && !name.chars().any(char::is_control);
    if has_valid_length && has_valid_chars { Ok(()) } else { Err(InvalidAccount::Name) }
}

/// Checks an email address, but only for problems that would break the directory. Only a delivered message can prove
/// that an address exists.
///
/// # Errors
/// Returns [`InvalidAccount::Email`] if the address is invalid.
pub fn check_email(email: &str) -> Result<(), InvalidAccount> {
    let has_valid_chars = !email.chars().any(|c| c.is_whitespace() || c.is_control());
    match email.split_once('@') {
        Some((local_part, domain)) if !local_part.is_empty() && !domain.is_empty() && !domain.contains('@') => {
            if has_valid_chars && email.len() <= EMAIL_BYTES_MAX {
                Ok(())
            } else {
                Err(InvalidAccount::Email)
            }
        }
        Some(_) | None => Err(InvalidAccount::Email),
    }
}

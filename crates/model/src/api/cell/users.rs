//! The IAM users of an account and their access keys, which are stored in the account's cell.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccessKeyId, RequestId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A user of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct User {
    pub name: String,
    pub arn: String,
    pub created_at: Timestamp,
    /// The names of its groups.
    pub groups: Vec<String>,
    /// Its access keys, without secrets.
    pub keys: Vec<UserKey>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserKey {
    pub access_key_id: AccessKeyId,
    pub created_at: Timestamp,
    /// Whether requests signed with the key are rejected.
    pub disabled: bool,
    /// When the key expires. Later requests signed with it are rejected.
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
    /// When the key last signed a request, to the hour.
    #[serde(default)]
    pub last_used_at: Option<Timestamp>,
    /// Whether a policy of its own restricts the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_policy: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Changes the users of an account. Retries with the same request id are executed only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeUsers {
    pub request: RequestId,
    pub change: UserChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserChange {
    CreateUser {
        user: String,
    },
    DeleteUser {
        user: String,
    },
    CreateKey {
        user: String,
        /// How long the key is valid. If omitted, the key does not expire.
        #[serde(default)]
        valid_seconds: Option<u32>,
    },
    DeleteKey {
        user: String,
        key: String,
    },
}

/// The result of a change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserChangeResult {
    User(User),
    Key(CreatedUserKey),
    Deleted,
}

/// A new access key of a user. This is the only time that its secret is shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedUserKey {
    pub user: String,
    pub access_key_id: AccessKeyId,
    pub secret_access_key: String,
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
}

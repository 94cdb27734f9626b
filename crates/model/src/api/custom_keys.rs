//! Custom keys: access keys of a user or of the root user that can have a chosen id and secret, an expiry time and a
//! restricting policy.
//!
//! The account's cell stores such a key under a generated id that is never reused, its *stored id*. Changing the
//! secret, the policy or the expiry time deletes that record and creates another, so restrictions and sessions need no
//! special case for an id that is used again. The directory records only which account has *claimed* each id.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccessKeyId, AccountId, RequestId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, ops::RangeInclusive};

/// The allowed length of a chosen secret, in bytes.
const SECRET_BYTES: RangeInclusive<usize> = 8..=1_024;

/// A secret access key. Its `Debug` output does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct SecretAccessKey(pub String);

impl fmt::Debug for SecretAccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// The desired state of a custom key. Setting the state that the key already has changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetKey {
    /// The user who owns the key. If omitted, it belongs to the account's root user.
    pub user: Option<String>,
    /// If omitted, an id is generated.
    pub access_key_id: Option<AccessKeyId>,
    /// 8 to 1,024 bytes. If omitted, an existing key keeps its secret, and a new key gets a generated one.
    pub secret_access_key: Option<SecretAccessKey>,
    /// Whether an existing key gets a generated secret if `secret_access_key` is omitted.
    pub generate_secret: bool,
    /// If omitted, the key does not expire.
    pub expires_at: Option<Timestamp>,
    /// An IAM policy. The key can do only what both this policy and its owner's permissions allow.
    pub policy: Option<String>,
    pub name: Option<String>,
    pub description: Option<String>,
    /// Whether an existing key of the same owner may be changed. A disabled key stays disabled.
    pub replace: bool,
    /// Whether only to report what the request would do.
    pub dry_run: bool,
    /// Whether a declaration, such as a fleet file or an import, makes the request. It cannot set a secret that
    /// somebody has revoked or replaced by hand, and the secret that it replaces can be declared again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_declared: bool,
}

impl SetKey {
    /// Checks everything that does not depend on the account.
    ///
    /// # Errors
    /// Returns a message that describes the first problem, and does not contain the secret.
    pub fn validate(&self) -> Result<(), String> {
        if self.secret_access_key.as_ref().is_some_and(|secret| !SECRET_BYTES.contains(&secret.0.len())) {
            let (min, max) = SECRET_BYTES.into_inner();
            return Err(format!("the secret access key must be {min} to {max} bytes long"));
        }

        for (field, text, max) in
            [("name", &self.name, 256), ("description", &self.description, 1_024), ("policy", &self.policy, 4_096)]
        {
            if text.as_ref().is_some_and(|text| text.len() > max) {
                return Err(format!("the {field} of an access key must be at most {max} bytes long"));
            }
        }

        if self.name.as_ref().is_some_and(|name| name.contains(char::is_control)) {
            return Err("the name of an access key must not contain control characters".into());
        }
        Ok(())
    }
}

/// A custom key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CustomKey {
    pub account_id: AccountId,
    pub access_key_id: AccessKeyId,
    /// The id under which the cell stores the key. Reports about revoked access use it.
    pub stored_id: AccessKeyId,
    /// The user who owns the key, or `null` for the root user.
    pub user: Option<String>,
    /// When the secret, the policy or the expiry time was last set.
    pub created_at: Timestamp,
    pub disabled: bool,
    pub expires_at: Option<Timestamp>,
    pub policy: Option<String>,
    pub name: Option<String>,
    pub description: Option<String>,
}

impl CustomKey {
    /// Returns the request that leaves the key as it is. Change its fields to edit the key.
    pub fn into_request(self) -> SetKey {
        SetKey {
            user: self.user,
            access_key_id: Some(self.access_key_id),
            secret_access_key: None,
            generate_secret: false,
            expires_at: self.expires_at,
            policy: self.policy,
            name: self.name,
            description: self.description,
            replace: true,
            dry_run: false,
            is_declared: false,
        }
    }
}

/// The result of a [`SetKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SavedKey {
    #[serde(flatten)]
    pub key: CustomKey,
    pub outcome: KeyOutcome,
    /// Present only if this request generated the secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_access_key: Option<SecretAccessKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyOutcome {
    Created,
    Changed,
    Unchanged,
}

/// A change that the control plane sends to a cell. Retries with the same request id are executed only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeCustomKey {
    pub request: RequestId,
    pub change: CustomKeyChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CustomKeyChange {
    Set(Box<SetKey>),
    SetDisabled { id: AccessKeyId, disabled: bool },
    Delete { id: AccessKeyId },
    SetDeclaredStatus(DeclaredKeyStatus),
}

/// Disables or enables a custom key or a user's key for a declaration. Disabling it in this way does not revoke its
/// secret, and enabling it is refused if somebody has disabled it by hand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclaredKeyStatus {
    pub access_key_id: AccessKeyId,
    pub disabled: bool,
}

/// Reserves the id of a custom key for an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClaimKeyId {
    pub account: AccountId,
    pub access_key_id: AccessKeyId,
}

/// An entry in the list of all custom keys that a cell stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKeyId {
    pub account: AccountId,
    pub access_key_id: AccessKeyId,
    pub disabled: bool,
    /// The value of `after` with which the list continues after this entry.
    pub cursor: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_appears_in_neither_errors_nor_debug_output() {
        let request = SetKey { secret_access_key: Some(SecretAccessKey("s3cret".into())), ..SetKey::default() };
        let message = request.validate().expect_err("the secret is too short");
        assert!(!format!("{message} {request:?}").contains("s3cret"));
    }
}

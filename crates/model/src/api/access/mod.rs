//! Who may make a call: the roles of operators' tokens, and the [`table`] of the calls between processes.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

pub mod table;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The permissions of a token. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Can read but not change anything.
    ReadOnly,
    /// Changes accounts, keys and cells.
    Operator,
    /// Also creates and revokes tokens, and deletes data permanently.
    Admin,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::ReadOnly => "read-only",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}

impl std::str::FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let roles = [Self::ReadOnly, Self::Operator, Self::Admin];
        let role = roles.into_iter().find(|role| role.to_string() == text);
        role.ok_or_else(|| format!("{text:?} is not a role; use read-only, operator or admin"))
    }
}

/// The access requirements of an API call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessRequirements {
    pub role: Role,
    /// Whether the fleet's processes may also make the call, with a certificate that permits it or the machine token.
    pub allows_machine_token: bool,
    /// Whether transfer workers may also make the call, with their token.
    pub allows_workers: bool,
    /// Whether the call is for hosts only.
    pub is_hosts_only: bool,
    /// Whether the call can change something, and so may carry an idempotency key.
    pub mutates: bool,
    /// Whether the call may be made with the short-lived token of an operator session. False for calls that create API
    /// tokens or sessions, so that a session cannot renew itself.
    pub allows_sessions: bool,
    /// Whether authentication is left to the handler.
    pub allows_anonymous: bool,
}

impl AccessRequirements {
    /// Allows every operator.
    pub const READ: Self = Self {
        role: Role::ReadOnly,
        allows_machine_token: false,
        allows_workers: false,
        is_hosts_only: false,
        mutates: false,
        allows_sessions: true,
        allows_anonymous: false,
    };
}

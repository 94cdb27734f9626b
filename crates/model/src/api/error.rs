//! The error body that the admin and control-plane APIs share.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The code of a request that was not executed at all and may be sent to another node.
pub const UNAVAILABLE_CODE: &str = "unavailable";

/// The code that a client uses for an error response that has none, such as one from a server that does not support the
/// call.
pub const UNKNOWN_ERROR_CODE: &str = "unknown";

/// The code of a call that was rejected because the caller and the receiver belong to different fleets.
pub const OTHER_FLEET_CODE: &str = "other_fleet";

/// The code of a call that was rejected because the caller's TLS certificate is revoked.
pub const REVOKED_CODE: &str = "revoked";

/// An API error. `code` is for programs, and `message` explains to people what was wrong and what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{message} ({code})")]
pub struct ApiError {
    /// Stable, for example `not_found`, `conflict`, `invalid`, `unauthorized`, `unavailable`.
    pub code: String,
    pub message: String,
    /// The current version, if the rejected change was based on a different version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_version: Option<u64>,
}

impl ApiError {
    pub fn new(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into(), current_version: None }
    }
}

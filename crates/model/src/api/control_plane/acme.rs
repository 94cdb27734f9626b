//! The state that routers share about a certificate from an ACME server. Routers encrypt it, and the control plane does
//! not interpret it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The encrypted state of one ACME certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeState {
    /// Null if no router has stored a state.
    #[serde(rename = "sealed")]
    pub encrypted_state: Option<String>,
}

/// A compare-and-swap of the encrypted state of one ACME certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceAcmeState {
    /// The state that the router last read.
    #[serde(rename = "seen")]
    pub expected: Option<String>,
    #[serde(rename = "sealed")]
    pub encrypted_state: String,
}

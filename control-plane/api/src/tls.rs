//! The part of `GET /v1/status` that reports the TLS certificates of the fleet's processes.

use bulkhead_model::{Timestamp, api::control_plane::TlsPurpose};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The TLS certificates of all processes, as known to this control-plane node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TlsStatus {
    /// The number of processes that have reported their certificates.
    #[serde(rename = "processes")]
    pub process_count: u64,
    /// The earliest expiry time of those certificates.
    #[serde(rename = "first_expires_at")]
    pub earliest_expires_at: Option<Timestamp>,
    /// Certificates that have expired or expire within 30 days, ordered by expiry time.
    pub expiring: Vec<ExpiringTlsCertificate>,
    /// Nodes of cells and of the control plane that have not reported since this node started. Their certificates may
    /// be about to expire. Routers are known only once they have reported.
    #[serde(rename = "unknown")]
    pub unreported_nodes: Vec<String>,
}

/// A certificate that has expired or is about to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExpiringTlsCertificate {
    /// The process that uses the certificate.
    pub process: String,
    pub purpose: TlsPurpose,
    pub file: String,
    pub expires_at: Timestamp,
    /// When the process last reported the certificate. A process with an expired certificate cannot report that it has
    /// a new one.
    pub reported_at: Timestamp,
    /// The recommended action.
    #[serde(rename = "help")]
    pub recommended_action: String,
}

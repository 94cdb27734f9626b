//! What `GET /v1/status` reports about the TLS certificates of the fleet's processes.

use bulkhead_model::{Timestamp, api::control_plane::TlsPurpose};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What this control-plane node knows of the certificates of all processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TlsStatus {
    /// Processes that reported their certificates.
    pub processes: u64,
    /// When the first of their certificates expires.
    pub first_expires_at: Option<Timestamp>,
    /// Certificates that have expired or expire within 30 days, by the time when they do.
    pub expiring: Vec<ExpiringTlsCertificate>,
    /// Nodes of cells and of the control plane that have reported nothing since this one started. Their certificates may be about to expire. Routers
    /// are known only once they have reported.
    pub unknown: Vec<String>,
}

/// A certificate that has expired or is about to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExpiringTlsCertificate {
    /// The process that uses it.
    pub process: String,
    pub purpose: TlsPurpose,
    pub file: String,
    pub expires_at: Timestamp,
    /// When the process last reported it. A process with an expired certificate cannot report that it has another.
    pub reported_at: Timestamp,
    /// What to do.
    pub help: String,
}

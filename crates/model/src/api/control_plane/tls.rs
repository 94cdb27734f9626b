//! The TLS certificates of the fleet's processes: what each process reports, and what `GET /v1/status` says about them.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::{CellId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, net::SocketAddr};

/// A server process of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Process {
    Node {
        cell: CellId,
        node: NodeId,
    },
    ControlPlane {
        node: NodeId,
    },
    /// Routers have no id. This is the address of the `admin` listener.
    Router {
        admin: SocketAddr,
    },
}

/// The name in commands such as `bulkhead node list`, where the process has one.
impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { cell, node } => write!(f, "{cell}-{node}"),
            Self::ControlPlane { node } => write!(f, "control-plane-{node}"),
            Self::Router { admin } => write!(f, "router {admin}"),
        }
    }
}

/// What a process uses a certificate for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TlsPurpose {
    /// To identify itself to the other processes of the fleet.
    Process,
    /// To verify the other processes: the CA.
    Authority,
    /// To serve S3 clients.
    Clients,
}

impl TlsPurpose {
    /// As in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Authority => "authority",
            Self::Clients => "clients",
        }
    }
}

/// A file with certificates that a process uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TlsCertificate {
    pub purpose: TlsPurpose,
    pub file: String,
    /// When the first certificate in the file expires.
    pub expires_at: Timestamp,
}

/// The certificates that a process uses now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportTlsCertificates {
    pub process: Process,
    pub certificates: Vec<TlsCertificate>,
    /// Where a router serves S3, for probes.
    #[serde(default)]
    pub s3: Option<SocketAddr>,
}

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

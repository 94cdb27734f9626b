//! The TLS certificates that each process reports.

use crate::{CellId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

/// A server process of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Process")]
pub enum FleetProcess {
    Node {
        cell: CellId,
        node: NodeId,
    },
    ControlPlane {
        node: NodeId,
    },
    /// A router has no id, so the address of its admin listener identifies it.
    Router {
        #[serde(rename = "admin")]
        admin_address: SocketAddr,
    },
}

/// Formats the process as it is named in commands such as `bulkhead node list`. A router is identified by its address.
impl fmt::Display for FleetProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { cell, node } => write!(f, "{cell}-{node}"),
            Self::ControlPlane { node } => write!(f, "control-plane-{node}"),
            Self::Router { admin_address } => write!(f, "router {admin_address}"),
        }
    }
}

/// What a process uses a certificate for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TlsPurpose {
    /// To identify itself to the other processes of the fleet.
    #[serde(rename = "process")]
    ProcessIdentity,
    /// To verify the other processes: the CA.
    #[serde(rename = "authority")]
    CertificateAuthority,
    /// To serve S3 clients.
    #[serde(rename = "clients")]
    S3Clients,
}

impl TlsPurpose {
    /// The name that is used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::ProcessIdentity => "process",
            Self::CertificateAuthority => "authority",
            Self::S3Clients => "clients",
        }
    }
}

/// A file with certificates that a process uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TlsCertificate")]
pub struct TlsCertificateInfo {
    pub purpose: TlsPurpose,
    pub file: String,
    /// When the first certificate in the file expires.
    pub expires_at: Timestamp,
}

/// The certificates that a process uses now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportTlsCertificates {
    pub process: FleetProcess,
    pub certificates: Vec<TlsCertificateInfo>,
    /// Where a router serves S3, for probes.
    #[serde(default)]
    #[serde(rename = "s3")]
    pub s3_address: Option<SocketAddr>,
    /// Always true. Only a control plane of release 0.1.0 reads it, so release 0.3.0 deletes it.
    #[serde(default)]
    pub supports_signed_vouchers: bool,
    /// From a control plane node: the address of a process that has recently needed the machine token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_token_user: Option<IpAddr>,
}

//! The identity of a process, which its certificate states as a URI among its subject alternative names.

use bulkhead_model::CellId;
use std::{fmt, str::FromStr};

const URI_PREFIX: &str = "urn:bulkhead:";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    ControlPlane,
    Router,
    Node(CellId),
    Dns,
    Worker,
    /// The agent and the command line on a host that does not run the control plane.
    Host,
}

/// For example, `urn:bulkhead:node.c1:host-a`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub role: Role,
    pub host: String,
}

impl Identity {
    pub fn to_uri(&self) -> String {
        format!("{URI_PREFIX}{}:{}", self.role, self.host)
    }

    pub fn from_uri(uri: &str) -> Option<Self> {
        let (role, host) = uri.strip_prefix(URI_PREFIX)?.split_once(':')?;
        Some(Self { role: role.parse().ok()?, host: host.to_owned() })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ControlPlane => f.write_str("control-plane"),
            Self::Router => f.write_str("router"),
            Self::Node(cell) => write!(f, "node.{cell}"),
            Self::Dns => f.write_str("dns"),
            Self::Worker => f.write_str("worker"),
            Self::Host => f.write_str("host"),
        }
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(cell) = text.strip_prefix("node.") {
            return cell.parse().map(Self::Node).map_err(|error| format!("invalid cell name: {error}"));
        }

        let roles = [Self::ControlPlane, Self::Router, Self::Dns, Self::Worker, Self::Host];
        let role = roles.into_iter().find(|role| role.to_string() == text);
        role.ok_or_else(|| "expected control-plane, router, node.CELL, dns, worker or host".into())
    }
}

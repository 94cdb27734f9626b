//! The configuration of a node: its cell and AZ, its listeners, its data directory.
//!
//! What makes cells alike (sizes, capacity) is in the blueprint, which all nodes of a cell share.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use bulkhead_model::{Az, Blueprint, CellId, NodeId};
use bulkhead_service::{
    auth::Token,
    config::{self, ConfigError, Documented, Validate},
    telemetry::TelemetryConfig,
    tls::{TlsConfig, check_plain},
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The configuration of `bulkhead-cell`, one node of a cell. The control plane's provisioner writes it.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// The cell's name.
    pub cell: CellId,
    /// The node's number, which no other node of the cell ever had.
    pub node: NodeId,
    /// The node's availability zone, one of the blueprint's.
    pub az: Az,
    /// The directory of everything that the node stores.
    pub data: PathBuf,
    /// A directory on each further disk. Chunks go to the disk with the most room; the index stays in `data`. A lost disk costs the chunks on it, which are
    /// copied from the other nodes.
    #[serde(default)]
    pub disks: Vec<PathBuf>,
    /// Listener for tenants' requests, which routers send.
    pub s3: SocketAddr,
    /// Listener for the control plane and operators.
    pub admin: SocketAddr,
    /// Listener for the other nodes of the cell.
    pub peer: SocketAddr,
    /// A blueprint's file (TOML), or its canonical form when the name ends in `.json`.
    pub blueprint: PathBuf,
    /// File with the token that callers of the admin listener present.
    pub admin_token_file: PathBuf,
    /// File with the token that the nodes of the cell present to each other. The same on all nodes of the cell.
    pub peer_token_file: PathBuf,
    /// File with 32 bytes in hex, the same on all nodes of the cell. It encrypts the secrets of access keys, and is the root key of objects unless
    /// `root_keys_file` lists another. Keep a copy apart from the data: without it nothing can be read.
    pub cell_key_file: PathBuf,
    /// File that lists root keys, in files or in Vault (docs/tenants/encryption.md). It need not exist, and is read again while the node runs. By default
    /// `root-keys.toml` beside `cell_key_file`.
    pub root_keys_file: Option<PathBuf>,
    /// The control plane's addresses, where bucket names are claimed.
    pub control_plane: Vec<SocketAddr>,
    /// File with the token that the control plane expects of routers and cells.
    pub control_plane_token_file: PathBuf,
    /// The region that S3 clients are told.
    pub region: String,
    /// Base domains of virtual-host style requests, for example `s3.example.org`.
    #[serde(default)]
    pub domains: Vec<String>,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Mutual TLS on all listeners and in all calls. Without it everything is plain HTTP, which is for a single machine only.
    pub tls: Option<TlsConfig>,
    /// Allows plain HTTP to other machines when there is no `[tls]`.
    #[serde(default)]
    pub plain_http: bool,
    /// Allows faults to be injected at any time, also while the node is in use. Otherwise that is possible only to certify an
    /// empty cell.
    #[serde(default)]
    pub drills: bool,
}

impl Documented for File {
    const SAMPLES: &[&str] = &[r#"
cell = "c1"
node = 1
az = "az-a"
data = "/var/lib/bulkhead/cell"
disks = ["/var/lib/bulkhead/disks/2/cell"]
s3 = "127.0.0.1:9010"
admin = "127.0.0.1:9011"
peer = "127.0.0.1:9012"
blueprint = "/usr/share/bulkhead/blueprints/dev.toml"
admin_token_file = "/etc/bulkhead/cell-admin.token"
peer_token_file = "/etc/bulkhead/cell-peer.token"
cell_key_file = "/etc/bulkhead/cell.key"
root_keys_file = "/etc/bulkhead/root-keys.toml"
control_plane = ["127.0.0.1:9002"]
control_plane_token_file = "/etc/bulkhead/machine.token"
region = "us-east-1"
domains = ["s3.example.org"]
plain_http = false
drills = false

[telemetry]
log = "info"
format = "json"
otlp_endpoint = "http://127.0.0.1:4318"

[tls]
certificate = "/etc/bulkhead/tls/own.crt"
key = "/etc/bulkhead/tls/own.key"
ca = "/etc/bulkhead/tls/ca.crt"
"#];
}

impl File {
    /// The file of root keys, whether or not it exists.
    pub fn root_keys(&self) -> PathBuf {
        self.root_keys_file.clone().unwrap_or_else(|| self.cell_key_file.with_file_name("root-keys.toml"))
    }
}

impl Validate for File {
    fn validate(&self) -> Result<(), String> {
        if self.node == NodeId(0) {
            return Err("node is 0, but must be at least 1: 0 names no node".into());
        }
        if self.control_plane.is_empty() {
            return Err("control_plane is empty, but bucket names are claimed there: name at least one address".into());
        }
        let ports = [self.s3, self.admin, self.peer];
        for (at, address) in ports.iter().enumerate() {
            if address.port() != 0 && ports[..at].contains(address) {
                return Err(format!("two of s3, admin and peer are {address}, but each needs an address of its own"));
            }
        }
        let listeners = [("s3", self.s3), ("admin", self.admin), ("peer", self.peer)];
        check_plain(self.tls.as_ref(), self.plain_http, &listeners)?;
        self.telemetry.validate()
    }
}

/// The configuration, with the contents of the files it names.
#[derive(Debug, Clone)]
pub struct Config {
    pub file: File,
    pub blueprint: Blueprint,
    pub admin_token: Token,
    pub peer_token: Token,
    pub control_plane_token: Token,
    pub cell_key: [u8; 32],
}

impl Config {
    /// Whether the node may be marked for faults while it is in use.
    pub fn allows_faults(&self) -> bool {
        self.file.drills || self.blueprint.name == "dev"
    }

    /// Reads the configuration file and every file it names.
    ///
    /// # Errors
    /// The first file that cannot be read or is not valid, and why.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let file: File = config::load(path)?;
        let unreadable = |why| ConfigError::Unreadable { file: file.blueprint.clone(), why };
        let malformed = |why: String| ConfigError::Malformed { file: file.blueprint.clone(), why };
        let text = std::fs::read_to_string(&file.blueprint).map_err(unreadable)?;
        // Terraform cannot read TOML, so it passes the canonical form.
        let is_canonical = file.blueprint.extension().is_some_and(|extension| extension == "json");
        let parsed = if is_canonical { Blueprint::parse_canonical(&text) } else { Blueprint::parse(&text) };
        let blueprint = parsed.map_err(|error| malformed(error.to_string()))?;
        if !blueprint.topology.azs.contains(&file.az) {
            return Err(malformed(format!("it has no AZ {}, in which this node is said to be", file.az)));
        }
        Ok(Self {
            blueprint,
            admin_token: config::read_token(&file.admin_token_file)?,
            peer_token: config::read_token(&file.peer_token_file)?,
            control_plane_token: config::read_token(&file.control_plane_token_file)?,
            cell_key: config::read_key(&file.cell_key_file)?,
            file,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_accepts_the_configuration_that_terraform_writes() {
        let own = include_str!("../../terraform/modules/cell/config.toml.tftpl");
        let mut text = [own, include_str!("../../terraform/modules/machine/tls.toml")].concat();
        for (name, value) in [
            ("${cell}", "c1"),
            ("${node}", "4"),
            ("${az}", "az-a"),
            ("${ports.s3}", "9000"),
            ("${ports.admin}", "9001"),
            ("${ports.peer}", "9002"),
            ("${control_plane}", r#"["10.64.33.10:9002"]"#),
            ("${region}", "eu-west-1"),
            ("${domains}", r#"["s3.example.org"]"#),
            ("@address@", "10.64.0.7"),
        ] {
            assert!(text.contains(name), "{name} is not in the template");
            text = text.replace(name, value);
        }
        let file: File = toml::from_str(&text).expect("every value is filled in");
        assert_eq!(file.validate(), Ok(()));
        assert_eq!((file.node, file.peer.to_string()), (NodeId(4), "10.64.0.7:9002".to_owned()));
        assert!(file.blueprint.extension().is_some_and(|extension| extension == "json"));
        let plain = File { tls: None, ..file };
        let refused = plain.validate().expect_err("nodes are on several machines");
        assert!(refused.contains("s3 is 10.64.0.7:9000, which other machines may reach"), "{refused}");
        assert_eq!(File { plain_http: true, ..plain }.validate(), Ok(()));
    }
}

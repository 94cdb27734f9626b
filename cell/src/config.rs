//! The configuration of a node: its cell and AZ, its listeners and its data directory.
//!
//! Properties that define a type of cell, such as sizes and capacity, are in the blueprint, which all nodes of a cell
//! share.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use bulkhead_cell_index::cell_key::CellKey;
use bulkhead_model::{Az, Blueprint, CellId, NodeId};
use bulkhead_router::endpoint::EndpointConfig;
use bulkhead_service::{
    auth::Token,
    config::{self, ConfigError, DocumentedConfig, Validate},
    telemetry::TelemetryConfig,
    tls::{TlsConfig, check_plain_http_allowed},
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// Configuration of a cell node (`bulkhead-cell`). The control plane normally generates this file.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "File")]
pub struct ConfigFile {
    /// Name of the cell.
    pub cell: CellId,
    /// Node ID. Must be unique within the cell and must never be reused.
    pub node: NodeId,
    /// Availability zone of the node. Must be listed in the blueprint.
    pub az: Az,
    /// Data directory.
    pub data: PathBuf,
    /// Additional directories for chunks, one per disk. New chunks are spread by load and free space; the index stays
    /// in `data`. If one of these disks fails, its chunks are repaired from other nodes.
    #[serde(default)]
    pub disks: Vec<PathBuf>,
    /// Listen address for S3 requests from routers.
    pub s3: SocketAddr,
    /// Listen address for the admin API, health checks and metrics.
    pub admin: SocketAddr,
    /// Listen address for traffic from the other nodes in the cell.
    pub peer: SocketAddr,
    /// Path to the blueprint: TOML, or canonical JSON if the name ends in `.json`.
    pub blueprint: PathBuf,
    /// File containing the token required by the admin API.
    pub admin_token_file: PathBuf,
    /// File containing the token that nodes use to authenticate to each other. Must be the same on all nodes in the
    /// cell.
    pub peer_token_file: PathBuf,
    /// File containing the cell key (64 hex digits). Must be the same on all nodes in the cell. The key encrypts secret
    /// access keys, and is also the root key unless `root_keys_file` lists another. Back it up separately from the
    /// data, which cannot be read without it.
    pub cell_key_file: PathBuf,
    /// File that lists root keys stored in files or in Vault (see docs/operators/root-keys.md). The file is optional,
    /// and changes take effect without a restart. Defaults to `root-keys.toml` in the same directory as
    /// `cell_key_file`.
    pub root_keys_file: Option<PathBuf>,
    /// API addresses of the control plane, which the node uses to reserve bucket names.
    pub control_plane: Vec<SocketAddr>,
    /// File containing the machine token, or the word `retired` if all processes have certificates with roles.
    pub control_plane_token_file: PathBuf,
    /// Region reported to S3 clients.
    pub region: String,
    /// Base domains for virtual-hosted-style requests (`bucket.<domain>`).
    #[serde(default)]
    pub domains: Vec<String>,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Mutual TLS for all incoming and outgoing connections. If omitted, the node uses plain HTTP, which is intended
    /// for a single machine.
    pub tls: Option<TlsConfig>,
    /// Allow plain HTTP on non-loopback addresses when `[tls]` is omitted.
    #[serde(default)]
    pub plain_http: bool,
    /// Allow fault injection even while the node serves tenants. By default, faults can be injected only to certify an
    /// empty cell.
    #[serde(default)]
    pub drills: bool,
    /// Public listeners through which clients reach this cell without a router. For `NAME.toml`, this table can also be
    /// in `NAME.endpoint.toml`.
    pub endpoint: Option<EndpointConfig>,
}

/// The contents of `NAME.endpoint.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EndpointFile {
    endpoint: EndpointConfig,
}

impl Validate for EndpointFile {
    /// Checks nothing, because [`ConfigFile::load_endpoint`] validates the table together with the main file.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }
}

impl DocumentedConfig for ConfigFile {
    const SAMPLES: &[&str] = &[bulkhead_service::with_common_tables!(
        r#"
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

[endpoint]
listen = "0.0.0.0:9005"
advertise = "192.0.2.10"
website_domains = ["web.example.org"]
connections_per_source_max = 1024
routers = ["127.0.0.1:9001"]
drain_seconds = 10

[endpoint.tls]
listen = "0.0.0.0:9006"
certificates = [{ certificate = "/etc/bulkhead/s3.crt", key = "/etc/bulkhead/s3.key" }]
account_certificate = false
redirect = false
http2 = false

[endpoint.trusted_proxies]
x_forwarded_for = []
proxy_protocol = []
"#
    )];
}

impl ConfigFile {
    /// Loads `[endpoint]` from `NAME.endpoint.toml` next to `path`, unless the main file has that table.
    ///
    /// # Errors
    /// Fails if that file is unreadable or invalid.
    pub fn load_endpoint(&mut self, path: &Path) -> Result<(), ConfigError> {
        let file = path.with_extension("endpoint.toml");
        let unreadable_error = |reason| ConfigError::Unreadable { file: file.clone(), reason };
        if self.endpoint.is_none() && file.try_exists().map_err(unreadable_error)? {
            let EndpointFile { endpoint } = config::load(&file)?;
            endpoint
                .validate(&self.domains, &self.internal_listen_addresses())
                .map_err(|reason| ConfigError::Malformed { file, reason })?;
            self.endpoint = Some(endpoint);
        }

        Ok(())
    }

    fn internal_listen_addresses(&self) -> [(&'static str, SocketAddr); 3] {
        [("s3", self.s3), ("admin", self.admin), ("peer", self.peer)]
    }

    /// The path of the file that lists the root keys. The file need not exist.
    pub fn root_keys_path(&self) -> PathBuf {
        self.root_keys_file.clone().unwrap_or_else(|| self.cell_key_file.with_file_name("root-keys.toml"))
    }
}

impl Validate for ConfigFile {
    fn validate(&self) -> Result<(), String> {
        if self.node == NodeId(0) {
            return Err("node is 0, but must be at least 1".into());
        }
        if self.control_plane.is_empty() {
            return Err("control_plane is empty; specify at least one address".into());
        }

        let addresses = [self.s3, self.admin, self.peer];
        for (index, address) in addresses.iter().enumerate() {
            if address.port() != 0 && addresses[..index].contains(address) {
                return Err(format!("s3, admin and peer must be different addresses, but {address} is used twice"));
            }
        }

        check_plain_http_allowed(self.tls.as_ref(), self.plain_http, &self.internal_listen_addresses())?;
        if let Some(endpoint) = &self.endpoint {
            endpoint.validate(&self.domains, &self.internal_listen_addresses())?;
        }
        self.telemetry.validate()
    }
}

/// The configuration file, together with the contents of the files that it refers to.
#[derive(Debug, Clone)]
pub struct Config {
    pub file: ConfigFile,
    pub blueprint: Blueprint,
    pub admin_token: Token,
    pub peer_token: Token,
    pub control_plane_token: Token,
    pub cell_key: CellKey,
    /// The error from loading `NAME.endpoint.toml`, if any. The node then runs without an endpoint.
    pub endpoint_error: Option<String>,
}

impl Config {
    /// Whether faults may be injected while the node is serving tenants.
    pub fn allows_fault_injection(&self) -> bool {
        self.file.drills || self.blueprint.is_dev()
    }

    /// Reads the configuration file and every file that it refers to.
    ///
    /// # Errors
    /// Fails with the path and the cause for the first file that is unreadable or invalid.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut file: ConfigFile = config::load(path)?;
        let endpoint_error = file.load_endpoint(path).err().map(|error| error.to_string());
        let unreadable_error = |reason| ConfigError::Unreadable { file: file.blueprint.clone(), reason };
        let malformed_error = |reason: String| ConfigError::Malformed { file: file.blueprint.clone(), reason };
        let text = std::fs::read_to_string(&file.blueprint).map_err(unreadable_error)?;

        // Accept the blueprint as canonical JSON too. Terraform passes it in that form, because it cannot read TOML.
        let is_canonical_json = file.blueprint.extension().is_some_and(|extension| extension == "json");
        let parsed = if is_canonical_json { Blueprint::parse_canonical(&text) } else { Blueprint::parse(&text) };
        let blueprint = parsed.map_err(|error| malformed_error(error.to_string()))?;
        if !blueprint.topology.azs.contains(&file.az) {
            return Err(malformed_error(format!("topology.azs does not include this node's AZ, {}", file.az)));
        }

        Ok(Self {
            blueprint,
            admin_token: Token::watch(&file.admin_token_file)?,
            peer_token: Token::watch(&file.peer_token_file)?,
            control_plane_token: Token::watch_machine_token(&file.control_plane_token_file)?,
            cell_key: CellKey::watch(&file.cell_key_file)?,
            endpoint_error,
            file,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terraform_generated_config_is_valid() {
        let template = include_str!("../../terraform/modules/cell/config.toml.tftpl");
        let mut text = [template, include_str!("../../terraform/modules/machine/tls.toml")].concat();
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

        let file: ConfigFile = toml::from_str(&text).expect("every value is filled in");
        assert_eq!(file.validate(), Ok(()));
        assert_eq!((file.node, file.peer.to_string()), (NodeId(4), "10.64.0.7:9002".to_owned()));
        assert!(file.blueprint.extension().is_some_and(|extension| extension == "json"));

        let without_tls = ConfigFile { tls: None, ..file };
        let error = without_tls.validate().expect_err("plain HTTP must be rejected on a non-loopback address");
        assert!(error.contains("s3 is 10.64.0.7:9000, which other machines may reach"), "{error}");
        assert_eq!(ConfigFile { plain_http: true, ..without_tls }.validate(), Ok(()));
    }
}

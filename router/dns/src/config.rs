//! The DNS server's configuration file. The zone itself is configured in the control plane.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use bulkhead_service::{
    config::{DocumentedConfig, Validate},
    telemetry::TelemetryConfig,
    tls::{TlsConfig, check_plain_http_allowed},
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{net::SocketAddr, path::PathBuf};

/// The configuration of `bulkhead-dns`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Directory where the server saves the zone and the routing table. Do not share it with a router.
    pub data: PathBuf,
    /// Listen addresses for DNS queries over UDP and TCP. Avoid `0.0.0.0` on a machine with several addresses, because
    /// a UDP response could be sent from the wrong one.
    pub listen: Vec<SocketAddr>,
    /// Listen address for health checks and metrics.
    pub admin: SocketAddr,
    /// API addresses of the control plane nodes. Only one needs to be reachable.
    pub control_plane: Vec<SocketAddr>,
    /// File containing the machine token, or the word `retired` if all processes have certificates with roles.
    pub control_plane_token_file: PathBuf,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Mutual TLS for the admin listener and for connections to nodes and the control plane. If omitted, these use
    /// plain HTTP, which is intended for a single machine.
    pub tls: Option<TlsConfig>,
    /// Allow plain HTTP on non-loopback addresses when `[tls]` is omitted.
    #[serde(default)]
    pub plain_http: bool,
}

impl DocumentedConfig for Config {
    const SAMPLES: &[&str] = &[bulkhead_service::with_common_tables!(
        r#"
data = "/var/lib/bulkhead/dns"
listen = ["127.0.0.1:53"]
admin = "127.0.0.1:9007"
control_plane = ["127.0.0.1:9002"]
control_plane_token_file = "/etc/bulkhead/machine.token"
plain_http = false
"#
    )];
}

impl Validate for Config {
    fn validate(&self) -> Result<(), String> {
        for (name, addresses) in [("listen", &self.listen), ("control_plane", &self.control_plane)] {
            if addresses.is_empty() {
                return Err(format!("{name} is empty; specify at least one address"));
            }
        }

        if self.listen.contains(&self.admin) {
            return Err(format!("listen and admin ({}) must differ", self.admin));
        }

        check_plain_http_allowed(self.tls.as_ref(), self.plain_http, &[("admin", self.admin)])?;
        self.telemetry.validate()
    }
}

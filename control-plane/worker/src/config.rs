//! The configuration file of a transfer worker.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::limits::workers::REGION_OR_BUILD_BYTES_MAX;
use bulkhead_model::HostName;
use bulkhead_service::{
    config::{DocumentedConfig, Validate},
    telemetry::TelemetryConfig,
    tls::{TlsConfig, check_plain_http_allowed},
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{net::SocketAddr, path::PathBuf};

/// The configuration of `bulkhead-worker`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The worker's name, which must be unique in the fleet.
    pub name: String,
    /// The region in which the worker runs. Defaults to the region in the control plane's `[provision]` section.
    #[serde(default)]
    pub region: Option<String>,
    /// Listen address for health checks and metrics.
    pub admin: SocketAddr,
    /// API addresses of all control plane nodes.
    pub control_plane: Vec<SocketAddr>,
    /// File containing the token that workers authenticate with.
    pub token_file: PathBuf,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Mutual TLS for the admin listener and for connections to cells and the control plane. If omitted, these use
    /// plain HTTP, which is only suitable for a single machine.
    #[serde(default)]
    pub tls: Option<TlsConfig>,
    /// Allows plain HTTP between machines when `[tls]` is omitted.
    #[serde(default)]
    pub plain_http: bool,
}

impl DocumentedConfig for Config {
    const SAMPLES: &[&str] = &[bulkhead_service::with_common_tables!(
        r#"
name = "worker-1"
region = "us-east-1"
admin = "127.0.0.1:9008"
control_plane = ["127.0.0.1:9002"]
token_file = "/etc/bulkhead/worker.token"
plain_http = false
"#
    )];
}

impl Validate for Config {
    fn validate(&self) -> Result<(), String> {
        self.name.parse::<HostName>().map_err(|reason| format!("name is invalid: {reason}"))?;
        if self.region.as_ref().is_some_and(|region| !(1..=REGION_OR_BUILD_BYTES_MAX).contains(&region.len())) {
            return Err(format!("region must have 1 to {REGION_OR_BUILD_BYTES_MAX} characters"));
        }
        if self.control_plane.is_empty() {
            return Err("control_plane is empty; specify the address of every control plane node".into());
        }

        let addresses = self.control_plane.iter().map(|address| ("control_plane", *address));
        let addresses: Vec<_> = addresses.chain([("admin", self.admin)]).collect();
        check_plain_http_allowed(self.tls.as_ref(), self.plain_http, &addresses)?;
        self.telemetry.validate()
    }
}

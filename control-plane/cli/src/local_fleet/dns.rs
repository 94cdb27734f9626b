//! `dev up --dns`: configures the DNS server of a local fleet. The existence of `dns.toml` records that the fleet has
//! one.

use super::{LocalFleetError, layout::FleetLayout};
use bulkhead_hosting::{
    files::{create_private_dir, to_toml, write_atomically},
    process::ProcessManager,
    process_record::ProcessRole,
};
use bulkhead_model::api::control_plane::DnsZone;
use bulkhead_service::tls::TlsConfig;
use serde::Serialize;
use std::{net::SocketAddr, path::PathBuf};

pub const ZONE: &str = "bulkhead.test";

#[derive(Serialize)]
struct Config {
    data: PathBuf,
    listen: [SocketAddr; 1],
    admin: SocketAddr,
    control_plane: Vec<SocketAddr>,
    control_plane_token_file: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<TlsConfig>,
}

/// Returns the `[dns]` table of the control plane's configuration.
pub fn zone() -> DnsZone {
    DnsZone {
        zone: ZONE.into(),
        name_servers: vec!["localhost".into()],
        acme_challenge: None,
        acme_challenge_cname: None,
    }
}

/// Writes the DNS server's configuration if `is_requested` is set or the fleet already has a DNS server.
pub fn configure(layout: &FleetLayout, is_requested: bool) -> Result<(), LocalFleetError> {
    if layout.dns_spec().is_none() {
        if !is_requested {
            return Ok(());
        }

        // DNS cannot be added to a running fleet, because the control plane reads its zone configuration only at
        // startup.
        let processes = ProcessManager::new(layout.file_path("run")).list()?;
        if processes.iter().any(|process| process.role == ProcessRole::ControlPlane && process.is_alive()) {
            return Err(LocalFleetError::AlreadyRunningWithoutDns { data_dir: layout.data_dir.clone() });
        }
    }

    let config = Config {
        data: layout.file_path("dns-1"),
        listen: [layout.dns_query_address()],
        admin: layout.dns_admin_address(),
        control_plane: layout.control_plane_api_addresses(),
        control_plane_token_file: layout.file_path("machine.token"),
        tls: layout.mutual_tls_files(),
    };

    create_private_dir(&layout.data_dir)?;
    Ok(write_atomically(&layout.file_path("dns.toml"), &to_toml(&config))?)
}

/// Returns a paragraph for the output of `dev up` that explains how to query the DNS server. Returns an empty string if
/// the fleet has none.
pub fn usage_hint(layout: &FleetLayout) -> String {
    let ip = layout.dns_query_address().ip();
    let port = layout.dns_query_address().port();
    let usage_hint = format!("To look up an account's cell:\n  dig @{ip} -p {port} ACCOUNT-ID.{ZONE}\n\n");
    layout.dns_spec().map(|_| usage_hint).unwrap_or_default()
}

//! `dev up --dns`: the DNS server of a local fleet. The fleet has one if its configuration file exists.

use super::{DevError, layout::Layout};
use bulkhead_hosting::{
    files::{private_dir, replace, to_toml},
    process::Processes,
    run_file::Role,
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

/// The control plane's `[dns]` table.
pub fn zone() -> DnsZone {
    DnsZone { zone: ZONE.into(), name_servers: vec!["localhost".into()] }
}

/// Writes the server's configuration if it is requested now or was requested before.
pub fn configure(layout: &Layout, is_requested: bool) -> Result<(), DevError> {
    if layout.dns().is_none() {
        if !is_requested {
            return Ok(());
        }
        // The control plane reads its zone only when it starts.
        let processes = Processes::new(layout.file("run")).list()?;
        if processes.iter().any(|run| run.role == Role::ControlPlane && run.is_alive()) {
            return Err(DevError::RunsWithoutDns { data: layout.data.clone() });
        }
    }
    let config = Config {
        data: layout.file("dns-1"),
        listen: [layout.dns_listen()],
        admin: layout.dns_admin(),
        control_plane: layout.apis(),
        control_plane_token_file: layout.file("machine.token"),
        tls: layout.tls(),
    };
    private_dir(&layout.data)?;
    Ok(replace(&layout.file("dns.toml"), &to_toml(&config))?)
}

/// A paragraph for the output of `dev up`. Empty if the fleet has no DNS server.
pub fn hint(layout: &Layout) -> String {
    let ip = layout.dns_listen().ip();
    let port = layout.dns_listen().port();
    let hint = format!("To look up an account's cell:\n  dig @{ip} -p {port} ACCOUNT-ID.{ZONE}\n\n");
    layout.dns().map(|_| hint).unwrap_or_default()
}

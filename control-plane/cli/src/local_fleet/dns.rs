//! `dev up --dns`: configures the DNS server of a local fleet. The existence of `dns.toml` records that the fleet has
//! one.

use super::{LocalFleetError, configs, layout::FleetLayout};
use bulkhead_hosting::{files::create_private_dir, process::ProcessManager, process_record::ProcessRole};
use bulkhead_model::api::control_plane::DnsZone;
use serde_json::json;

pub const ZONE: &str = "bulkhead.test";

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
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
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

    let config = json!({
        "data": layout.file_path("dns-1"),
        "listen": [layout.dns_query_address()],
        "admin": layout.dns_admin_address(),
        "control_plane": layout.control_plane_api_addresses(),
        "control_plane_token_file": layout.file_path("machine.token"),
    });

    create_private_dir(&layout.data_dir)?;
    Ok(configs::write_process_config(layout, "dns", config)?)
}

/// Returns a paragraph for the output of `dev up` that explains how to query the DNS server. Returns an empty string if
/// the fleet has none.
pub fn usage_hint(layout: &FleetLayout) -> String {
    let ip = layout.dns_query_address().ip();
    let port = layout.dns_query_address().port();
    let usage_hint = format!("To look up an account's cell:\n  dig @{ip} -p {port} ACCOUNT-ID.{ZONE}\n\n");
    layout.dns_spec().map(|_| usage_hint).unwrap_or_default()
}

//! Configures a local fleet's transfer worker, the process that copies data for moves, standbys and backups.

use super::{LocalFleetError, configs, layout::FleetLayout};
use crate::server_code::is_port_free;
use bulkhead_hosting::process::{ProcessManager, ProcessSpec};
use serde_json::json;
use std::net::SocketAddr;

pub const NAME: &str = "worker-1";

/// Writes the worker's configuration. A worker that has run before keeps its port.
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
pub fn configure(layout: &FleetLayout, processes: &ProcessManager) -> Result<ProcessSpec, LocalFleetError> {
    let previous_port = processes.find(NAME)?.and_then(|process| process.addresses.get("admin").map(SocketAddr::port));
    let assigned_addresses: Vec<_> =
        processes.list()?.into_iter().flat_map(|process| process.addresses.into_values()).collect();
    let is_free = |port: &u16| assigned_addresses.iter().all(|address| address.port() != *port) && is_port_free(*port);
    let port = previous_port.or_else(|| layout.worker_ports().find(is_free));
    let admin = SocketAddr::new(layout.listen_ip, port.ok_or(LocalFleetError::PortInUse { port: u16::MAX })?);

    let config = json!({
        "name": NAME,
        "admin": admin,
        "control_plane": layout.control_plane_api_addresses(),
        "token_file": layout.file_path("worker.token"),
        "plain_http": configs::allows_plain_http(layout),
    });

    configs::write_process_config(layout, "worker", config)?;
    Ok(layout.worker_spec(admin))
}

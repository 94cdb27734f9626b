//! The transfer worker of a local fleet.

use super::{DevError, configs, layout::Layout};
use bulkhead_control_plane::provision::local::plan;
use bulkhead_hosting::{
    files::{replace, to_toml},
    process::{Processes, Spec},
};
use bulkhead_service::tls::TlsConfig;
use serde::Serialize;
use std::{net::SocketAddr, path::PathBuf};

pub const NAME: &str = "worker-1";

#[derive(Serialize)]
struct Config {
    name: &'static str,
    admin: SocketAddr,
    control_plane: Vec<SocketAddr>,
    token_file: PathBuf,
    plain_http: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<TlsConfig>,
}

/// Writes the worker's configuration. A worker that has run before keeps its port.
pub fn configure(layout: &Layout, processes: &Processes) -> Result<Spec, DevError> {
    let known = processes.find(NAME)?.and_then(|run| run.addresses.get("admin").map(SocketAddr::port));
    let assigned: Vec<_> = processes.list()?.into_iter().flat_map(|run| run.addresses.into_values()).collect();
    let is_free = |port: &u16| assigned.iter().all(|address| address.port() != *port) && plan::is_free(*port);
    let port = known.or_else(|| layout.worker_ports().find(is_free));
    let admin = SocketAddr::new(layout.host, port.ok_or(DevError::PortInUse { port: u16::MAX })?);
    let config = Config {
        name: NAME,
        admin,
        control_plane: layout.apis(),
        token_file: layout.file("worker.token"),
        plain_http: configs::is_plain(layout),
        tls: layout.tls(),
    };
    replace(&layout.file("worker.toml"), &to_toml(&config))?;
    Ok(layout.worker(admin))
}

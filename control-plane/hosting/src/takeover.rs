//! `takeover.json`, which records that a standalone server has let other hosts vote in its control plane.
//!
//! The server syncs the file before it changes the voters, and keeps it outside the control plane's folder. A server
//! without the file has therefore always been the only voter, unless its directory is an outdated copy.

use crate::{
    error::{HostError, io_error_at},
    files::write_if_changed,
    host_dir::{self, HostDir},
    protocol::ports,
};
use std::net::{IpAddr, SocketAddr};

const FILE_NAME: &str = "takeover.json";

/// Records that the hosts at these addresses are about to become voters.
///
/// # Errors
/// Fails if a file cannot be read or written. The same applies to all functions below.
pub fn record(host_dir: &HostDir, voters: &[IpAddr]) -> Result<(), HostError> {
    write_if_changed(&host_dir.file_path(FILE_NAME), &serde_json::to_string(voters).expect("plain data"))
}

/// Returns whether other hosts may run the control plane without this server.
pub fn has_begun(host_dir: &HostDir) -> Result<bool, HostError> {
    let file = host_dir.file_path(FILE_NAME);
    file.try_exists().map_err(io_error_at(&file))
}

/// Returns the API addresses of the control plane nodes of the other hosts, which is empty before the takeover.
pub fn host_api_addresses(host_dir: &HostDir, server_ip: IpAddr) -> Result<Vec<SocketAddr>, HostError> {
    let Some(first_voters) = host_dir::read_json::<Vec<IpAddr>>(&host_dir.file_path(FILE_NAME))? else {
        return Ok(Vec::new());
    };

    // The desired state follows later changes of the voters, but may be older than the takeover.
    let mut voters = host_dir.load_desired_state()?.unwrap_or_default().control_plane_addresses;
    if voters.len() <= 1 {
        voters = first_voters;
    }

    voters.retain(|ip| *ip != server_ip);
    voters.sort_unstable();
    Ok(voters.into_iter().map(|ip| SocketAddr::new(ip, ports::CONTROL_PLANE_API)).collect())
}

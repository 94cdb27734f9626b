//! Generates the missing and damaged files of a server's directory again, before anything reads them.
//!
//! An intact directory is not written to, because the disk may be full. A file that cannot be read for another reason
//! than its content is an error, and is never replaced. Files that every start or the agent writes anyway are only
//! removed if they are damaged.

mod secrets;
#[cfg(test)]
mod tests;

use crate::agent::missing_data_message;
use anyhow::{Context as _, bail, ensure};
use bulkhead_hosting::{
    bootstrap::{self, BootstrapMode},
    files::{create_private_dir, write_atomically},
    host_config::{DIR_NAME, DistributedConfig, OVERRIDE_FILES, load_received},
    host_dir::{self, HostDir, HostIdentity},
    protocol::{CONTROL_PLANE_PROCESS, HostDesiredState, NodeRef, ROUTER_PROCESS, STANDALONE_NAME, is_standalone_az},
    server_state::{InternalAddresses, ServerState},
    takeover,
};
use bulkhead_model::FleetId;
use bulkhead_service::env::Rng;
use serde::de::DeserializeOwned;
use std::{
    fs,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

fn node_dir(host_dir: &HostDir) -> PathBuf {
    host_dir.file_path(&format!("nodes/{STANDALONE_NAME}-1"))
}

/// Returns whether a standalone server has run in the directory, whatever `server.json` says.
pub fn has_traces_of_server(host_dir: &HostDir) -> anyhow::Result<bool> {
    if let Ok(Some(identity)) = host_dir.load_identity() {
        return Ok(is_standalone_az(&identity.az));
    }
    let has_token = read(&host_dir.token_file())?.is_some_and(|token| secrets::is_host_token(&token));
    Ok(has_token || node_dir(host_dir).try_exists()?)
}

/// Returns whether the directory may hold data. Only an intact `server.json` can say that it does not.
pub fn is_set_up(host_dir: &HostDir) -> anyhow::Result<bool> {
    let Some(state) = read_json::<ServerState>(&host_dir.file_path("server.json"))? else {
        return has_traces_of_server(host_dir);
    };
    let has_served_clients = host_dir.file_path("router.toml").try_exists()?
        || !host_dir::sorted_dir_entries(&host_dir.file_path(ROUTER_PROCESS))?.is_empty();
    Ok(state.is_set_up || has_served_clients)
}

/// Repairs the directory, which must be locked. `fleet_address` is the option of that name.
pub fn run(host_dir: &HostDir, fleet_address: Option<IpAddr>) -> anyhow::Result<()> {
    let is_set_up = is_set_up(host_dir)?;
    if is_set_up {
        let is_in_fleet = takeover::has_begun(host_dir)?;
        secrets::repair(host_dir, is_in_fleet || fleet_address.is_some())?;
        repair_state(host_dir, is_in_fleet, fleet_address)?;
    }

    remove_unless(&host_dir.file_path("host.json"), is_json::<HostIdentity>)?;
    remove_unless(&host_dir.file_path("orders.json"), is_json::<HostDesiredState>)?;
    if !is_set_up {
        return Ok(());
    }

    remove_unless(&node_dir(host_dir).join("node.json"), is_json::<NodeRef>)?;
    remove_unless(&host_dir.file_path("router/fleet"), |text| text.trim().parse::<FleetId>().is_ok())?;
    let desired_state = host_dir.load_desired_state()?.unwrap_or_default();
    secrets::repair_revocations_and_certificate(host_dir, &desired_state.revoked_keys)?;
    repair_takeover(host_dir, &desired_state)?;
    repair_fleet_files(host_dir, desired_state.config)?;
    repair_databases(host_dir)
}

fn repair_state(host_dir: &HostDir, is_in_fleet: bool, fleet_address: Option<IpAddr>) -> anyhow::Result<()> {
    let file = host_dir.file_path("server.json");
    let state = match read_json::<ServerState>(&file)? {
        Some(state) if state.is_set_up => return Ok(()),
        Some(state) => state,
        None => {
            let identity = read_json::<HostIdentity>(&host_dir.file_path("host.json"))?;
            let ip = identity.map(|identity| identity.address).or(fleet_address);
            ensure!(
                ip.is_some() || !is_in_fleet,
                "{} is missing or damaged, so this server has lost its address. Start it with --fleet-address and the \
                 address by which the other hosts know it",
                file.display()
            );
            ServerState::new(unassigned_addresses(ip.unwrap_or(Ipv4Addr::LOCALHOST.into())))
        }
    };

    // If the last start had a fleet file and this one has none, its entry in the health report must be cleared.
    let state = ServerState { is_set_up: true, is_first_start: false, has_fleet_file: true, ..state };
    replace(&file, &serde_json::to_string_pretty(&state)?)
}

fn unassigned_addresses(ip: IpAddr) -> InternalAddresses {
    let any = SocketAddr::new(ip, 0);
    InternalAddresses {
        api: any,
        control_plane_peer: any,
        enrolment: any,
        node_s3: any,
        node_admin: any,
        node_peer: any,
        router_admin: any,
    }
}

fn repair_takeover(host_dir: &HostDir, desired_state: &HostDesiredState) -> anyhow::Result<()> {
    let file = host_dir.file_path("takeover.json");
    if !takeover::has_begun(host_dir)? || read_json::<Vec<IpAddr>>(&file)?.is_some() {
        return Ok(());
    }

    ensure!(
        desired_state.control_plane_addresses.len() > 1,
        r#"{} is damaged. Write the addresses of the three hosts to it, as ["10.0.0.1","10.0.0.2","10.0.0.3"]"#,
        file.display()
    );
    replace(&file, &serde_json::to_string(&desired_state.control_plane_addresses)?)
}

/// Restores the files of the fleet file from one of their two other copies. If both are lost too, the agent does so.
/// A file with other content stays for now, because the damage may be in the copy, and the file may be a backup key.
fn repair_fleet_files(host_dir: &HostDir, ordered: Option<DistributedConfig>) -> anyhow::Result<()> {
    let dir = host_dir.file_path(DIR_NAME);
    remove_unless(&dir.join(".received.json"), is_json::<DistributedConfig>)?;
    for name in OVERRIDE_FILES {
        remove_unless(&dir.join(name), |text| text.parse::<toml::Table>().is_ok())?;
    }

    let Some(DistributedConfig { config, .. }) = load_received(&dir)?.or(ordered) else { return Ok(()) };
    config.validate().map_err(anyhow::Error::msg)?;
    let files = config.files.iter().map(|(name, file)| (name, &file.content.0));
    for (name, content) in files.chain(&config.overrides) {
        let file = dir.join(name);
        if !content.is_empty() && read(&file)?.is_none_or(|text| text.is_empty()) {
            replace(&file, content)?;
        }
    }
    Ok(())
}

fn repair_databases(host_dir: &HostDir) -> anyhow::Result<()> {
    let data_dir = node_dir(host_dir).join("data");
    let index_dir = data_dir.join("index");
    if index_dir.try_exists()? {
        ensure!(!host_dir::sorted_dir_entries(&index_dir)?.is_empty(), "{}", missing_data_message(&index_dir));
        repair_node_file(&index_dir)?;
        bulkhead_cell::redundancy::record_standalone(&data_dir)?;
    }

    if takeover::has_begun(host_dir)? {
        return Ok(());
    }

    let control_plane_dir = host_dir.file_path(CONTROL_PLANE_PROCESS);
    let database_dir = bootstrap::database_path(&control_plane_dir);
    if BootstrapMode::load(&control_plane_dir)?.is_some() {
        return Ok(());
    }
    if host_dir::sorted_dir_entries(&database_dir)?.is_empty() {
        bail!(
            "{} is missing or empty, so this server has lost its list of accounts and its settings. The objects are \
             not affected. Put the folder back. Otherwise remove it, and run `bulkhead control-plane recover FILE` \
             with the newest snapshot in {}, or `bulkhead control-plane recover --from-cells` if there is none",
            database_dir.display(),
            host_dir.file_path("backups").display()
        );
    }
    repair_node_file(&database_dir)
}

/// Without this file, a database would count as new. It has the node's id and a number that only peers compare.
fn repair_node_file(database_dir: &Path) -> anyhow::Result<()> {
    let file = database_dir.join("NODE");
    let text = read(&file)?.unwrap_or_default();
    if text.trim_end().strip_prefix("1 ").is_some_and(|incarnation| u64::from_str_radix(incarnation, 16).is_ok()) {
        return Ok(());
    }
    replace(&file, &format!("1 {:016x}\n", Rng::from_os().u64()))
}

/// Returns `None` if the file is missing or is not text.
fn read(file: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(file) {
        Ok(text) => Ok(Some(text.trim_start_matches('\u{feff}').to_owned())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}

/// Returns `None` if the file is missing or damaged.
fn read_json<T: DeserializeOwned>(file: &Path) -> anyhow::Result<Option<T>> {
    Ok(read(file)?.and_then(|text| serde_json::from_str(&text).ok()))
}

fn is_json<T: DeserializeOwned>(text: &str) -> bool {
    serde_json::from_str::<T>(text).is_ok()
}

fn remove_unless(file: &Path, is_intact: impl FnOnce(&str) -> bool) -> anyhow::Result<()> {
    if read(file)?.is_some_and(|text| is_intact(&text)) || !file.try_exists()? {
        return Ok(());
    }
    tracing::warn!("{} is damaged, and will be generated again", file.display());
    fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))
}

fn replace(file: &Path, content: &str) -> anyhow::Result<()> {
    file.parent().map(create_private_dir).transpose()?;
    write_atomically(file, content)?;
    tracing::warn!("{} was missing or damaged, and has been generated again", file.display());
    Ok(())
}

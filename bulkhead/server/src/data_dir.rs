//! Checks and prepares the data directory, which has the layout of a host's.

use crate::regenerate;
use anyhow::{Context as _, bail, ensure};
use bulkhead_agent::{node_files, secrets::describe_certificate};
use bulkhead_api::CellNode;
use bulkhead_cli::fleet_secrets;
use bulkhead_control_plane::{
    limits::hosts::{TLS_CERTIFICATE_RENEWAL_MARGIN, TLS_CERTIFICATE_VALIDITY_DAYS},
    provision::fleet_key::FleetKey,
};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    files::{create_private_dir, to_toml, write_if_changed, write_if_missing},
    host_dir::{self, HostDir, HostIdentity},
    protocol::{CONTROL_PLANE_PROCESS, FleetSecret, NodeRef, STANDALONE_NAME, standalone_az, standalone_cell},
    server_state::{InternalAddresses, ServerState},
};
use bulkhead_model::{Blueprint, NodeId, Timestamp};
use bulkhead_service::{durable_dir, env::Clock};
use std::{
    fs::{self, File, TryLockError},
    net::IpAddr,
    path::Path,
    time::Duration,
};

const REGION: &str = "us-east-1";

/// Refuses a directory that holds anything other than a standalone server. Changes nothing.
pub fn check(dir: &Path) -> anyhow::Result<()> {
    let name = dir.display();
    ensure!(
        !dir.to_string_lossy().contains("..."),
        "{name} is a list of drives, but a standalone server uses one directory. For redundancy, see \
         docs/operators/three-servers.md"
    );
    let host_dir = HostDir::new(dir)?;
    let load_state = || ServerState::load(&host_dir).context("nothing was changed, because no server has run here");
    if regenerate::has_traces_of_server(&host_dir)? || load_state()?.is_some() {
        return Ok(());
    }

    let entries = host_dir::sorted_dir_entries(dir)?;
    let contains = |marker: &str| dir.join(marker).exists() || entries.iter().any(|entry| entry.join(marker).exists());
    if contains(".minio.sys") {
        bail!(
            "{name} holds MinIO's data, which Bulkhead cannot open. Nothing was changed. Start Bulkhead with an empty \
             directory, and copy the data as docs/operators/from-minio.md describes"
        );
    }
    if contains("dev.env") {
        bail!("{name} holds a development fleet. Start that with `bulkhead dev up`, or choose another directory");
    }

    for entry in entries {
        let entry_name = entry.file_name().unwrap_or_default().to_string_lossy();
        if entry_name.starts_with('.') || entry_name == "lost+found" || entry_name.starts_with("server.") {
            continue;
        }
        let is_empty_dir = entry.is_dir() && host_dir::sorted_dir_entries(&entry)?.is_empty();
        ensure!(
            is_empty_dir,
            "{name} contains {entry_name}, and is not the directory of a standalone server. Nothing was changed. Give \
             the directory in which the server ran before or, for a new server, an empty one"
        );
        tracing::warn!("the directory {entry_name} does not become a bucket; list it in BULKHEAD_DEFAULT_BUCKETS");
    }
    Ok(())
}

/// Creates the directory if necessary, and locks it until the returned file is dropped.
pub fn lock(dir: &Path) -> anyhow::Result<File> {
    let name = dir.display();
    let file = durable_dir::create_durably(dir).and_then(|()| File::open(dir));
    let file = file.with_context(|| format!("cannot use the data directory {name}"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!("another server is running in {name}"),
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("cannot lock {name}")),
    }
}

/// Returns the server's node. Its creation time is known only to the control plane.
pub fn node_ref(addresses: &InternalAddresses) -> NodeRef {
    let node = CellNode {
        node: NodeId(1),
        az: standalone_az(),
        s3: addresses.node_s3,
        admin: addresses.node_admin,
        peer: addresses.node_peer,
    };
    NodeRef { cell: standalone_cell(), cell_created_at: Timestamp(0), node }
}

/// Creates the secrets and directories of a new server. The databases of an interrupted first start are discarded.
pub fn initialise(host_dir: &HostDir, node: &NodeRef) -> anyhow::Result<()> {
    let control_plane_dir = host_dir.file_path(CONTROL_PLANE_PROCESS);
    host_dir::not_found_as_none(fs::remove_dir_all(&control_plane_dir))?;
    host_dir::not_found_as_none(fs::remove_file(host_dir.file_path("orders.json")))?;
    node_files::remove(host_dir, node)?;

    fleet_secrets::create(host_dir, &STANDALONE_NAME.parse()?, node.node.s3.ip())?;
    BootstrapMode::NewFleet.save(&control_plane_dir)?;
    create_private_dir(&host_dir.node_dir(node))?;
    for dir in [host_dir.file_path("nodes"), host_dir.dir.clone()] {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Records the server's current address, and issues a TLS certificate for it if necessary.
pub fn update_identity(
    host_dir: &HostDir,
    address: IpAddr,
    is_new: bool,
    clock: &Clock,
) -> anyhow::Result<HostIdentity> {
    let identity = HostIdentity {
        name: STANDALONE_NAME.parse()?,
        az: standalone_az(),
        address,
        control_plane_addresses: vec![address],
        region: REGION.into(),
        domains: vec!["localhost".into()],
        serves_cell_endpoint: false,
    };

    let is_changed = host_dir.load_identity()?.as_ref() != Some(&identity);
    let renewal_time = clock.machine_time().plus(TLS_CERTIFICATE_RENEWAL_MARGIN / 2);
    let certificate = describe_certificate(&host_dir.mutual_tls_files().certificate);
    // A certificate that lasts longer than a new one comes from a clock that was ahead, and may not be valid yet.
    let latest_expiry =
        clock.machine_time().plus(Duration::from_hours(24 * u64::from(TLS_CERTIFICATE_VALIDITY_DAYS) + 1));
    let is_usable =
        certificate.is_some_and(|certificate| (renewal_time..=latest_expiry).contains(&certificate.expires_at));
    if !is_new && (is_changed || !is_usable) {
        fleet_secrets::issue_certificate(host_dir, &identity.name, address)?;
    }
    if is_changed {
        host_dir.save_identity(&identity)?;
    }
    Ok(identity)
}

/// Writes the node's blueprint and secrets, as an agent would.
pub fn prepare_node(host_dir: &HostDir, node: &NodeRef) -> anyhow::Result<()> {
    let dir = host_dir.node_dir(node);
    write_if_changed(&dir.join("blueprint.toml"), &to_toml(&Blueprint::standalone()))?;
    let fleet_key = FleetKey::read(&host_dir.secret_file(FleetSecret::FleetKey))?;
    for (name, secret) in [
        ("admin.token", fleet_key.cell_token(&node.cell, "admin")),
        ("peer.token", fleet_key.cell_token(&node.cell, "peer")),
        ("cell.key", fleet_key.cell_key(&node.cell)),
    ] {
        write_if_missing(&dir.join(name), || secret)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_with_other_data_is_refused() {
        for (file, reason) in [
            (".minio.sys/format.json", "from-minio.md"),
            ("disk1/.minio.sys/format.json", "from-minio.md"),
            ("fleet/dev.env", "bulkhead dev up"),
            ("nodes/c1-1/cell.key", "in which the server ran before"),
        ] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            check(dir.path()).expect("an empty directory is accepted");

            let file = dir.path().join(file);
            fs::create_dir_all(file.parent().expect("a parent")).expect("writable");
            fs::write(&file, "").expect("writable");
            let error = check(dir.path()).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}

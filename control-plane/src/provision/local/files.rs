//! The files of a cell that runs on this machine: its blueprint, its admin and peer tokens, its cell key, and a
//! configuration for each node.
//!
//! Secrets are generated once, readable by their owner only, and never overwritten. The other files are rewritten as a
//! whole.

use super::{LocalConfig, endpoints};
use crate::{provision::ProvisionError, secrets};
use bulkhead_api::CellNode;
use bulkhead_hosting::files::{NodeConfig, Telemetry, create_private_dir, to_toml, write_atomically, write_if_missing};
use bulkhead_model::{Blueprint, CellId, NodeId, Timestamp};
use bulkhead_service::{env::Rng, tls::TlsConfig};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The settings of the fleet that go into the configuration of every node.
#[derive(Debug, Clone)]
pub struct FleetNodeSettings {
    /// The API addresses of the control plane.
    pub control_plane_addresses: Vec<SocketAddr>,
    /// The file with the token that cells present to the control plane.
    pub machine_token_file: PathBuf,
    /// The control plane's TLS files. The nodes run on the same machine, so they use the same certificate.
    pub tls: Option<TlsConfig>,
    pub rng: Rng,
}

/// The path of the cell's own copy of its blueprint, which never changes.
pub fn blueprint_file(cells_dir: &Path, cell: &CellId) -> PathBuf {
    cells_dir.join(cell.as_str()).join("blueprint.toml")
}

/// The directory with a node's configuration, data and log.
pub fn node_dir(cells_dir: &Path, cell: &CellId, node: NodeId) -> PathBuf {
    cells_dir.join(cell.as_str()).join(node.to_string())
}

/// Writes the configurations of `nodes`, and the cell's secrets unless they exist. Safe to retry.
pub(super) fn write_cell_files(
    config: &LocalConfig,
    fleet_settings: &FleetNodeSettings,
    cell: &CellId,
    blueprint: &Blueprint,
    nodes: &[CellNode],
) -> Result<(), ProvisionError> {
    let cell_dir = config.cells_dir.join(cell.as_str());
    create_private_dir(&cell_dir)?;
    let blueprint_file = blueprint_file(&config.cells_dir, cell);
    let ensure_secret = |name: &str| {
        let file = cell_dir.join(name);
        write_if_missing(&file, || secrets::generate_token(&fleet_settings.rng)).map(|()| file)
    };

    let key_file = cell_dir.join("cell.key");
    if is_key_lost(&cell_dir, &key_file).map_err(|reason| file_error(&cell_dir, reason))? {
        return Err(ProvisionError::KeyLost { file: key_file });
    }

    let admin_token_file = ensure_secret("admin.token")?;
    let peer_token_file = ensure_secret("peer.token")?;
    let key_file = ensure_secret("cell.key")?;
    let extra_disk_count = blueprint.data_disk_count() - u32::from(!blueprint.has_index_disk());
    for node in nodes {
        let dir = node_dir(&config.cells_dir, cell, node.node);
        create_private_dir(&dir)?;
        let text = to_toml(&NodeConfig {
            cell,
            node: node.node,
            az: node.az.as_str(),
            data: dir.join("data"),
            disks: (1..=extra_disk_count).map(|disk| dir.join("disks").join(disk.to_string())).collect(),
            s3: node.s3,
            admin: node.admin,
            peer: node.peer,
            blueprint: blueprint_file.clone(),
            admin_token_file: admin_token_file.clone(),
            peer_token_file: peer_token_file.clone(),
            cell_key_file: key_file.clone(),
            control_plane: &fleet_settings.control_plane_addresses,
            control_plane_token_file: &fleet_settings.machine_token_file,
            region: &config.region,
            domains: &config.domains,
            // Plain HTTP is safe here: in a local fleet, even non-loopback addresses belong to networks within this
            // machine.
            plain_http: !node.s3.ip().is_loopback() && fleet_settings.tls.is_none(),
            telemetry: Telemetry { otlp_endpoint: config.otlp_endpoint.as_deref() },
            tls: fleet_settings.tls.as_ref(),
        });

        let file = dir.join("config.toml");
        write_atomically(&file, &text)?;
        endpoints::configure(&config.cells_dir, &file, node.s3)?;
    }

    Ok(())
}

/// Returns whether the file with the cell key is missing although a node already has an index that contains secrets
/// encrypted with that key.
fn is_key_lost(cell_dir: &Path, key_file: &Path) -> io::Result<bool> {
    if !key_file.try_exists()? {
        for node_entry in entries(cell_dir)? {
            if entries(&node_entry.path().join("data"))?.iter().any(|entry| entry.file_name() == "index") {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Marks a cell's file system directory with the time at which the cell was requested, which distinguishes it from
/// every other cell of that name.
///
/// # Errors
/// Returns [`ProvisionError::DirBelongsToOtherCell`] if the directory belongs to another cell. If `is_new_cell` is set,
/// an unmarked directory that has data also counts as another cell's, because older builds wrote no marker.
pub fn mark_cell_dir_owner(cell_dir: &Path, requested_at: Timestamp, is_new_cell: bool) -> Result<(), ProvisionError> {
    let marker_file = cell_dir.join("requested");
    match fs::read_to_string(&marker_file) {
        Ok(text) if text.trim() == requested_at.0.to_string() => Ok(()),
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                && !(is_new_cell && has_data(cell_dir).map_err(|reason| file_error(cell_dir, reason))?) =>
        {
            create_private_dir(cell_dir)?;
            Ok(write_atomically(&marker_file, &format!("{}\n", requested_at.0))?)
        }
        Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(file_error(&marker_file, reason)),
        Ok(_) | Err(_) => Err(ProvisionError::DirBelongsToOtherCell { cell_dir: cell_dir.into() }),
    }
}

/// Returns the time in the marker file that [`mark_cell_dir_owner`] wrote, or `None` if it cannot be read.
pub fn requested_at(cell_dir: &Path) -> Option<Timestamp> {
    fs::read_to_string(cell_dir.join("requested")).ok()?.trim().parse().ok().map(Timestamp)
}

/// Whether a node has ever run in this directory. An empty file system, which may be mounted before a node's first
/// start, does not count as data.
fn has_data(cell_dir: &Path) -> io::Result<bool> {
    for node_entry in entries(cell_dir)? {
        if entries(&node_entry.path().join("data"))?.iter().any(|entry| entry.file_name() != "lost+found") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The entries of a directory; none if there is no such directory.
fn entries(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.collect(),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn file_error(file: &Path, reason: io::Error) -> ProvisionError {
    ProvisionError::File { file: file.to_owned(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::BLUEPRINT;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn cell_writes_only_into_its_own_directory() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cell_dir = dir.path().join("c1");
        for _ in 0..2 {
            mark_cell_dir_owner(&cell_dir, Timestamp(5), true).expect("the same cell can mark its directory twice");
        }

        let error = mark_cell_dir_owner(&cell_dir, Timestamp(6), true)
            .expect_err("the directory belongs to another cell")
            .to_string();
        assert!(error.contains("--from-cells"), "{error}");
        fs::remove_file(cell_dir.join("requested")).expect("written");
        fs::create_dir_all(cell_dir.join("1/data/lost+found")).expect("writable");
        mark_cell_dir_owner(&cell_dir, Timestamp(5), true)
            .expect("an empty mounted file system does not count as data");
        fs::remove_file(cell_dir.join("requested")).expect("written");
        fs::create_dir(cell_dir.join("1/data/index")).expect("writable");
        assert!(
            mark_cell_dir_owner(&cell_dir, Timestamp(5), true).is_err(),
            "a new cell must not take over a directory that has data"
        );
        fs::remove_dir_all(cell_dir.join("1")).expect("writable");
        fs::create_dir(cell_dir.join("1")).expect("writable");
        std::os::unix::fs::symlink("data", cell_dir.join("1/data")).expect("writable");

        let read_error =
            mark_cell_dir_owner(&cell_dir, Timestamp(5), true).expect_err("an unreadable directory may contain data");
        assert!(matches!(read_error, ProvisionError::File { .. }), "{read_error}");
        mark_cell_dir_owner(&cell_dir, Timestamp(5), false)
            .expect("an existing cell may mark a directory that an older build created");
        assert!(mark_cell_dir_owner(&cell_dir, Timestamp(6), false).is_err());
    }

    #[test]
    fn secrets_are_private_and_are_not_overwritten() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = LocalConfig {
            binaries_dir: dir.path().into(),
            domains: vec!["localhost".into()],
            ..crate::testing::local_config(dir.path())
        };

        let fleet_settings = FleetNodeSettings {
            control_plane_addresses: vec!["127.0.0.1:9002".parse().expect("an address")],
            machine_token_file: dir.path().join("machine.token"),
            tls: Some(TlsConfig {
                certificate: "/t/fleet.crt".into(),
                key: "/t/fleet.key".into(),
                ca: "/t/ca.crt".into(),
            }),
            rng: Rng::from_seed(1),
        };

        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        let nodes = super::super::plan::plan_nodes(&blueprint, 9100, &[], |_| true).expect("ports");
        let cell: CellId = "c1".parse().expect("a valid name");
        let write = || write_cell_files(&config, &fleet_settings, &cell, &blueprint, &nodes).expect("writable");
        write();

        let key_file = config.cells_dir.join("c1/cell.key");
        let original_key = fs::read_to_string(&key_file).expect("written");
        write();
        assert_eq!(fs::read_to_string(&key_file).expect("written"), original_key);
        assert_eq!(original_key.len(), 64);
        assert_eq!(fs::metadata(&key_file).expect("written").permissions().mode() & 0o777, 0o600);
        fs::create_dir_all(config.cells_dir.join("c1/2/data/index")).expect("writable");
        fs::remove_file(&key_file).expect("written");

        let result = write_cell_files(&config, &fleet_settings, &cell, &blueprint, &nodes);
        assert!(matches!(result, Err(ProvisionError::KeyLost { .. })) && !key_file.exists(), "{result:?}");
        let text = fs::read_to_string(config.cells_dir.join("c1/2/config.toml")).expect("written");
        for line in [
            "cell = \"c1\"",
            "node = 2",
            "az = \"az-b\"",
            "s3 = \"127.0.0.1:9103\"",
            "domains = [\"localhost\"]",
            "[tls]\ncertificate = \"/t/fleet.crt\"",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}

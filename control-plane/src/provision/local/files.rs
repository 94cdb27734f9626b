//! The files of a local cell: blueprint, tokens, key, and a configuration for each node.
//!
//! Secrets are generated once, readable by their owner only, and never overwritten. The other files are rewritten as a whole.

use super::{LocalConfig, endpoints};
use crate::{provision::ProvisionError, secrets};
use bulkhead_api::CellNode;
use bulkhead_hosting::files::{NodeConfig, Telemetry, private_dir, replace, to_toml, write_once};
use bulkhead_model::{Blueprint, CellId, NodeId, Timestamp};
use bulkhead_service::{env::Rng, tls::TlsConfig};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The settings of the fleet that go into the configuration of every node.
#[derive(Debug, Clone)]
pub struct Surroundings {
    /// The API addresses of the control plane.
    pub control_plane: Vec<SocketAddr>,
    /// The file with the token that cells present to the control plane.
    pub machine_token_file: PathBuf,
    /// The certificate of the control plane: nodes on the same machine use it too.
    pub tls: Option<TlsConfig>,
    pub rng: Rng,
}

/// The path of the cell's own copy of its blueprint, which never changes.
pub fn blueprint_file(cells: &Path, cell: &CellId) -> PathBuf {
    cells.join(cell.as_str()).join("blueprint.toml")
}

/// The directory with a node's configuration, data and log.
pub fn node_dir(cells: &Path, cell: &CellId, node: NodeId) -> PathBuf {
    cells.join(cell.as_str()).join(node.to_string())
}

/// Writes the configurations of `nodes`, and the cell's secrets unless they exist. May be repeated.
pub(super) fn write_cell(
    config: &LocalConfig,
    surroundings: &Surroundings,
    cell: &CellId,
    blueprint: &Blueprint,
    nodes: &[CellNode],
) -> Result<(), ProvisionError> {
    let home = config.dir.join(cell.as_str());
    private_dir(&home)?;
    let blueprint_file = blueprint_file(&config.dir, cell);
    let secret = |name: &str| {
        let file = home.join(name);
        write_once(&file, || secrets::token(&surroundings.rng)).map(|()| file)
    };
    let key = home.join("cell.key");
    if is_key_lost(&home, &key).map_err(|why| failed(&home, why))? {
        return Err(ProvisionError::KeyLost { file: key });
    }
    let admin = secret("admin.token")?;
    let peer = secret("peer.token")?;
    let key = secret("cell.key")?;
    let further_disks = blueprint.data_disks() - u32::from(!blueprint.has_index_disk());
    for node in nodes {
        let dir = node_dir(&config.dir, cell, node.node);
        private_dir(&dir)?;
        let text = to_toml(&NodeConfig {
            cell,
            node: node.node,
            az: node.az.as_str(),
            data: dir.join("data"),
            disks: (1..=further_disks).map(|disk| dir.join("disks").join(disk.to_string())).collect(),
            s3: node.s3,
            admin: node.admin,
            peer: node.peer,
            blueprint: blueprint_file.clone(),
            admin_token_file: admin.clone(),
            peer_token_file: peer.clone(),
            cell_key_file: key.clone(),
            control_plane: &surroundings.control_plane,
            control_plane_token_file: &surroundings.machine_token_file,
            region: &config.region,
            domains: &config.domains,
            // Other addresses than loopback are in networks of this machine too.
            plain_http: !node.s3.ip().is_loopback() && surroundings.tls.is_none(),
            telemetry: Telemetry { otlp_endpoint: config.otlp_endpoint.as_deref() },
            tls: surroundings.tls.as_ref(),
        });
        let file = dir.join("config.toml");
        replace(&file, &text)?;
        endpoints::configure(&config.dir, &file, node.s3)?;
    }
    Ok(())
}

/// Whether a node has an index although the key that encrypts it is missing.
fn is_key_lost(home: &Path, key: &Path) -> io::Result<bool> {
    if !key.try_exists()? {
        for node in entries(home)? {
            if entries(&node.path().join("data"))?.iter().any(|entry| entry.file_name() == "index") {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Marks the directory of a cell with the time at which the cell was requested, which tells it from every other cell of that name.
///
/// # Errors
/// [`ProvisionError::OtherCell`] when it belongs to another cell. With `is_new`, one without a mark that has data does too: older builds left no mark.
pub fn claim(home: &Path, requested: Timestamp, is_new: bool) -> Result<(), ProvisionError> {
    let mark = home.join("requested");
    match fs::read_to_string(&mark) {
        Ok(text) if text.trim() == requested.0.to_string() => Ok(()),
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                && !(is_new && has_data(home).map_err(|why| failed(home, why))?) =>
        {
            private_dir(home)?;
            Ok(replace(&mark, &format!("{}\n", requested.0))?)
        }
        Err(why) if why.kind() != io::ErrorKind::NotFound => Err(failed(&mark, why)),
        Ok(_) | Err(_) => Err(ProvisionError::OtherCell { home: home.into() }),
    }
}

/// The time in the mark that [`claim`] has written; `None` if it cannot be read.
pub fn requested(home: &Path) -> Option<Timestamp> {
    fs::read_to_string(home.join("requested")).ok()?.trim().parse().ok().map(Timestamp)
}

/// Whether a node has ever run below this directory. An empty file system may be mounted for the data of a node before its first start.
fn has_data(home: &Path) -> io::Result<bool> {
    for node in entries(home)? {
        if entries(&node.path().join("data"))?.iter().any(|entry| entry.file_name() != "lost+found") {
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

fn failed(file: &Path, why: io::Error) -> ProvisionError {
    ProvisionError::File { file: file.to_owned(), why }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::BLUEPRINT;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_cell_writes_only_into_a_directory_of_its_own() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let home = dir.path().join("c1");
        for _ in 0..2 {
            claim(&home, Timestamp(5), true).expect("new, then its own");
        }
        let error = claim(&home, Timestamp(6), true).expect_err("another cell's").to_string();
        assert!(error.contains("--from-cells"), "{error}");
        fs::remove_file(home.join("requested")).expect("written");
        fs::create_dir_all(home.join("1/data/lost+found")).expect("writable");
        claim(&home, Timestamp(5), true).expect("an empty file system is mounted for its data");
        fs::remove_file(home.join("requested")).expect("written");
        fs::create_dir(home.join("1/data/index")).expect("writable");
        assert!(claim(&home, Timestamp(5), true).is_err(), "a new cell has no data");
        fs::remove_dir_all(home.join("1")).expect("writable");
        fs::create_dir(home.join("1")).expect("writable");
        std::os::unix::fs::symlink("data", home.join("1/data")).expect("writable");
        let unread = claim(&home, Timestamp(5), true).expect_err("what cannot be read may be data");
        assert!(matches!(unread, ProvisionError::File { .. }), "{unread}");
        claim(&home, Timestamp(5), false).expect("a cell that an older build made");
        assert!(claim(&home, Timestamp(6), false).is_err());
    }

    #[test]
    fn secrets_are_private_and_survive_a_second_preparation() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = LocalConfig {
            dir: dir.path().join("cells"),
            run: dir.path().join("run"),
            binaries: dir.path().into(),
            port_base: 9100,
            hosts: Vec::new(),
            region: "us-east-1".into(),
            domains: vec!["localhost".into()],
            otlp_endpoint: None,
        };
        let surroundings = Surroundings {
            control_plane: vec!["127.0.0.1:9002".parse().expect("an address")],
            machine_token_file: dir.path().join("machine.token"),
            tls: Some(TlsConfig {
                certificate: "/t/fleet.crt".into(),
                key: "/t/fleet.key".into(),
                ca: "/t/ca.crt".into(),
            }),
            rng: Rng::from_seed(1),
        };
        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        let nodes = super::super::plan::nodes(&blueprint, 9100, &[], |_| true).expect("ports");
        let cell: CellId = "c1".parse().expect("a label");
        let write = || write_cell(&config, &surroundings, &cell, &blueprint, &nodes).expect("writable");
        write();
        let secret = config.dir.join("c1/cell.key");
        let before = fs::read_to_string(&secret).expect("written");
        write();
        assert_eq!(fs::read_to_string(&secret).expect("written"), before);
        assert_eq!(before.len(), 64);
        assert_eq!(fs::metadata(&secret).expect("written").permissions().mode() & 0o777, 0o600);
        fs::create_dir_all(config.dir.join("c1/2/data/index")).expect("writable");
        fs::remove_file(&secret).expect("written");
        let lost = write_cell(&config, &surroundings, &cell, &blueprint, &nodes);
        assert!(matches!(lost, Err(ProvisionError::KeyLost { .. })) && !secret.exists(), "{lost:?}");
        let text = fs::read_to_string(config.dir.join("c1/2/config.toml")).expect("written");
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

//! The data directory of a host (a server that has joined a fleet). It has the same layout as that of `dev up`, so the
//! commands that take `--data` work on it.
//!
//! The host's *orders* are the desired state that the control plane last sent to it.
//!
//! ```text
//! host.json  host.token  orders.json      the host's identity and its last orders
//! tls/  *.token  *.key                    its certificates, and the secrets that its roles need
//! fleet.d/                                the configuration that all hosts share, with its certificates and keys
//! builds/BUILD/  run/                     programs, and a record of each started process
//! control-plane/  router/  nodes/c1-2/    data; configurations and logs are next to them
//! disks/NAME/                             mount points of additional disks, with chunks in c1-2/ or an index in
//!                                         c1-2.index/
//! ```

use crate::{
    error::{HostError, io_error_at},
    files,
    process::ProcessManager,
    protocol::{FleetSecret, HostDesiredState, NodeRef},
};
use bulkhead_model::{Az, HostName};
use bulkhead_service::{access::Role, tls::TlsConfig};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    fs, io,
    net::IpAddr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

pub use bulkhead_service::durable::not_found_as_none;

/// The host directory that the packaged service uses.
pub const DEFAULT_DIR: &str = "/var/lib/bulkhead/host";

/// The identity of a host. Written when the host joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostIdentity {
    pub name: HostName,
    pub az: Az,
    pub address: IpAddr,
    /// The addresses of the control plane at the time of joining.
    #[serde(rename = "control_plane")]
    pub control_plane_addresses: Vec<IpAddr>,
    pub region: String,
    pub domains: Vec<String>,
    /// Whether the host's nodes serve cell endpoints (S3 listeners that bypass the routers). False if the host joined
    /// before that feature existed, because its firewall may not cover their ports.
    #[serde(default)]
    #[serde(rename = "opens_endpoint")]
    pub serves_cell_endpoint: bool,
}

#[derive(Debug, Clone)]
pub struct HostDir {
    pub dir: PathBuf,
}

impl HostDir {
    /// Returns whether a file lies in this directory, after following symbolic links.
    pub fn contains(&self, file: &Path) -> bool {
        let resolve = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        resolve(file).starts_with(resolve(&self.dir))
    }

    /// # Errors
    /// Fails if the working directory no longer exists.
    pub fn new(dir: &Path) -> Result<Self, HostError> {
        Ok(Self { dir: std::path::absolute(dir).map_err(io_error_at(dir))? })
    }

    /// Returns whether `dir` is the data directory of a host.
    pub fn exists_at(dir: &Path) -> bool {
        dir.join("host.json").exists()
    }

    pub fn file_path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub fn token_file(&self) -> PathBuf {
        self.file_path("host.token")
    }

    /// The token of this host's transfer worker. The file is not named `worker.token`, because a control plane on this
    /// host would accept the token in that file from any worker.
    pub fn worker_token_file(&self) -> PathBuf {
        self.file_path("host-worker.token")
    }

    pub fn mutual_tls_files(&self) -> TlsConfig {
        tls_files(&self.dir)
    }

    /// Lists the certificates that the host has for the roles of its processes.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn role_certificates(&self) -> Result<Vec<(Role, PathBuf)>, HostError> {
        let parse = |file: PathBuf| {
            let role = file.file_name()?.to_str()?.strip_prefix("fleet.")?.strip_suffix(".crt")?.parse().ok()?;
            Some((role, file))
        };
        Ok(sorted_dir_entries(&self.file_path("tls"))?.into_iter().filter_map(parse).collect())
    }

    pub fn secret_file(&self, secret: FleetSecret) -> PathBuf {
        self.file_path(match secret {
            FleetSecret::MachineToken => "machine.token",
            FleetSecret::AcmeKey => "acme.key",
            FleetSecret::AdminToken => "admin.token",
            FleetSecret::PeerToken => "peer.token",
            FleetSecret::CertificationKey => "certify.key",
            FleetSecret::FleetKey => "fleet.key",
            FleetSecret::CaKey => "tls/ca.key",
        })
    }

    pub fn process_manager(&self) -> ProcessManager {
        ProcessManager::for_dedicated_machine(self.file_path("run"))
    }

    pub fn node_dir(&self, node: &NodeRef) -> PathBuf {
        self.file_path("nodes").join(node.name())
    }

    /// # Errors
    /// Fails if a file cannot be read or written. The same applies to all methods below.
    pub fn load_identity(&self) -> Result<Option<HostIdentity>, HostError> {
        read_json(&self.file_path("host.json"))
    }

    pub fn save_identity(&self, identity: &HostIdentity) -> Result<(), HostError> {
        write_json(&self.file_path("host.json"), identity)
    }

    pub fn load_desired_state(&self) -> Result<Option<HostDesiredState>, HostError> {
        read_json(&self.file_path("orders.json"))
    }

    pub fn save_desired_state(&self, desired_state: &HostDesiredState) -> Result<(), HostError> {
        write_json(&self.file_path("orders.json"), desired_state)
    }

    /// Makes the host's processes refuse these keys too.
    pub fn add_revoked_keys(&self, digests: &[String]) -> Result<(), HostError> {
        add_revoked_keys(&self.mutual_tls_files(), digests)
    }

    /// Returns the most recently received addresses of the control plane.
    pub fn control_plane_addresses(&self, identity: &HostIdentity) -> Result<Vec<IpAddr>, HostError> {
        Ok(self.load_desired_state()?.map_or_else(
            || identity.control_plane_addresses.clone(),
            |desired_state| desired_state.control_plane_addresses,
        ))
    }

    /// Lists the cell nodes that have a directory on this host.
    pub fn nodes(&self) -> Result<Vec<NodeRef>, HostError> {
        let mut nodes = Vec::new();
        for dir in sorted_dir_entries(&self.file_path("nodes"))? {
            nodes.extend(read_json::<NodeRef>(&dir.join("node.json"))?);
        }
        Ok(nodes)
    }

    /// Lists the directories in `disks/`, whether or not a disk is mounted on them.
    pub fn mount_points(&self) -> Result<Vec<PathBuf>, HostError> {
        sorted_dir_entries(&self.file_path("disks"))
    }

    /// Returns the additional disks that are mounted. A disk whose metadata cannot be read is omitted.
    pub fn mounted_disks(&self) -> Result<Vec<PathBuf>, HostError> {
        let device = |dir: &Path| dir.metadata().map(|metadata| metadata.dev());
        let host_dir_device = device(&self.dir).map_err(io_error_at(&self.dir))?;
        Ok(self
            .mount_points()?
            .into_iter()
            .filter(|dir| device(dir).is_ok_and(|device| device != host_dir_device))
            .collect())
    }
}

/// Lists the entries of a directory, sorted by name. Returns an empty list if the directory does not exist.
pub fn sorted_dir_entries(dir: &Path) -> Result<Vec<PathBuf>, HostError> {
    let listing =
        fs::read_dir(dir).and_then(|read_dir| read_dir.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    let mut entries = not_found_as_none(listing).map_err(io_error_at(dir))?.unwrap_or_default();
    entries.sort_unstable();
    Ok(entries)
}

/// Reads a text file without its byte order mark. Returns `None` if the file does not exist.
pub fn read_text(file: &Path) -> Result<Option<String>, HostError> {
    not_found_as_none(fs::read_to_string(file).map(|text| text.trim_start_matches('\u{feff}').to_owned()))
        .map_err(io_error_at(file))
}

pub fn read_json<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, HostError> {
    let parsed = read_text(file)?.map(|text| serde_json::from_str(&text)).transpose();
    parsed.map_err(|reason| HostError::InvalidFile { file: file.to_owned(), reason: reason.to_string() })
}

pub fn write_json<T: Serialize>(file: &Path, value: &T) -> Result<(), HostError> {
    files::write_atomically(file, &serde_json::to_string_pretty(value).expect("plain data with string keys"))
}

/// Returns the paths of the mutual TLS certificate, key and CA below a data directory.
pub fn tls_files(data_dir: &Path) -> TlsConfig {
    let file = |name: &str| data_dir.join("tls").join(name);
    TlsConfig { certificate: file("fleet.crt"), key: file("fleet.key"), ca: file("ca.crt") }
}

/// Makes the processes that use `tls` refuse these keys too. Keys are never removed, because a recovered directory may
/// not know all of them. The file may be a link, in case the CA's directory is read-only.
pub fn add_revoked_keys(tls: &TlsConfig, digests: &[String]) -> Result<(), HostError> {
    let mut file = tls.revoked_keys_file();
    if file.is_symlink() {
        let target = fs::read_link(&file).map_err(io_error_at(&file))?;
        file.set_file_name(target);
    }

    let text = read_text(&file)?.unwrap_or_default();
    let listed: BTreeSet<_> = text.lines().collect();
    let added: Vec<_> = digests.iter().map(String::as_str).filter(|digest| !listed.contains(digest)).collect();
    if added.is_empty() {
        return Ok(());
    }

    let lines: Vec<_> = text.lines().chain(added).collect();
    files::write_atomically(&file, &(lines.join("\n") + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_keys_are_added_once_and_never_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let host_dir = HostDir::new(dir.path()).expect("an absolute path");
        fs::create_dir(dir.path().join("tls")).expect("writable");
        for digests in [&["a", "b"][..], &[], &["b", "c"]] {
            let digests: Vec<_> = digests.iter().map(ToString::to_string).collect();
            host_dir.add_revoked_keys(&digests).expect("writable");
        }

        assert_eq!(fs::read_to_string(dir.path().join("tls/ca.revoked")).expect("readable"), "a\nb\nc\n");
    }

    #[test]
    fn token_file_may_start_with_byte_order_mark() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("host.token");
        files::write_atomically(&file, "\u{feff}h1.secret").expect("writable");
        assert_eq!(read_text(&file).expect("readable").as_deref(), Some("h1.secret"));
    }
}

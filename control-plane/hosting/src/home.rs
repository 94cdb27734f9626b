//! The directory of a host. It is laid out like that of `dev up`, so the commands that take `--data` work on it.
//!
//! ```text
//! host.json  host.token  orders.json      the host's identity and its last orders
//! tls/  *.token  *.key                    its certificate, and the secrets that its roles need
//! builds/BUILD/  run/                     programs, and the run files of processes
//! control-plane/  router/  nodes/c1-2/    data; configurations and logs are next to them
//! disks/NAME/                             mount points of further disks
//! ```

use crate::{
    error::{HostError, at},
    files,
    process::Processes,
    wire::{FleetSecret, NodeRef, Orders},
};
use bulkhead_model::{Az, HostName};
use bulkhead_service::tls::TlsConfig;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs, io,
    net::IpAddr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Where the package's service has it.
pub const DEFAULT: &str = "/var/lib/bulkhead/host";

/// Who a host is. Written when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub name: HostName,
    pub az: Az,
    pub address: IpAddr,
    /// Where the control plane was then.
    pub control_plane: Vec<IpAddr>,
    pub region: String,
    pub domains: Vec<String>,
    /// False if the host joined before cell endpoints existed, so that its firewall may not cover their ports.
    #[serde(default)]
    pub opens_endpoint: bool,
}

#[derive(Debug, Clone)]
pub struct Home {
    pub dir: PathBuf,
}

impl Home {
    /// # Errors
    /// When the working directory is gone.
    pub fn new(dir: &Path) -> Result<Self, HostError> {
        Ok(Self { dir: std::path::absolute(dir).map_err(at(dir))? })
    }

    /// Whether a directory is that of a host.
    pub fn is_at(dir: &Path) -> bool {
        dir.join("host.json").exists()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub fn token(&self) -> PathBuf {
        self.file("host.token")
    }

    /// Not named `worker.token`, because a control plane on this host would accept that token for any worker.
    pub fn worker_token(&self) -> PathBuf {
        self.file("host-worker.token")
    }

    pub fn tls(&self) -> TlsConfig {
        tls_files(&self.dir)
    }

    pub fn secret(&self, secret: FleetSecret) -> PathBuf {
        self.file(match secret {
            FleetSecret::MachineToken => "machine.token",
            FleetSecret::AcmeKey => "acme.key",
            FleetSecret::AdminToken => "admin.token",
            FleetSecret::PeerToken => "peer.token",
            FleetSecret::CertificationKey => "certify.key",
            FleetSecret::FleetKey => "fleet.key",
            FleetSecret::CaKey => "tls/ca.key",
        })
    }

    pub fn processes(&self) -> Processes {
        Processes::dedicated(self.file("run"))
    }

    pub fn node(&self, node: &NodeRef) -> PathBuf {
        self.file("nodes").join(node.name())
    }

    /// # Errors
    /// When a file cannot be read or written. The same holds for all calls below.
    pub fn identity(&self) -> Result<Option<Identity>, HostError> {
        read(&self.file("host.json"))
    }

    pub fn save_identity(&self, identity: &Identity) -> Result<(), HostError> {
        write(&self.file("host.json"), identity)
    }

    pub fn orders(&self) -> Result<Option<Orders>, HostError> {
        read(&self.file("orders.json"))
    }

    pub fn save_orders(&self, orders: &Orders) -> Result<(), HostError> {
        write(&self.file("orders.json"), orders)
    }

    /// The addresses of the control plane, as last heard.
    pub fn control_plane(&self, identity: &Identity) -> Result<Vec<IpAddr>, HostError> {
        Ok(self.orders()?.map_or_else(|| identity.control_plane.clone(), |orders| orders.control_plane))
    }

    /// The nodes that have a directory here.
    pub fn nodes(&self) -> Result<Vec<NodeRef>, HostError> {
        let mut nodes = Vec::new();
        for dir in entries(&self.file("nodes"))? {
            nodes.extend(read::<NodeRef>(&dir.join("node.json"))?);
        }
        Ok(nodes)
    }

    /// The directories below `disks`, mounted or not.
    pub fn mount_points(&self) -> Result<Vec<PathBuf>, HostError> {
        entries(&self.file("disks"))
    }

    /// The further disks that are mounted. One that cannot be looked at is left out.
    pub fn disks(&self) -> Result<Vec<PathBuf>, HostError> {
        let device = |dir: &Path| dir.metadata().map(|found| found.dev());
        let own = device(&self.dir).map_err(at(&self.dir))?;
        Ok(self.mount_points()?.into_iter().filter(|dir| device(dir).is_ok_and(|device| device != own)).collect())
    }
}

/// The entries of a directory in the order of their names; none if there is no such directory.
pub fn entries(dir: &Path) -> Result<Vec<PathBuf>, HostError> {
    let listed = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    let mut entries = absent_is_none(listed).map_err(at(dir))?.unwrap_or_default();
    entries.sort_unstable();
    Ok(entries)
}

pub fn absent_is_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads a text file without its byte order mark. Returns `None` if the file does not exist.
pub fn text(file: &Path) -> Result<Option<String>, HostError> {
    absent_is_none(fs::read_to_string(file).map(|text| text.trim_start_matches('\u{feff}').to_owned()))
        .map_err(at(file))
}

pub fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, HostError> {
    let parsed = text(file)?.map(|text| serde_json::from_str(&text)).transpose();
    parsed.map_err(|why| HostError::Invalid { file: file.to_owned(), why: why.to_string() })
}

pub fn write<T: Serialize>(file: &Path, value: &T) -> Result<(), HostError> {
    files::replace(file, &serde_json::to_string_pretty(value).expect("plain data with string keys"))
}

/// The paths of a fleet's certificates, below its data directory.
pub fn tls_files(data: &Path) -> TlsConfig {
    let file = |name: &str| data.join("tls").join(name);
    TlsConfig { certificate: file("fleet.crt"), key: file("fleet.key"), ca: file("ca.crt") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_may_start_with_a_byte_order_mark() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("host.token");
        files::replace(&file, "\u{feff}h1.secret").expect("writable");
        assert_eq!(text(&file).expect("readable").as_deref(), Some("h1.secret"));
    }
}

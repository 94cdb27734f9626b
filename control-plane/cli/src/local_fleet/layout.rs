//! The files and ports of a fleet on this machine: files are below the data directory, ports above the router's S3 port.

use super::{DevError, certificates};
use bulkhead_hosting::{
    process::{Spec, addresses},
    run_file::Role,
};
use bulkhead_model::{Az, NodeId, text::without_bom};
use bulkhead_service::tls::TlsConfig;
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    str::FromStr,
};

/// The router's S3 port when none is given.
const DEFAULT_PORT: u16 = 9000;
/// The first port of cells, counted from the router's S3 port.
const CELLS_ABOVE: u16 = 10;
/// Ports reserved above the router's S3 port: enough for eleven cells of the `dev` blueprint.
const PORTS: u16 = 110;

/// The layout of one fleet.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The data directory, absolute.
    pub data: PathBuf,
    /// The router's S3 port.
    pub port: u16,
    /// The directory with the server binaries, absolute.
    pub binaries: PathBuf,
    /// The address that router and control plane listen on.
    pub host: IpAddr,
    /// The addresses that a cell's nodes listen on, in turn. If empty, all listen on the loopback interface.
    pub node_hosts: Vec<IpAddr>,
    /// Nodes of the control plane: one, or three.
    pub control_planes: u64,
}

impl Layout {
    /// The layout of a data directory, with the port it was set up with, else `port`, else the default.
    ///
    /// # Errors
    /// When the directory was set up with another port, or a path cannot be resolved.
    pub fn resolve(data: &Path, port: Option<u16>) -> Result<Self, DevError> {
        let absolute = |path: &Path| std::path::absolute(path).map_err(|why| DevError::File { file: path.into(), why });
        let data = absolute(data)?;
        let was = read_number(&data.join("port"))?;
        let port = match (was, port) {
            (Some(was), Some(asked)) if was != asked => return Err(DevError::OtherPort { data, was, asked }),
            (Some(port), _) | (None, Some(port)) => port,
            (None, None) => DEFAULT_PORT,
        };
        if port > u16::MAX - PORTS {
            return Err(DevError::PortTooHigh { port, max: u16::MAX - PORTS });
        }
        let program = std::env::current_exe().map_err(|why| DevError::File { file: "bulkhead".into(), why })?;
        let binaries = program.parent().map(Path::to_owned).unwrap_or_default();
        let control_planes = read_number(&data.join("control-planes"))?.unwrap_or(1);
        let host = Ipv4Addr::LOCALHOST.into();
        Ok(Self { data, port, binaries, host, node_hosts: Vec::new(), control_planes })
    }

    /// Sets the number of control plane nodes, if one is given.
    ///
    /// # Errors
    /// When the directory was set up with another number.
    pub fn of(mut self, control_planes: Option<u64>) -> Result<Self, DevError> {
        let Some(asked) = control_planes.filter(|asked| *asked != self.control_planes) else { return Ok(self) };
        if self.port_file().is_file() {
            return Err(DevError::OtherControlPlanes { data: self.data, was: self.control_planes, asked });
        }
        self.control_planes = asked;
        Ok(self)
    }

    /// Sets the addresses to listen on: the first for router and control plane, the others for nodes. If `hosts` is empty, nothing changes.
    #[must_use]
    pub fn on(mut self, hosts: &[IpAddr]) -> Self {
        if let Some((host, node_hosts)) = hosts.split_first() {
            self.host = *host;
            self.node_hosts = node_hosts.to_vec();
        }
        self
    }

    /// The file with the router's S3 port. It exists if the fleet was set up.
    pub fn port_file(&self) -> PathBuf {
        self.file("port")
    }

    /// The file with the number of control plane nodes.
    pub fn control_planes_file(&self) -> PathBuf {
        self.file("control-planes")
    }

    /// A file of the data directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.data.join(name)
    }

    /// The fleet's certificates, if it was set up with mutual TLS.
    pub fn tls(&self) -> Option<TlsConfig> {
        certificates::of(&self.data)
    }

    /// The address for S3 requests.
    pub fn router_s3(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port)
    }

    /// The address for S3 requests over TLS.
    pub fn router_s3_tls(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port + 8)
    }

    /// The address of the web console.
    pub fn console(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port + 9)
    }

    pub fn router_admin(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port + 1)
    }

    /// The address for DNS queries. Only one reserved port is left, so it differs from the admin address in its IP.
    pub fn dns_listen(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 2], self.dns_admin().port()))
    }

    pub fn dns_admin(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port + PORTS - 1)
    }

    /// Every node of the control plane.
    pub fn control_planes(&self) -> Vec<ControlPlane> {
        let port = |above: u16| SocketAddr::new(self.host, self.port + above);
        let all = (1..).zip(["az-a", "az-b", "az-c"]).zip([2, 4, 6]);
        let one = |((place, az), above): ((u64, &str), u16)| {
            let files = if place == 1 { "control-plane".into() } else { format!("control-plane-{place}") };
            ControlPlane {
                // A node that was replaced has another id than its place.
                node: configured_node(&self.file(&format!("{files}.toml"))).unwrap_or(NodeId(place)),
                az: az.parse().expect("a label"),
                api: port(above),
                peer: port(above + 1),
                files,
            }
        };
        all.filter(|((place, _), _)| *place <= self.control_planes).map(one).collect()
    }

    /// The API address of each control plane node.
    pub fn apis(&self) -> Vec<SocketAddr> {
        self.control_planes().iter().map(|one| one.api).collect()
    }

    /// The first port of cells.
    pub fn cells_port(&self) -> u16 {
        self.port + CELLS_ABOVE
    }

    /// How a node of the control plane is started.
    pub fn control_plane(&self, one: &ControlPlane) -> Spec {
        let listeners = addresses([("api", one.api), ("peer", one.peer)]);
        let spec = self.spec(Role::ControlPlane, &one.files, "bulkhead-control-plane", listeners);
        Spec { name: format!("control-plane-{}", one.node), node: one.node, ..spec }
    }

    /// How the router is started.
    pub fn router(&self) -> Spec {
        let mut listeners =
            addresses([("s3", self.router_s3()), ("admin", self.router_admin()), ("console", self.console())]);
        if certificates::for_clients(&self.data).is_some() {
            listeners.insert("s3-tls".into(), self.router_s3_tls());
        }
        self.spec(Role::Router, "router", "bulkhead-router", listeners)
    }

    /// How the DNS server is started, if the fleet has one.
    pub fn dns(&self) -> Option<Spec> {
        let listeners = addresses([("dns", self.dns_listen()), ("admin", self.dns_admin())]);
        self.file("dns.toml").is_file().then(|| self.spec(Role::Dns, "dns", "bulkhead-dns", listeners))
    }

    /// The ports that the worker may use, in order of preference. The first is taken only in a fleet with eleven cells.
    pub fn worker_ports(&self) -> impl Iterator<Item = u16> {
        [self.port + PORTS - 2].into_iter().chain(self.port + PORTS..=u16::MAX)
    }

    /// How the transfer worker is started.
    pub fn worker(&self, admin: SocketAddr) -> Spec {
        self.spec(Role::Worker, "worker", "bulkhead-worker", addresses([("admin", admin)]))
    }

    fn spec(
        &self,
        role: Role,
        name: &str,
        binary: &str,
        addresses: std::collections::BTreeMap<String, SocketAddr>,
    ) -> Spec {
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        Spec {
            name: format!("{name}-1"),
            role,
            cell: None,
            az: None,
            node: NodeId(1),
            argv: vec![text(self.binaries.join(binary)), "--config".into(), text(self.file(&format!("{name}.toml")))],
            addresses,
            log: self.file(&format!("{name}.log")),
        }
    }
}

/// A node of the control plane.
#[derive(Debug, Clone)]
pub struct ControlPlane {
    pub node: NodeId,
    pub az: Az,
    pub api: SocketAddr,
    pub peer: SocketAddr,
    /// The base name of its directory, configuration and log.
    pub files: String,
}

/// The id of the node in a configuration, if the file exists.
fn configured_node(file: &Path) -> Option<NodeId> {
    let config: toml::Table = toml::from_str(&fs::read_to_string(file).ok()?).ok()?;
    config.get("node")?.as_integer().and_then(|node| u64::try_from(node).ok()).map(NodeId)
}

fn read_number<N: FromStr>(file: &Path) -> Result<Option<N>, DevError> {
    match fs::read_to_string(file) {
        Ok(text) => without_bom(&text).trim().parse().map(Some).map_err(|_| DevError::File {
            file: file.into(),
            why: io::Error::new(io::ErrorKind::InvalidData, format!("{text:?} is not a valid number")),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(DevError::File { file: file.into(), why }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_keeps_its_port() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(Layout::resolve(dir.path(), None).expect("new").port, DEFAULT_PORT);
        assert_eq!(Layout::resolve(dir.path(), Some(9500)).expect("new").port, 9500);
        fs::write(dir.path().join("port"), "9500\n").expect("writable");
        assert_eq!(Layout::resolve(dir.path(), None).expect("known").port, 9500);
        let error = Layout::resolve(dir.path(), Some(9000)).expect_err("another port").to_string();
        assert!(error.contains("was set up with port 9500, but --port is 9000"), "{error}");
        assert!(matches!(Layout::resolve(&dir.path().join("x"), Some(65_500)), Err(DevError::PortTooHigh { .. })));
    }

    #[test]
    fn a_data_directory_keeps_its_number_of_control_planes() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = || Layout::resolve(dir.path(), None).expect("readable");
        assert_eq!(layout().of(None).expect("one by default").apis().len(), 1);
        let three = layout().of(Some(3)).expect("nothing is there yet");
        assert_eq!(three.apis().iter().map(SocketAddr::port).collect::<Vec<_>>(), [9002, 9004, 9006]);
        fs::write(dir.path().join("port"), "9000\n").expect("writable");
        let error = layout().of(Some(3)).expect_err("it was set up with one").to_string();
        assert!(error.contains("was set up with 1") && error.contains("--control-planes is 3"), "{error}");
        fs::write(dir.path().join("control-planes"), "3\n").expect("writable");
        assert_eq!(layout().of(None).expect("as it was").apis().len(), 3);
    }
}

//! The files and ports of a fleet on this machine. All files are in the data directory, and all ports are offsets from
//! the router's S3 port.

use super::{LocalFleetError, certificates};
use bulkhead_hosting::{
    process::{ProcessSpec, listener_addresses},
    process_record::ProcessRole,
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
/// The offset of the first cell port from the router's S3 port.
const CELL_PORTS_OFFSET: u16 = 10;
/// The number of ports that a fleet reserves, starting at the router's S3 port. This is enough for eleven cells of the
/// `dev` blueprint.
const RESERVED_PORT_COUNT: u16 = 110;

/// The paths and addresses of a local fleet.
#[derive(Debug, Clone)]
pub struct FleetLayout {
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The router's S3 port.
    pub s3_port: u16,
    /// The absolute path of the directory that contains the server binaries.
    pub binary_dir: PathBuf,
    /// The address that the router and the control plane listen on.
    pub listen_ip: IpAddr,
    /// The addresses that a cell's nodes listen on, assigned round-robin. If empty, all nodes listen on the loopback
    /// interface.
    pub cell_node_ips: Vec<IpAddr>,
    /// The number of control plane nodes: one or three.
    pub control_plane_node_count: u64,
}

impl FleetLayout {
    /// Returns the layout of a data directory. The port is the one that the directory was set up with, or else `port`,
    /// or else the default.
    ///
    /// # Errors
    /// Fails if the directory was set up with another port, or a path cannot be resolved.
    pub fn resolve(data_dir: &Path, port: Option<u16>) -> Result<Self, LocalFleetError> {
        let to_absolute_path =
            |path: &Path| std::path::absolute(path).map_err(|error| LocalFleetError::File { file: path.into(), error });
        let data_dir = to_absolute_path(data_dir)?;
        let existing_port = read_number(&data_dir.join("port"))?;
        let port = match (existing_port, port) {
            (Some(existing), Some(requested)) if existing != requested => {
                return Err(LocalFleetError::PortMismatch { data_dir, existing, requested });
            }
            (Some(port), _) | (None, Some(port)) => port,
            (None, None) => DEFAULT_PORT,
        };

        if port > u16::MAX - RESERVED_PORT_COUNT {
            return Err(LocalFleetError::PortTooHigh { port, max: u16::MAX - RESERVED_PORT_COUNT });
        }

        let program =
            std::env::current_exe().map_err(|error| LocalFleetError::File { file: "bulkhead".into(), error })?;
        let binary_dir = program.parent().map(Path::to_owned).unwrap_or_default();
        let control_plane_count = read_number(&data_dir.join("control-planes"))?.unwrap_or(1);
        let host = Ipv4Addr::LOCALHOST.into();
        Ok(Self {
            data_dir,
            s3_port: port,
            binary_dir,
            listen_ip: host,
            cell_node_ips: Vec::new(),
            control_plane_node_count: control_plane_count,
        })
    }

    /// Sets the number of control plane nodes, if one is given.
    ///
    /// # Errors
    /// Fails if the directory was set up with another number.
    pub fn with_control_plane_count(mut self, count: Option<u64>) -> Result<Self, LocalFleetError> {
        let Some(requested) = count.filter(|requested| *requested != self.control_plane_node_count) else {
            return Ok(self);
        };
        if self.port_file().is_file() {
            return Err(LocalFleetError::ControlPlaneCountMismatch {
                data_dir: self.data_dir,
                existing: self.control_plane_node_count,
                requested,
            });
        }

        self.control_plane_node_count = requested;
        Ok(self)
    }

    /// Sets the addresses to listen on: the first for the router and the control plane, the others for cell nodes. If
    /// `hosts` is empty, nothing changes.
    #[must_use]
    pub fn with_listen_ips(mut self, hosts: &[IpAddr]) -> Self {
        if let Some((host, node_hosts)) = hosts.split_first() {
            self.listen_ip = *host;
            self.cell_node_ips = node_hosts.to_vec();
        }
        self
    }

    /// The file with the router's S3 port. It exists if the fleet was set up.
    pub fn port_file(&self) -> PathBuf {
        self.file_path("port")
    }

    /// The file with the number of control plane nodes.
    pub fn control_plane_count_file(&self) -> PathBuf {
        self.file_path("control-planes")
    }

    /// Returns the path of a file in the data directory.
    pub fn file_path(&self, name: &str) -> PathBuf {
        self.data_dir.join(name)
    }

    /// The fleet's TLS certificates, if it was set up with mutual TLS.
    pub fn mutual_tls_files(&self) -> Option<TlsConfig> {
        certificates::find_for_mutual_tls(&self.data_dir)
    }

    /// The address for S3 requests.
    pub fn router_s3_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen_ip, self.s3_port)
    }

    /// The address for S3 requests over TLS.
    pub fn router_s3_tls_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen_ip, self.s3_port + 8)
    }

    /// The address of the web console.
    pub fn console_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen_ip, self.s3_port + 9)
    }

    pub fn router_admin_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen_ip, self.s3_port + 1)
    }

    /// The address for DNS queries. There is only one reserved port left for the DNS server, so this listener uses the
    /// same port as the server's admin listener, on a different loopback address.
    pub fn dns_query_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 2], self.dns_admin_address().port()))
    }

    pub fn dns_admin_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen_ip, self.s3_port + RESERVED_PORT_COUNT - 1)
    }

    /// Every node of the control plane.
    pub fn control_plane_nodes(&self) -> Vec<ControlPlaneNode> {
        let address_at_offset = |offset: u16| SocketAddr::new(self.listen_ip, self.s3_port + offset);
        let node_layouts = (1..).zip(["az-a", "az-b", "az-c"]).zip([2, 4, 6]);
        let build_node = |((number, az), offset): ((u64, &str), u16)| {
            let file_stem = if number == 1 { "control-plane".into() } else { format!("control-plane-{number}") };
            ControlPlaneNode {
                // Prefer the id in the node's configuration file, because a replacement node has a new id that differs
                // from its position in this list.
                node: configured_node_id(&self.file_path(&format!("{file_stem}.toml"))).unwrap_or(NodeId(number)),
                az: az.parse().expect("a valid AZ name"),
                api: address_at_offset(offset),
                peer: address_at_offset(offset + 1),
                file_stem,
            }
        };

        node_layouts.filter(|((number, _), _)| *number <= self.control_plane_node_count).map(build_node).collect()
    }

    /// The API address of each control plane node.
    pub fn control_plane_api_addresses(&self) -> Vec<SocketAddr> {
        self.control_plane_nodes().iter().map(|node| node.api).collect()
    }

    /// The first port that is assigned to cell nodes.
    pub fn first_cell_port(&self) -> u16 {
        self.s3_port + CELL_PORTS_OFFSET
    }

    /// Returns the process specification of a control plane node.
    pub fn control_plane_spec(&self, node: &ControlPlaneNode) -> ProcessSpec {
        let listeners = listener_addresses([("api", node.api), ("peer", node.peer)]);
        let spec = self.process_spec(ProcessRole::ControlPlane, &node.file_stem, "bulkhead-control-plane", listeners);
        ProcessSpec { name: format!("control-plane-{}", node.node), node: node.node, ..spec }
    }

    /// Returns the process specification of the router.
    pub fn router_spec(&self) -> ProcessSpec {
        let mut listeners = listener_addresses([
            ("s3", self.router_s3_address()),
            ("admin", self.router_admin_address()),
            ("console", self.console_address()),
        ]);
        if certificates::find_for_s3(&self.data_dir).is_some() {
            listeners.insert("s3-tls".into(), self.router_s3_tls_address());
        }
        self.process_spec(ProcessRole::Router, "router", "bulkhead-router", listeners)
    }

    /// Returns the process specification of the DNS server, if the fleet has one.
    pub fn dns_spec(&self) -> Option<ProcessSpec> {
        let listeners = listener_addresses([("dns", self.dns_query_address()), ("admin", self.dns_admin_address())]);
        self.file_path("dns.toml")
            .is_file()
            .then(|| self.process_spec(ProcessRole::Dns, "dns", "bulkhead-dns", listeners))
    }

    /// The ports that the transfer worker may use, in order of preference. The first one is in the range that is
    /// reserved for cell nodes, but nodes reach it only if the fleet has its maximum of eleven cells.
    pub fn worker_ports(&self) -> impl Iterator<Item = u16> {
        [self.s3_port + RESERVED_PORT_COUNT - 2].into_iter().chain(self.s3_port + RESERVED_PORT_COUNT..=u16::MAX)
    }

    /// Returns the process specification of the transfer worker.
    pub fn worker_spec(&self, admin: SocketAddr) -> ProcessSpec {
        self.process_spec(ProcessRole::Worker, "worker", "bulkhead-worker", listener_addresses([("admin", admin)]))
    }

    fn process_spec(
        &self,
        role: ProcessRole,
        name: &str,
        binary: &str,
        addresses: std::collections::BTreeMap<String, SocketAddr>,
    ) -> ProcessSpec {
        let path_to_string = |path: PathBuf| path.to_string_lossy().into_owned();
        ProcessSpec {
            name: format!("{name}-1"),
            role,
            cell: None,
            az: None,
            node: NodeId(1),
            argv: vec![
                path_to_string(self.binary_dir.join(binary)),
                "--config".into(),
                path_to_string(self.file_path(&format!("{name}.toml"))),
            ],
            addresses,
            log_file: self.file_path(&format!("{name}.log")),
        }
    }
}

/// A node of the control plane.
#[derive(Debug, Clone)]
pub struct ControlPlaneNode {
    pub node: NodeId,
    pub az: Az,
    pub api: SocketAddr,
    pub peer: SocketAddr,
    /// The base name of the node's data directory, configuration file and log file.
    pub file_stem: String,
}

/// Reads the node id from a configuration file. Returns `None` if the file is missing or invalid.
fn configured_node_id(file: &Path) -> Option<NodeId> {
    let config: toml::Table = toml::from_str(&fs::read_to_string(file).ok()?).ok()?;
    config.get("node")?.as_integer().and_then(|node| u64::try_from(node).ok()).map(NodeId)
}

fn read_number<N: FromStr>(file: &Path) -> Result<Option<N>, LocalFleetError> {
    match fs::read_to_string(file) {
        Ok(text) => without_bom(&text).trim().parse().map(Some).map_err(|_| LocalFleetError::File {
            file: file.into(),
            error: io::Error::new(io::ErrorKind::InvalidData, format!("{text:?} is not a valid number")),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LocalFleetError::File { file: file.into(), error }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_keeps_its_port() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(
            FleetLayout::resolve(dir.path(), None).expect("a new directory uses the default port").s3_port,
            DEFAULT_PORT
        );

        assert_eq!(
            FleetLayout::resolve(dir.path(), Some(9500)).expect("a new directory accepts any port").s3_port,
            9500
        );
        fs::write(dir.path().join("port"), "9500\n").expect("writable");
        assert_eq!(FleetLayout::resolve(dir.path(), None).expect("the saved port is used").s3_port, 9500);

        let error =
            FleetLayout::resolve(dir.path(), Some(9000)).expect_err("the port differs from the saved port").to_string();
        assert!(error.contains("was set up with port 9500, but --port is 9000"), "{error}");
        assert!(matches!(
            FleetLayout::resolve(&dir.path().join("x"), Some(65_500)),
            Err(LocalFleetError::PortTooHigh { .. })
        ));
    }

    #[test]
    fn data_directory_keeps_its_control_plane_count() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = || FleetLayout::resolve(dir.path(), None).expect("readable");
        assert_eq!(
            layout().with_control_plane_count(None).expect("one by default").control_plane_api_addresses().len(),
            1
        );

        let three_node_layout =
            layout().with_control_plane_count(Some(3)).expect("a new directory accepts three nodes");
        assert_eq!(
            three_node_layout.control_plane_api_addresses().iter().map(SocketAddr::port).collect::<Vec<_>>(),
            [9002, 9004, 9006]
        );

        fs::write(dir.path().join("port"), "9000\n").expect("writable");
        let error =
            layout().with_control_plane_count(Some(3)).expect_err("the fleet was set up with one node").to_string();
        assert!(error.contains("was set up with 1") && error.contains("--control-planes is 3"), "{error}");
        fs::write(dir.path().join("control-planes"), "3\n").expect("writable");
        assert_eq!(
            layout()
                .with_control_plane_count(None)
                .expect("the saved count is used")
                .control_plane_api_addresses()
                .len(),
            3
        );
    }
}

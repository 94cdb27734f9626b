//! Generates the configuration of each process from the host's orders, then applies the operator's override files.

use bulkhead_hosting::{
    builds,
    error::HostError,
    files::{NodeConfig, Telemetry, to_toml},
    home::{self, Home, Identity},
    limits::RESTORE_DAYS,
    process::{Spec, addresses, text},
    run_file::Role,
    wire::{CONTROL_PLANE, FleetSecret, NodeRef, NodeSetup, Orders, ROUTER, WORKER, WorkerSetup, ports},
};
use bulkhead_model::NodeId;
use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};
use toml::{Table, Value, toml};

/// A process as it should run.
#[derive(Debug, Clone)]
pub struct Service {
    pub spec: Spec,
    pub config_file: PathBuf,
    pub config: String,
    /// The file of overrides, if there is one.
    pub overrides: Option<PathBuf>,
    /// Where it says whether it is ready.
    pub admin: SocketAddr,
}

/// Makes the services of one host.
pub struct Configs<'a> {
    pub home: &'a Home,
    pub identity: &'a Identity,
    pub orders: &'a Orders,
    pub overrides: &'a Path,
}

impl Configs<'_> {
    fn own(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.identity.address, port)
    }

    /// Listeners for clients use all addresses, so that they also serve a virtual one.
    pub(super) fn any(&self, port: u16) -> SocketAddr {
        let any: IpAddr = if self.identity.address.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
        SocketAddr::new(any, port)
    }

    fn apis(&self) -> Vec<SocketAddr> {
        self.orders.control_plane.iter().map(|address| SocketAddr::new(*address, ports::API)).collect()
    }

    fn file(&self, name: &str) -> String {
        text(&self.home.file(name))
    }

    fn secret(&self, secret: FleetSecret) -> String {
        text(&self.home.secret(secret))
    }

    /// # Errors
    /// When the build has no valid name, or the overrides cannot be read. The same holds for all calls below.
    #[expect(clippy::disallowed_methods, reason = "toml! unwraps inside")]
    pub fn control_plane(&self, node: NodeId) -> Result<Service, HostError> {
        let api = self.own(ports::API);
        let peer = self.own(ports::PEER);
        let identity = self.identity;
        let mut apis = self.apis();
        apis.extend(Some(api).filter(|api| !apis.contains(api)));
        let config = toml! {
            node = (node.0 as i64)
            az = (identity.az.as_str())
            data = (self.file(CONTROL_PLANE))
            api = (api.to_string())
            peer = (peer.to_string())
            apis = (texts(&apis))
            token_file = (self.secret(FleetSecret::AdminToken))
            machine_token_file = (self.secret(FleetSecret::MachineToken))
            peer_token_file = (self.secret(FleetSecret::PeerToken))
            restore_days = (RESTORE_DAYS as i64)
            [provision.hosts]
            dir = (text(&self.home.dir))
            binaries = (text(&builds::dir(self.home, self.orders.build_of(CONTROL_PLANE))?))
            enrolment = (self.own(ports::ENROLMENT).to_string())
            region = (identity.region.as_str())
            domains = (identity.domains.clone())
            [certification]
            key_file = (self.secret(FleetSecret::CertificationKey))
            [backup]
            dir = (self.file("backups"))
        };
        let spec = Spec { node, addresses: addresses([("api", api), ("peer", peer)]), ..self.spec(Role::ControlPlane) };
        self.service("control-plane", spec, self.home.file("control-plane.toml"), config, api)
    }

    #[expect(clippy::disallowed_methods, reason = "toml! unwraps inside")]
    pub fn router(&self) -> Result<Service, HostError> {
        let s3 = self.any(ports::S3);
        let admin = self.own(ports::ROUTER_ADMIN);
        let config = toml! {
            data = (self.file(ROUTER))
            s3 = (s3.to_string())
            admin = (admin.to_string())
            control_plane = (texts(&self.apis()))
            control_plane_token_file = (self.secret(FleetSecret::MachineToken))
            domains = (self.identity.domains.clone())
        };
        let spec = Spec {
            name: ROUTER.into(),
            addresses: addresses([("s3", s3), ("admin", admin)]),
            log: self.home.file("router.log"),
            ..self.spec(Role::Router)
        };
        self.service("router", spec, self.home.file("router.toml"), config, admin)
    }

    #[expect(clippy::disallowed_methods, reason = "toml! unwraps inside")]
    pub fn worker(&self, setup: &WorkerSetup) -> Result<Service, HostError> {
        let admin = self.own(ports::WORKER_ADMIN);
        let mut config = toml! {
            name = (self.identity.name.as_str())
            admin = (admin.to_string())
            control_plane = (texts(&self.apis()))
            token_file = (text(&self.home.worker_token()))
        };
        // A control plane node that is located in another region declares that region for its whole host.
        let declared = read_table(&self.overrides.join("control-plane.toml"))?;
        let declared = declared.and_then(|config| config.get("workers")?.get("region").cloned());
        config.extend(setup.region.clone().map(Value::from).or(declared).map(|region| ("region".to_owned(), region)));
        let spec = Spec {
            name: WORKER.into(),
            addresses: addresses([("admin", admin)]),
            log: self.home.file("worker.log"),
            ..self.spec(Role::Worker)
        };
        self.service("worker", spec, self.home.file("worker.toml"), config, admin)
    }

    pub fn node(&self, which: &NodeRef, setup: &NodeSetup) -> Result<Service, HostError> {
        let dir = self.home.node(which);
        let node = &which.node;
        let config = Table::try_from(NodeConfig {
            cell: &which.cell,
            node: node.node,
            az: node.az.as_str(),
            data: dir.join("data"),
            disks: self.home.disks()?.iter().map(|disk| disk.join(which.name())).collect(),
            s3: node.s3,
            admin: node.admin,
            peer: node.peer,
            blueprint: dir.join("blueprint.toml"),
            admin_token_file: dir.join("admin.token"),
            peer_token_file: dir.join("peer.token"),
            cell_key_file: dir.join("cell.key"),
            control_plane: &self.apis(),
            control_plane_token_file: &self.home.secret(FleetSecret::MachineToken),
            region: &setup.region,
            domains: &self.identity.domains,
            plain_http: false,
            telemetry: Telemetry { otlp_endpoint: None },
            tls: None,
        });
        let spec = Spec {
            name: which.name(),
            cell: Some(which.cell.clone()),
            node: node.node,
            addresses: addresses([("s3", node.s3), ("admin", node.admin), ("peer", node.peer)]),
            log: dir.join("log"),
            ..self.spec(Role::Cell)
        };
        self.service("cell", spec, dir.join("config.toml"), config.expect("it has string keys"), node.admin)
    }

    /// The fields that all processes share, with the name and the log of the control plane.
    fn spec(&self, role: Role) -> Spec {
        Spec {
            name: CONTROL_PLANE.into(),
            role,
            cell: None,
            az: Some(self.identity.az.clone()),
            node: NodeId(1),
            argv: Vec::new(),
            addresses: addresses([]),
            log: self.home.file("control-plane.log"),
        }
    }

    fn service(
        &self,
        kind: &str,
        spec: Spec,
        config_file: PathBuf,
        mut config: Table,
        admin: SocketAddr,
    ) -> Result<Service, HostError> {
        config.insert("tls".into(), Value::try_from(self.home.tls()).expect("it has string keys"));
        let file = self.overrides.join(format!("{kind}.toml"));
        let overrides = read_table(&file)?;
        let is_overridden = overrides.is_some();
        overlay(&mut config, overrides.unwrap_or_default());
        let program = builds::dir(self.home, self.orders.build_of(&spec.name))?.join(format!("bulkhead-{kind}"));
        let spec = Spec { argv: vec![text(&program), "--config".into(), text(&config_file)], ..spec };
        let config =
            format!("# Written by bulkhead-host. Changes belong into {}.\n{}", file.display(), to_toml(&config));
        Ok(Service { spec, config_file, config, overrides: is_overridden.then_some(file), admin })
    }
}

/// Returns `None` if the file does not exist.
pub(super) fn read_table(file: &Path) -> Result<Option<Table>, HostError> {
    let table = home::text(file)?.map(|text| text.parse::<Table>()).transpose();
    table.map_err(|why| HostError::Invalid { file: file.into(), why: why.to_string() })
}

fn texts(addresses: &[SocketAddr]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}

/// Tables are merged, and all other values replaced.
pub(super) fn overlay(below: &mut Table, above: Table) {
    for (key, value) in above {
        match (below.get_mut(&key), value) {
            (Some(Value::Table(below)), Value::Table(above)) => overlay(below, above),
            (_, value) => drop(below.insert(key, value)),
        }
    }
}

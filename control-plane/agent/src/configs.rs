//! Generates the configuration of each process from the desired state that the control plane sends, then applies the
//! overrides.

use super::{
    node_files,
    overrides::{Overrides, apply_overrides},
};
use bulkhead_hosting::{
    builds,
    error::HostError,
    files::{NodeConfig, Telemetry, to_toml},
    host_dir::{HostDir, HostIdentity},
    limits::DEFAULT_UNDELETE_DAYS,
    process::{ProcessSpec, listener_addresses, path_to_string},
    process_record::ProcessRole,
    protocol::{
        CONTROL_PLANE_PROCESS, FleetSecret, HostDesiredState, NodeRef, ROUTER_PROCESS, WORKER_PROCESS, WorkerSetup,
        ports,
    },
};
use bulkhead_model::NodeId;
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};
use toml::{Table, Value, toml};

/// The desired configuration of a process.
#[derive(Debug, Clone)]
pub struct DesiredProcess {
    pub spec: ProcessSpec,
    pub config_file: PathBuf,
    pub config: String,
    /// The operator's file of configuration overrides for this process, if it exists.
    pub overrides_file: Option<PathBuf>,
    /// The address at which the process reports whether it is ready.
    pub admin: SocketAddr,
    /// Selects the ports of the cell endpoint, if the process is a node that has one.
    pub endpoint_slot: Option<u8>,
}

/// Generates the configuration of each process of one host.
pub struct ConfigGenerator<'a> {
    pub host_dir: &'a HostDir,
    pub identity: &'a HostIdentity,
    pub desired_state: &'a HostDesiredState,
    pub overrides: &'a Overrides,
}

impl ConfigGenerator<'_> {
    fn own_address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.identity.address, port)
    }

    /// Returns the address for a client-facing listener. These listeners bind to all addresses, so that they also serve
    /// a virtual IP address.
    pub(super) fn wildcard_address(&self, port: u16) -> SocketAddr {
        let wildcard_address: IpAddr =
            if self.identity.address.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
        SocketAddr::new(wildcard_address, port)
    }

    fn control_plane_api_addresses(&self) -> Vec<SocketAddr> {
        self.desired_state
            .control_plane_addresses
            .iter()
            .map(|address| SocketAddr::new(*address, ports::CONTROL_PLANE_API))
            .collect()
    }

    fn file_path(&self, name: &str) -> String {
        path_to_string(&self.host_dir.file_path(name))
    }

    fn secret_path(&self, secret: FleetSecret) -> String {
        path_to_string(&self.host_dir.secret_file(secret))
    }

    /// Generates the configuration of the control-plane node.
    ///
    /// # Errors
    /// Fails if the build name is invalid or the overrides cannot be read. The same applies to the methods below.
    #[expect(clippy::disallowed_methods, reason = "the `toml!` macro calls `unwrap`")]
    pub fn control_plane(&self, node: NodeId) -> Result<DesiredProcess, HostError> {
        let api = self.own_address(ports::CONTROL_PLANE_API);
        let peer = self.own_address(ports::CONTROL_PLANE_PEER);
        let identity = self.identity;
        let mut apis = self.control_plane_api_addresses();
        apis.extend(Some(api).filter(|api| !apis.contains(api)));

        let config = toml! {
            node = (node.0 as i64)
            az = (identity.az.as_str())
            data = (self.file_path(CONTROL_PLANE_PROCESS))
            api = (api.to_string())
            peer = (peer.to_string())
            apis = (to_strings(&apis))
            token_file = (self.secret_path(FleetSecret::AdminToken))
            machine_token_file = (self.secret_path(FleetSecret::MachineToken))
            peer_token_file = (self.secret_path(FleetSecret::PeerToken))
            restore_days = (DEFAULT_UNDELETE_DAYS as i64)
            [provision.hosts]
            dir = (path_to_string(&self.host_dir.dir))
            binaries = (path_to_string(&builds::dir(self.host_dir, self.desired_state.build_of(CONTROL_PLANE_PROCESS))?))
            enrolment = (self.own_address(ports::ENROLMENT).to_string())
            region = (identity.region.as_str())
            domains = (identity.domains.clone())
            [certification]
            key_file = (self.secret_path(FleetSecret::CertificationKey))
            [backup]
            dir = (self.file_path("backups"))
        };

        let spec = ProcessSpec {
            node,
            addresses: listener_addresses([("api", api), ("peer", peer)]),
            ..self.base_spec(ProcessRole::ControlPlane)
        };

        self.build_desired_process("control-plane", spec, self.host_dir.file_path("control-plane.toml"), config, api)
    }

    #[expect(clippy::disallowed_methods, reason = "the `toml!` macro calls `unwrap`")]
    pub fn router(&self) -> Result<DesiredProcess, HostError> {
        let s3 = self.wildcard_address(ports::ROUTER_S3);
        let admin = self.own_address(ports::ROUTER_ADMIN);
        let config = toml! {
            data = (self.file_path(ROUTER_PROCESS))
            s3 = (s3.to_string())
            admin = (admin.to_string())
            control_plane = (to_strings(&self.control_plane_api_addresses()))
            control_plane_token_file = (self.secret_path(FleetSecret::MachineToken))
            domains = (self.identity.domains.clone())
        };

        let spec = ProcessSpec {
            name: ROUTER_PROCESS.into(),
            addresses: listener_addresses([("s3", s3), ("admin", admin)]),
            log_file: self.host_dir.file_path("router.log"),
            ..self.base_spec(ProcessRole::Router)
        };

        self.build_desired_process("router", spec, self.host_dir.file_path("router.toml"), config, admin)
    }

    #[expect(clippy::disallowed_methods, reason = "the `toml!` macro calls `unwrap`")]
    pub fn worker(&self, setup: &WorkerSetup) -> Result<DesiredProcess, HostError> {
        let admin = self.own_address(ports::WORKER_ADMIN);
        let mut config = toml! {
            name = (self.identity.name.as_str())
            admin = (admin.to_string())
            control_plane = (to_strings(&self.control_plane_api_addresses()))
            token_file = (path_to_string(&self.host_dir.worker_token_file()))
        };

        // If the overrides of this host's control-plane node declare a region for its workers, this worker uses that
        // region too, unless the desired state specifies one.
        let control_plane_overrides = self.overrides.read_or_empty("control-plane.toml")?;
        let declared_region = control_plane_overrides.get("workers").and_then(|workers| workers.get("region")).cloned();
        config.extend(
            setup.region.clone().map(Value::from).or(declared_region).map(|region| ("region".to_owned(), region)),
        );

        let spec = ProcessSpec {
            name: WORKER_PROCESS.into(),
            addresses: listener_addresses([("admin", admin)]),
            log_file: self.host_dir.file_path("worker.log"),
            ..self.base_spec(ProcessRole::Worker)
        };

        self.build_desired_process("worker", spec, self.host_dir.file_path("worker.toml"), config, admin)
    }

    pub fn node(&self, node_ref: &NodeRef, region: &str) -> Result<DesiredProcess, HostError> {
        let dir = self.host_dir.node_dir(node_ref);
        let node = &node_ref.node;
        let config = Table::try_from(NodeConfig {
            cell: &node_ref.cell,
            node: node.node,
            az: node.az.as_str(),
            data: dir.join("data"),
            disks: node_files::chunk_dirs(self.host_dir, node_ref)?,
            s3: node.s3,
            admin: node.admin,
            peer: node.peer,
            blueprint: dir.join("blueprint.toml"),
            admin_token_file: dir.join("admin.token"),
            peer_token_file: dir.join("peer.token"),
            cell_key_file: dir.join("cell.key"),
            control_plane: &self.control_plane_api_addresses(),
            control_plane_token_file: &self.host_dir.secret_file(FleetSecret::MachineToken),
            region,
            domains: &self.identity.domains,
            plain_http: false,
            telemetry: Telemetry { otlp_endpoint: None },
            tls: None,
        });

        let spec = ProcessSpec {
            name: node_ref.name(),
            cell: Some(node_ref.cell.clone()),
            node: node.node,
            addresses: listener_addresses([("s3", node.s3), ("admin", node.admin), ("peer", node.peer)]),
            log_file: dir.join("log"),
            ..self.base_spec(ProcessRole::Cell)
        };

        let allocation = node_files::allocation(self.host_dir, node_ref)?;
        let endpoint_slot = allocation.map_or(Some(0), |allocation| allocation.endpoint_slot);
        let config = config.expect("it has string keys");
        let process = self.build_desired_process("cell", spec, dir.join("config.toml"), config, node.admin)?;
        Ok(DesiredProcess { endpoint_slot, ..process })
    }

    /// Returns a specification with the fields that all processes share. The name and log default to those of the
    /// control plane.
    fn base_spec(&self, role: ProcessRole) -> ProcessSpec {
        ProcessSpec {
            name: CONTROL_PLANE_PROCESS.into(),
            role,
            cell: None,
            az: Some(self.identity.az.clone()),
            node: NodeId(1),
            argv: Vec::new(),
            addresses: listener_addresses([]),
            log_file: self.host_dir.file_path("control-plane.log"),
        }
    }

    fn build_desired_process(
        &self,
        program_suffix: &str,
        spec: ProcessSpec,
        config_file: PathBuf,
        mut config: Table,
        admin: SocketAddr,
    ) -> Result<DesiredProcess, HostError> {
        config.insert("tls".into(), Value::try_from(self.host_dir.mutual_tls_files()).expect("it has string keys"));
        let overrides_name = format!("{program_suffix}.toml");
        let overrides_path = self.overrides.local_dir.join(&overrides_name);
        let (overrides, overrides_file) = self.overrides.read(&overrides_name)?.unzip();
        apply_overrides(&mut config, overrides.unwrap_or_default());

        let program = builds::dir(self.host_dir, self.desired_state.build_of(&spec.name))?
            .join(format!("bulkhead-{program_suffix}"));
        let spec = ProcessSpec {
            argv: vec![path_to_string(&program), "--config".into(), path_to_string(&config_file)],
            ..spec
        };

        let config = format!(
            "# Written by bulkhead-host. Changes belong into {}.\n{}",
            overrides_path.display(),
            to_toml(&config)
        );
        Ok(DesiredProcess { spec, config_file, config, overrides_file, admin, endpoint_slot: None })
    }
}

fn to_strings(addresses: &[SocketAddr]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}

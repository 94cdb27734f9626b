//! The programs of a simulated fleet: their hosts, configurations and disks.

use super::{installer::BuildInstaller, layout::FleetLayout, provisioner::SimulatedProvisioner};
use crate::{
    disk_slots::DiskSlots,
    host::{CrashKind, TOKEN},
    net::{HostId, PEER_PORT, S3_PORT, host_address},
};
use bulkhead_cell::node::{SimulatedDisks, StartError};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_control_plane::node::SimulatedDependencies;
use bulkhead_model::blueprint::standalone::STANDALONE_NAME;
use bulkhead_raft_store::MemoryDisk;
use bulkhead_router::console::ConsoleFactory;
use bulkhead_service::{Env, env::Rng, telemetry::Metrics};
use futures::{FutureExt as _, future::BoxFuture};
use serde::de::DeserializeOwned;
use std::{any::Any, fmt::Debug, fs, net::SocketAddr, path::PathBuf, sync::Arc};

pub const ADMIN_PORT: u16 = 8_000;
pub const ENDPOINT_PORT: u16 = 9_000;
pub const REGIONS: [&str; 2] = ["east", "west"];
pub const FLEET_KEY: [u8; 32] = [0x77; 32];
/// One router in each region.
pub const ROUTER_HOSTS: [HostId; 2] = [801, 802];
pub const WORKER_HOSTS: [[HostId; 2]; 2] = [[851, 852], [861, 862]];
/// The run's temporary directory, which is the current directory of its process. This path is the same in every run.
pub const RUN_DIR: &str = "/proc/self/cwd";

/// The number of a cell: `c1` is 1. Odd cells are in the first region.
pub type CellNumber = usize;
/// In a run with a standalone cell, that cell takes the place of `c1`.
pub const STANDALONE_CELL: CellNumber = 1;

pub fn region_index(cell: CellNumber) -> usize {
    (cell + 1) % 2
}

pub fn cell_number(cell: &str) -> CellNumber {
    if cell == STANDALONE_NAME {
        return STANDALONE_CELL;
    }
    cell.trim_start_matches('c').parse().expect("cells are named c1, c2 and so on")
}

pub fn admin_address(host: HostId) -> SocketAddr {
    host_address(ADMIN_PORT, host)
}

pub fn data_dir(host: HostId) -> PathBuf {
    format!("hosts/{host}").into()
}

pub fn write_file(file: &str, text: &str) {
    fs::create_dir_all(PathBuf::from(file).parent().expect("a relative path")).expect("a writable directory");
    fs::write(file, text).expect("a writable directory");
}

/// Returns the file of a cell's key, and creates it if necessary.
pub fn cell_key_file(cell: CellNumber) -> PathBuf {
    let file = format!("cell-{cell}.key");
    if !fs::exists(&file).expect("a readable directory") {
        write_file(&file, &format!("{:02x}", cell as u8).repeat(32));
    }
    file.into()
}

/// Writes the files that all programs share.
pub fn write_shared_files(layout: FleetLayout) {
    write_file("blueprints/dev.toml", &toml::to_string(&layout.replicated_blueprint()).expect("plain values"));
    if layout.is_erasure_coded(1) {
        write_file("blueprints/dev-coded.toml", &toml::to_string(&layout.blueprint_of(1)).expect("plain values"));
    }
    write_file("machine.token", TOKEN);
    write_file("admin.token", &TOKEN.to_uppercase());
    write_file("worker.token", &format!("{TOKEN}-for-workers"));
    write_file("fleet.key", &hex::encode(FLEET_KEY));
}

pub fn parse_config<T: DeserializeOwned>(text: &str) -> T {
    toml::from_str(text).expect("a valid configuration")
}

/// The program of a cell's node, with its disks.
#[derive(Clone)]
pub struct NodeProgram {
    pub host: HostId,
    pub config: bulkhead_cell::config::Config,
    pub index_disk: MemoryDisk,
    /// The simulated storage of the chunk directory that, on a real node, is on the same disk as the index.
    pub chunk_disk: FaultyDisk,
    pub disk_slots: DiskSlots,
    pub installer: Arc<BuildInstaller>,
}

impl NodeProgram {
    pub fn cell(&self) -> CellNumber {
        cell_number(self.config.file.cell.as_str())
    }
}

#[derive(Clone)]
pub enum Program {
    Node(Box<NodeProgram>),
    ControlPlane(Box<bulkhead_control_plane::config::Config>, MemoryDisk, Arc<SimulatedProvisioner>),
    Router(Box<bulkhead_router::config::Config>),
    Worker(Box<bulkhead_worker::Config>),
}

type StartResult = Result<Box<dyn Any + Send>, String>;

impl Program {
    pub fn control_plane(id: HostId, layout: FleetLayout, provisioner: Arc<SimulatedProvisioner>) -> Self {
        let member = |id| format!("{{ node = {id}, az = 'az-{id}', peer = '{}' }}", host_address(PEER_PORT, id));
        let members = layout.control_plane_hosts().into_iter().map(member).collect::<Vec<_>>().join(", ");
        let api = admin_address(id);
        let api_addresses = layout.control_plane_addresses();
        let peer = host_address(PEER_PORT, id);
        let data = data_dir(id);
        let is_certification_waived = !layout.is_single_large_cell();
        let region = if layout.has_built_in_worker { REGIONS[0] } else { "elsewhere" };

        let config = parse_config(&format!(
            "node = {id}
             az = 'az-{id}'
             data = {data:?}
             api = '{api}'
             apis = {api_addresses:?}
             peer = '{peer}'
             members = [{members}]
             token_file = 'admin.token'
             machine_token_file = 'machine.token'
             peer_token_file = 'machine.token'
             blueprints = 'blueprints'
             restore_days = 7
             probe_seconds = 0
             workers.region = '{region}'
             provision.local = {{ dir = 'cells', run = 'run', binaries = 'bin', port_base = 1, region = 'east' }}
             certification = {{ key_file = 'fleet.key', waived = {is_certification_waived} }}"
        ));

        Self::ControlPlane(config, MemoryDisk::default(), provisioner)
    }

    pub fn router(id: HostId, layout: FleetLayout) -> Self {
        let data = data_dir(id);
        let s3 = host_address(S3_PORT, id);
        let admin = admin_address(id);
        let api_addresses = layout.control_plane_addresses();
        Self::Router(parse_config(&format!(
            "data = {data:?}
             s3 = '{s3}'
             admin = '{admin}'
             control_plane = {api_addresses:?}
             control_plane_token_file = 'machine.token'"
        )))
    }

    pub fn worker(id: HostId, region: &str, layout: FleetLayout) -> Self {
        let admin = admin_address(id);
        let api_addresses = layout.control_plane_addresses();
        Self::Worker(parse_config(&format!(
            "name = 'worker-{id}'
             region = '{region}'
             admin = '{admin}'
             control_plane = {api_addresses:?}
             token_file = 'worker.token'"
        )))
    }

    /// Starts the program. It runs until the result is dropped together with its runtime.
    pub fn start(&self, env: Env) -> BoxFuture<'static, StartResult> {
        fn erase_type(result: Result<impl Any + Send, impl Debug>) -> StartResult {
            Ok(Box::new(result.map_err(|error| format!("{error:?}"))?))
        }

        match self.clone() {
            Self::Node(node) => {
                let NodeProgram { host, config, index_disk, chunk_disk, disk_slots, installer } = *node;
                let data_disk_opener = disk_slots.directory_opener(chunk_disk.clone(), env.clone());
                let build = installer.record_start(host, &config.blueprint);
                let disks = SimulatedDisks {
                    index: index_disk,
                    chunk_disk: Arc::new(chunk_disk),
                    disk_opener: data_disk_opener,
                    state_machine: Some(Arc::new(build)),
                };

                let startup = async move {
                    let node = bulkhead_cell::node::Node::start_simulated(config, env, disks).await?;
                    if node.chunks().is_standalone() {
                        node.form_standalone_group().await?;
                    }
                    Ok::<_, StartError>(node)
                };
                startup.map(erase_type).boxed()
            }
            Self::ControlPlane(config, disk, provisioner) => {
                let installer = provisioner.installer.clone();
                bulkhead_control_plane::node::Node::start_simulated(
                    *config,
                    env,
                    SimulatedDependencies { disk, node_provisioner: provisioner, rollout_provisioner: installer },
                )
                .map(erase_type)
                .boxed()
            }
            Self::Worker(config) => {
                bulkhead_worker::Worker::start(*config, env, Metrics::without_global_recorder()).map(erase_type).boxed()
            }
            Self::Router(config) => {
                let no_console: ConsoleFactory = |_, _, _| panic!("no console is configured");
                async move {
                    erase_type(
                        bulkhead_router::start(env, &config, Metrics::without_global_recorder(), no_console).await,
                    )
                }
                .boxed()
            }
        }
    }

    /// Applies the effects of a crash to the program's disks.
    pub fn crash(&mut self, crash_kind: CrashKind, rng: &Rng) {
        match (self, crash_kind) {
            (Self::Node(node), CrashKind::Kill) => {
                node.chunk_disk = node.chunk_disk.simulate_process_kill();
                node.disk_slots.crash(crash_kind);
            }
            (Self::Node(node), CrashKind::Power) => {
                node.index_disk.crash(rng);
                node.chunk_disk = node.chunk_disk.simulate_power_loss();
                node.disk_slots.crash(crash_kind);
            }
            (Self::ControlPlane(_, disk, _), CrashKind::Power) => disk.crash(rng),
            (Self::ControlPlane(..), CrashKind::Kill) | (Self::Router(_) | Self::Worker(_), _) => {}
        }
    }
}

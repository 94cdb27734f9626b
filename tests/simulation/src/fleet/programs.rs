//! The programs of a fleet: their hosts, configurations and disks.

use super::{installer::Installer, provisioner::Provisioner, shape::Shape};
use crate::{
    bays::Bays,
    host::{Down, TOKEN},
    net::{HostId, PEER_PORT, S3_PORT, address},
};
use bulkhead_cell::node::SimulatedDisks;
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_control_plane::node::Simulated;
use bulkhead_replica::MemoryDisk;
use bulkhead_router::console::ConsoleFactory;
use bulkhead_service::{Env, env::Rng, telemetry::Metrics};
use futures::{FutureExt as _, future::BoxFuture};
use serde::de::DeserializeOwned;
use std::{any::Any, fmt::Debug, fs, net::SocketAddr, path::PathBuf, sync::Arc};

pub const ADMIN_PORT: u16 = 8_000;
pub const ENDPOINT_PORT: u16 = 9_000;
pub const REGIONS: [&str; 2] = ["east", "west"];
pub const FLEET_KEY: [u8; 32] = [0x77; 32];
/// One in each region.
pub const ROUTERS: [HostId; 2] = [801, 802];
pub const WORKERS: [[HostId; 2]; 2] = [[851, 852], [861, 862]];
/// The run's temporary directory, under a name that is the same in every run.
pub const ROOT: &str = "/proc/self/cwd";

/// The number of a cell: `c1` is 1. Odd cells are in the first region.
pub type Cell = usize;

pub fn region(cell: Cell) -> usize {
    (cell + 1) % 2
}

pub fn number(cell: &str) -> Cell {
    cell.trim_start_matches('c').parse().expect("cells are named c1, c2 and so on")
}

pub fn admin(host: HostId) -> SocketAddr {
    address(ADMIN_PORT, host)
}

pub fn data(host: HostId) -> PathBuf {
    format!("hosts/{host}").into()
}

pub fn write(file: &str, text: &str) {
    fs::create_dir_all(PathBuf::from(file).parent().expect("a relative path")).expect("a writable directory");
    fs::write(file, text).expect("a writable directory");
}

/// Writes the files that all programs share.
pub fn write_files(shape: Shape) {
    write("blueprints/dev.toml", &toml::to_string(&shape.blueprint()).expect("plain values"));
    if shape.is_coded(1) {
        write("blueprints/dev-coded.toml", &toml::to_string(&shape.blueprint_of(1)).expect("plain values"));
    }
    write("machine.token", TOKEN);
    write("admin.token", &TOKEN.to_uppercase());
    write("worker.token", &format!("{TOKEN}-for-workers"));
    write("fleet.key", &hex::encode(FLEET_KEY));
}

pub fn parse<T: DeserializeOwned>(text: &str) -> T {
    toml::from_str(text).expect("a valid configuration")
}

/// The node of a cell, with its disks.
#[derive(Clone)]
pub struct NodeProgram {
    pub host: HostId,
    pub config: bulkhead_cell::config::Config,
    pub index: MemoryDisk,
    /// The chunk directory on the disk of the index.
    pub chunks: FaultyDisk,
    pub bays: Bays,
    pub installer: Arc<Installer>,
}

impl NodeProgram {
    pub fn cell(&self) -> Cell {
        number(self.config.file.cell.as_str())
    }
}

#[derive(Clone)]
pub enum Program {
    Node(Box<NodeProgram>),
    ControlPlane(Box<bulkhead_control_plane::config::Config>, MemoryDisk, Arc<Provisioner>),
    Router(Box<bulkhead_router::config::Config>),
    Worker(Box<bulkhead_worker::Config>),
}

type Started = Result<Box<dyn Any + Send>, String>;

impl Program {
    pub fn control_plane(id: HostId, shape: Shape, provisioner: Arc<Provisioner>) -> Self {
        let member = |id| format!("{{ node = {id}, az = 'az-{id}', peer = '{}' }}", address(PEER_PORT, id));
        let members = shape.control_planes().into_iter().map(member).collect::<Vec<_>>().join(", ");
        let api = admin(id);
        let apis = shape.apis();
        let peer = address(PEER_PORT, id);
        let data = data(id);
        let is_waived = !shape.is_single_cell();
        let region = if shape.has_built_in_worker { REGIONS[0] } else { "elsewhere" };
        let config = parse(&format!(
            "node = {id}
             az = 'az-{id}'
             data = {data:?}
             api = '{api}'
             apis = {apis:?}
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
             certification = {{ key_file = 'fleet.key', waived = {is_waived} }}"
        ));
        Self::ControlPlane(config, MemoryDisk::default(), provisioner)
    }

    pub fn router(id: HostId, shape: Shape) -> Self {
        let data = data(id);
        let s3 = address(S3_PORT, id);
        let admin = admin(id);
        let apis = shape.apis();
        Self::Router(parse(&format!(
            "data = {data:?}
             s3 = '{s3}'
             admin = '{admin}'
             control_plane = {apis:?}
             control_plane_token_file = 'machine.token'"
        )))
    }

    pub fn worker(id: HostId, region: &str, shape: Shape) -> Self {
        let admin = admin(id);
        let apis = shape.apis();
        Self::Worker(parse(&format!(
            "name = 'worker-{id}'
             region = '{region}'
             admin = '{admin}'
             control_plane = {apis:?}
             token_file = 'worker.token'"
        )))
    }

    /// The program runs until the result is dropped together with its runtime.
    pub fn start(&self, env: Env) -> BoxFuture<'static, Started> {
        fn erased(started: Result<impl Any + Send, impl Debug>) -> Started {
            Ok(Box::new(started.map_err(|error| format!("{error:?}"))?))
        }
        match self.clone() {
            Self::Node(node) => {
                let NodeProgram { host, config, index, chunks, bays, installer } = *node;
                let further = bays.opener(chunks.clone(), env.clone());
                let build = installer.launch(host, &config.blueprint);
                let disks = SimulatedDisks { index, chunks: Arc::new(chunks), further, machine: Some(Arc::new(build)) };
                bulkhead_cell::node::Node::simulate(config, env, disks).map(erased).boxed()
            }
            Self::ControlPlane(config, disk, nodes) => {
                let programs = nodes.installer.clone();
                bulkhead_control_plane::node::Node::simulate(*config, env, Simulated { disk, nodes, programs })
                    .map(erased)
                    .boxed()
            }
            Self::Worker(config) => {
                bulkhead_worker::Worker::start(*config, env, Metrics::detached()).map(erased).boxed()
            }
            Self::Router(config) => {
                let no_console: ConsoleFactory = |_, _, _| panic!("no console is configured");
                async move { erased(bulkhead_router::start(env, &config, Metrics::detached(), no_console).await) }
                    .boxed()
            }
        }
    }

    /// Leaves the disks as a crash does.
    pub fn crash(&mut self, how: Down, rng: &Rng) {
        match (self, how) {
            (Self::Node(node), Down::Kill) => {
                node.chunks = node.chunks.kill();
                node.bays.crash(how);
            }
            (Self::Node(node), Down::Power) => {
                node.index.crash(rng);
                node.chunks = node.chunks.crash();
                node.bays.crash(how);
            }
            (Self::ControlPlane(_, disk, _), Down::Power) => disk.crash(rng),
            (Self::ControlPlane(..), Down::Kill) | (Self::Router(_) | Self::Worker(_), _) => {}
        }
    }
}

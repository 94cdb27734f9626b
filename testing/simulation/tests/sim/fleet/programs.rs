//! The programs of a fleet: their hosts, configurations and disks.

use super::provisioner::Provisioner;
use crate::{
    host::{Down, TOKEN},
    net::{HostId, PEER_PORT, S3_PORT, address},
};
use bulkhead_cell::node::SimulatedDisks;
use bulkhead_control_plane::node::Simulated;
use bulkhead_model::Blueprint;
use bulkhead_replica::MemoryDisk;
use bulkhead_service::{Env, env::Rng, telemetry::Metrics};
use futures::{FutureExt as _, future::BoxFuture};
use serde::de::DeserializeOwned;
use std::{any::Any, fmt::Debug, fs, net::SocketAddr, path::PathBuf, sync::Arc};

pub const ADMIN_PORT: u16 = 8_000;
pub const ENDPOINT_PORT: u16 = 9_000;
pub const REGIONS: [&str; 2] = ["east", "west"];
/// One in each region. The control plane is outside both.
pub const ROUTERS: [HostId; 2] = [801, 802];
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

/// The number of nodes in each cell and in the control plane.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    nodes: usize,
    control_planes: usize,
}

impl Shape {
    pub const LARGE: Self = Self { nodes: 9, control_planes: 1 };

    /// Most seeds have groups of one node, which are several times faster.
    pub fn of(seed: u64) -> Self {
        let three_if = |rest| if seed % 25 == rest { 3 } else { 1 };
        Self { nodes: three_if(12), control_planes: three_if(24) }
    }

    pub fn nodes(self, cell: Cell) -> Vec<HostId> {
        (1..=self.nodes).map(|node| 10 * cell + node).collect()
    }

    pub fn control_planes(self) -> Vec<HostId> {
        (901..).take(self.control_planes).collect()
    }

    pub fn apis(self) -> Vec<String> {
        self.control_planes().into_iter().map(|id| admin(id).to_string()).collect()
    }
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

pub fn blueprint() -> Blueprint {
    let mut blueprint = crate::host::blueprint();
    blueprint.sizes.extent_bytes = 256 << 10;
    blueprint
}

/// Writes the files that all programs share.
pub fn write_files(has_packs: bool) {
    let mut blueprint = blueprint();
    if has_packs {
        // Packs are rewritten at the interval of the census, which is longer than most runs.
        blueprint.background.census_seconds = 10;
    }
    write("blueprints/dev.toml", &toml::to_string(&blueprint).expect("plain values"));
    write("machine.token", TOKEN);
    write("admin.token", &TOKEN.to_uppercase());
    write("fleet.key", &"7".repeat(64));
}

pub fn parse<T: DeserializeOwned>(text: &str) -> T {
    toml::from_str(text).expect("a valid configuration")
}

#[derive(Clone)]
pub enum Program {
    Node(Box<bulkhead_cell::config::Config>, SimulatedDisks),
    ControlPlane(Box<bulkhead_control_plane::config::Config>, MemoryDisk, Arc<Provisioner>),
    Router(Box<bulkhead_router::config::Config>),
}

type Started = Result<Box<dyn Any + Send>, String>;

impl Program {
    pub fn control_plane(id: HostId, shape: Shape, provisioner: Arc<Provisioner>) -> Self {
        let member = |id| format!("{{ node = {id}, az = 'az-{id}', peer = '{}' }}", address(PEER_PORT, id));
        let members = shape.control_planes().into_iter().map(member).collect::<Vec<_>>().join(", ");
        let (api, apis, peer, data) = (admin(id), shape.apis(), address(PEER_PORT, id), data(id));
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
             provision.local = {{ dir = 'cells', run = 'run', binaries = 'bin', port_base = 1, region = 'east' }}
             certification = {{ key_file = 'fleet.key', waived = true }}"
        ));
        Self::ControlPlane(config, MemoryDisk::default(), provisioner)
    }

    pub fn router(id: HostId, shape: Shape) -> Self {
        let (data, s3, admin, apis) = (data(id), address(S3_PORT, id), admin(id), shape.apis());
        Self::Router(parse(&format!(
            "data = {data:?}
             s3 = '{s3}'
             admin = '{admin}'
             control_plane = {apis:?}
             control_plane_token_file = 'machine.token'"
        )))
    }

    /// The program runs until the result is dropped together with its runtime.
    pub fn start(&self, env: Env) -> BoxFuture<'static, Started> {
        fn erased(started: Result<impl Any + Send, impl Debug>) -> Started {
            Ok(Box::new(started.map_err(|error| format!("{error:?}"))?))
        }
        match self.clone() {
            Self::Node(config, disks) => bulkhead_cell::node::Node::simulate(*config, env, disks).map(erased).boxed(),
            Self::ControlPlane(config, disk, nodes) => {
                bulkhead_control_plane::node::Node::simulate(*config, env, Simulated { disk, nodes })
                    .map(erased)
                    .boxed()
            }
            Self::Router(config) => {
                async move { erased(bulkhead_router::start(env, &config, Metrics::detached()).await) }.boxed()
            }
        }
    }

    /// Leaves the disks as a crash does.
    pub fn crash(&mut self, how: Down, rng: &Rng) {
        match (self, how) {
            (Self::Node(_, disks), Down::Kill) => disks.chunks = disks.chunks.kill(),
            (Self::Node(_, disks), Down::Power) => {
                disks.index.crash(rng);
                disks.chunks = disks.chunks.crash();
            }
            (Self::ControlPlane(_, disk, _), Down::Power) => disk.crash(rng),
            (Self::ControlPlane(..), Down::Kill) | (Self::Router(_), _) => {}
        }
    }
}

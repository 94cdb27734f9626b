//! One simulated machine: its own runtime, whose clock the world moves, and disks that outlive it.
//!
//! A crash drops the runtime, and so stops every task between two of its awaits.

use crate::{
    bays::Bays,
    builds::{Build, OLD_FORMAT},
    coding::space,
    entropy::mixed,
    faults::{SLOTS, Slot},
    hardware::Hardware,
    line::Door,
    net::{HostId, Moment, PEER_PORT, S3_PORT, Uplink, Wires, address},
};
use bulkhead_cell::{clock, node};
use bulkhead_cell_admin::moves::Moves;
use bulkhead_cell_admission::{
    poison::Poison,
    rates::{Limiter, exchange::Lending},
};
use bulkhead_cell_chunks::{ChunkStore, Directories, LocalStore, disk::FaultyDisk, peer};
use bulkhead_cell_index::{
    apply::Index,
    bytes::{Bytes, Verdict},
    day::Days,
    format,
    index::IndexHandle,
    seal::CellKey,
};
use bulkhead_cell_jobs::{Context, Jobs, figures::Figures, pace::Tenants, packs::RewritePacks, purge::Purges};
use bulkhead_cell_ops::{NodeContext, encryption::Keyring, names::Names};
use bulkhead_cell_s3::Protection;
use bulkhead_model::{Blueprint, NodeId, Timestamp, api::cell::Member, blueprint::Redundancy, routing::NodeRoute};
use bulkhead_replica::{MemoryDisk, Replica, ReplicaConfig, memory::Counts};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, Endpoints},
    env::{Clock, Rng, SimulatedDelay},
    http,
};
use std::{
    convert::Infallible,
    fs,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep_until, timeout_at},
};
use tower::ServiceExt as _;

const SCRUB_FILE: &str = "scrub.json";
const BLUEPRINT: &str = include_str!("../../../blueprints/dev.toml");
/// The cells' names, and the region in signatures. Most runs have only the first cell.
pub const CELLS: [&str; 2] = ["c1", "c2"];
pub const REGION: &str = "us-east-1";
pub const TOKEN: &str = "a-token-that-only-the-simulation-knows";
/// The wall clock at the start of a run.
pub const EPOCH_MS: u64 = 1_750_000_000_000;
/// The most that a disk operation takes, unless a fault slows it.
pub const DISK_PACE: Duration = Duration::from_millis(3);
/// Size of the chunk store's disk, of which 1 GiB is the reserve.
const DISK_BYTES: u64 = 3 << 30;
/// How long data are kept after the last reference to them is gone.
pub const GRACE: Duration = Duration::from_secs(1);
/// The time between two passes of the job that rewrites packs.
const PACK_PASSES: Duration = Duration::from_secs(1);
/// The time between two censuses.
const CENSUS: Duration = Duration::from_secs(3);
/// The time within which scrub reads every chunk.
const SCRUB: Duration = Duration::from_secs(16);

/// A running machine.
pub struct Up {
    pub runtime: Runtime,
    began: (u64, Instant),
    pub clock: Clock,
    pub pace: SimulatedDelay,
    /// Set once the node has opened its data.
    pub parts: Arc<OnceLock<Parts>>,
    /// Set once the node serves S3.
    pub door: Arc<OnceLock<Door>>,
    /// Set to the reason when the process would end.
    pub ended: Arc<OnceLock<String>>,
    pub env: Env,
}

/// The parts of a running node that the simulation calls.
#[derive(Clone)]
pub struct Parts {
    pub cell: NodeContext,
    pub replica: Replica,
    pub router: axum::Router,
    pub figures: Arc<Figures>,
    s3: bulkhead_cell_s3::Service,
}

impl Parts {
    /// Serves S3 on a connection, as the node's S3 listener does.
    fn door(&self, id: HostId, wires: &Wires) -> Door {
        let env = self.cell.env.clone();
        let s3 = self.s3.clone();
        let wires = wires.clone();
        Arc::new(move |line| {
            let env = env.clone();
            let s3 = s3.clone();
            let wires = wires.clone();
            let caller = line.caller();
            Box::pin(async move {
                let options = node::s3_options();
                let handler = tower::service_fn(move |request: ::http::Request<http::RequestBody>| {
                    let s3 = s3.clone();
                    let wires = wires.clone();
                    async move {
                        let answer = s3.oneshot(request).await?;
                        if answer.status().is_success() {
                            wires.moment(Moment::Outcome, id, caller);
                        }
                        Ok::<_, Infallible>(answer)
                    }
                });
                http::serve_connection(&env, line, address(S3_PORT, caller), &options, handler).await;
            })
        })
    }

    /// The number of referenced chunks whose copy here is known to be missing; `None` before the node has compared everything it holds with the index. Chunks
    /// that were never referenced wait longer, until their epoch is closed.
    pub fn missing_copies(&self) -> Option<usize> {
        self.figures.missing_copies(&self.cell.chunks)?;
        let bytes = Bytes::new(self.cell.index.local(), GRACE).ok()?;
        let missing = self.cell.chunks.repairs().list();
        let verdicts = missing.iter().map(|copy| {
            bytes.verdicts(copy.chunk.blob.into()).map(|verdicts| verdicts.of(copy.chunk.as_shard().is_some()))
        });
        Some(verdicts.filter(|verdict| !matches!(verdict, Ok(Verdict::Kept | Verdict::Free))).count())
    }
}

impl Up {
    /// A machine without a node. It starts at simulated millisecond `now`.
    pub fn bare(now: u64, seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without threads");
        let rng = Rng::from_seed(seed);
        let clock = Clock::manual(Timestamp(EPOCH_MS + now));
        let pace = SimulatedDelay::new(rng.clone(), DISK_PACE);
        let env = Env::simulated(clock.clone(), rng, pace.clone());
        let at = runtime.block_on(async { env.clock.now() });
        let (parts, door, ended) = Default::default();
        Self { runtime, began: (now, at), clock, pace, parts, door, ended, env }
    }

    /// Runs everything until simulated millisecond `until`.
    pub fn run(&self, until: u64, wall_skew_ms: i64) {
        self.clock.set_wall(Timestamp((EPOCH_MS + until).saturating_add_signed(wall_skew_ms)));
        let to = self.began.1 + Duration::from_millis(until - self.began.0);
        self.runtime.block_on(async move { sleep_until(to).await });
    }

    /// As [`Up::run`], together with `work`. Returns whether `work` has finished.
    pub fn drive(&self, until: u64, work: impl Future<Output = ()>) -> bool {
        self.clock.set_wall(Timestamp(EPOCH_MS + until));
        let to = self.began.1 + Duration::from_millis(until - self.began.0);
        self.runtime.block_on(async move { timeout_at(to, work).await.is_ok() })
    }
}

/// A machine of the cell, up or down.
pub struct Host {
    pub id: HostId,
    pub slot: Slot,
    /// Another machine has replaced this one: it must not run again.
    pub retired: bool,
    checkpoint_log_bytes: u64,
    seed: u64,
    dir: PathBuf,
    index_disk: MemoryDisk,
    chunk_disk: FaultyDisk,
    pub bays: Bays,
    hardware: Hardware,
    pub up: Option<Up>,
    /// The error of its wall clock, milliseconds.
    pub skew_ms: i64,
    pace: Duration,
    lives: u64,
    /// Copies that earlier processes have repaired.
    repaired: u64,
}

/// How a machine goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Down {
    /// The process dies. What it wrote stays.
    Kill,
    /// The power fails. What was not synced may be lost.
    Power,
}

impl Host {
    /// A machine that has never run.
    pub fn new(id: HostId, slot: Slot, seed: u64, dir: PathBuf, checkpoint_log_bytes: u64, hardware: Hardware) -> Self {
        let seed = mixed(seed ^ mixed(id as u64));
        Self {
            id,
            slot,
            retired: false,
            checkpoint_log_bytes,
            seed,
            dir,
            index_disk: MemoryDisk::default(),
            chunk_disk: FaultyDisk::new(seed, DISK_BYTES),
            bays: Bays::new(seed, hardware.data_disks),
            hardware,
            up: None,
            skew_ms: 0,
            pace: DISK_PACE,
            lives: 0,
            repaired: 0,
        }
    }

    /// The node, if it is up and open.
    pub fn parts(&self) -> Option<&Parts> {
        self.up.as_ref()?.parts.get()
    }

    /// The node's cell, counted from 0.
    pub fn cell(&self) -> usize {
        (self.slot - 1) / SLOTS
    }

    /// The node as a member of the group.
    pub fn member(&self) -> Member {
        let az = blueprint().topology.azs[(self.slot - 1) % SLOTS].clone();
        Member { node: NodeId(self.id as u64), az, peer: address(PEER_PORT, self.id) }
    }

    /// The node as an entry of the routing table.
    pub fn route(&self) -> NodeRoute {
        NodeRoute { node: NodeId(self.id as u64), az: self.member().az, s3: address(S3_PORT, self.id) }
    }

    /// The disks that may hold chunks.
    pub fn disks(&self) -> Vec<FaultyDisk> {
        let first = self.hardware.has_chunks_on_index_disk.then(|| self.chunk_disk.clone());
        first.into_iter().chain(self.bays.disks()).collect()
    }

    /// Each disk operation takes up to `most` from now on.
    pub fn set_pace(&mut self, most: Duration) {
        self.pace = most;
        if let Some(up) = &self.up {
            up.pace.set(most);
        }
    }

    /// Starts the machine, which begins to open the node.
    pub fn start(&mut self, now: u64, wires: &Wires) {
        self.lives += 1;
        let up = Up::bare(now, mixed(self.seed ^ self.lives));
        up.pace.set(self.pace);
        let parts = Arc::clone(&up.parts);
        let door = Arc::clone(&up.door);
        let ended = Arc::clone(&up.ended);
        let env = up.env.clone();
        let wires = wires.clone();
        fs::create_dir_all(&self.dir).expect("a temporary directory is writable");
        let is_old = self.hardware.is_old && now == 0;
        let boot = Boot {
            cell: self.cell(),
            member: self.member(),
            dir: self.dir.clone(),
            checkpoint_log_bytes: self.checkpoint_log_bytes,
            index_disk: self.index_disk.clone(),
            chunk_disk: self.chunk_disk.clone(),
            bays: self.bays.clone(),
            hardware: self.hardware,
            newest_format: if is_old { OLD_FORMAT } else { format::NEWEST },
            client: Client::over(Arc::new(Uplink { host: self.id, wires: wires.clone() }), Some(&token())),
        };
        let id = self.id;
        up.runtime.spawn(async move {
            let why = match boot.run(env).await {
                Ok(opened) => {
                    drop(door.set(opened.door(id, &wires)));
                    let replica = opened.replica.clone();
                    drop(parts.set(opened));
                    replica.ended().await
                }
                Err(error) => format!("cannot open: {error}"),
            };
            wires.note(format_args!("node {id} ends: {why}"));
            drop(ended.set(why));
        });
        self.up = Some(up);
    }

    /// Stops the machine.
    pub fn stop(&mut self, how: Down) {
        let Some(up) = self.up.take() else { return };
        self.repaired += copies(&up);
        drop(up);
        self.bays.crash(how);
        match how {
            Down::Kill => self.chunk_disk = self.chunk_disk.kill(),
            Down::Power => {
                self.index_disk.crash(&Rng::from_seed(mixed(self.seed ^ self.lives ^ (1 << 32))));
                self.chunk_disk = self.chunk_disk.crash();
            }
        }
    }

    /// Deletes all data. The machine must be down.
    pub fn wipe(&mut self) {
        self.index_disk = MemoryDisk::default();
        self.chunk_disk = FaultyDisk::new(mixed(self.seed ^ self.lives ^ (1 << 33)), DISK_BYTES);
        self.bays = Bays::new(self.seed ^ self.lives, self.hardware.data_disks);
        fs::remove_dir_all(&self.dir).expect("a temporary directory is writable");
    }

    /// Flips bits in the chunk store, on the medium and in memory.
    pub fn rot(&self, bits: u64, rng: &Rng) {
        let disks = self.disks();
        let names: Vec<_> =
            disks.iter().flat_map(|disk| disk.names().into_iter().map(move |name| (disk, name))).collect();
        let below = |most: u64| usize::try_from(rng.below(most)).expect("small");
        for _ in 0..bits {
            let Some((disk, name)) = names.get(below(names.len() as u64)) else { return };
            // Extents are filled from the front, so most flips are at the front.
            let most = 1 + rng.below(blueprint().sizes.extent_bytes * 8);
            disk.flip(name, below(most));
        }
    }

    /// Makes the next sync of the Raft log fail.
    pub fn fail_log_sync(&self) {
        self.index_disk.fail_sync(Rng::from_seed(mixed(self.seed ^ self.lives ^ (1 << 34))));
    }

    /// Event counts of its Raft log.
    pub fn log_counts(&self) -> Counts {
        self.index_disk.counts()
    }

    /// Copies that it has repaired.
    pub fn repaired(&self) -> u64 {
        self.repaired + self.up.as_ref().map_or(0, copies)
    }

    /// Deletes scrub's progress, so that it reads everything again. The machine must be down.
    pub fn scrub_anew(&self) {
        for file in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if file.file_name().to_string_lossy().starts_with("scrub.") {
                fs::remove_file(file.path()).expect("a temporary directory is writable");
            }
        }
    }
}

/// Copies that a process has repaired.
fn copies(up: &Up) -> u64 {
    up.parts.get().map_or(0, |parts| parts.figures.snapshot().repair.copies)
}

/// The secret key that all nodes of a cell share.
const CELL_KEYS: [[u8; 32]; 2] = [[7; 32], [8; 32]];

pub fn cell_key(cell: usize) -> CellKey {
    CellKey::new(CELL_KEYS[cell])
}

pub fn token() -> Token {
    Token::new(TOKEN).expect("long enough")
}

/// The cell's blueprint, with sizes so small that a short run fills extents and takes checkpoints.
pub fn blueprint() -> Blueprint {
    let mut blueprint = Blueprint::parse(BLUEPRINT).expect("the dev blueprint is valid");
    blueprint.sizes.chunk_bytes = 64 << 10;
    blueprint.sizes.inline_bytes_max = 2 << 10;
    blueprint.sizes.extent_bytes = 2 << 20;
    blueprint.sizes.body_budget_bytes = 64 << 20;
    blueprint
}

/// What is needed to open a node.
struct Boot {
    cell: usize,
    member: Member,
    dir: PathBuf,
    checkpoint_log_bytes: u64,
    index_disk: MemoryDisk,
    chunk_disk: FaultyDisk,
    bays: Bays,
    hardware: Hardware,
    newest_format: u8,
    client: Client,
}

impl Boot {
    async fn open_stores(&self, blueprint: &Blueprint, env: &Env) -> Result<(Replica, ChunkStore), String> {
        let sizes = &blueprint.sizes;
        let node = self.member.node;
        let config = ReplicaConfig {
            dir: self.dir.join("index"),
            node,
            az: self.member.az.clone(),
            peer: self.member.peer,
            cache_bytes: sizes.index_cache_bytes,
            resources: Default::default(),
            checkpoint_log_bytes: self.checkpoint_log_bytes,
            peer_token: Some(token()),
            wire: Default::default(),
        };
        let index = Index::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure());
        let machine = Arc::new(Build { index, newest_format: self.newest_format, is_on_trial: Arc::default() });
        let replica = Replica::open_simulated(config, machine, env.clone(), &self.index_disk, self.client.clone());
        let replica = replica.await.map_err(|error| error.to_string())?;
        let local = node::chunk_store(node, sizes);
        let remote = Arc::new(peer::PeerClient::new(self.client.clone(), env.clock.clone()));
        let local = match self.bays.opener(self.chunk_disk.clone(), env.clone()) {
            Some(opener) => {
                let further = self.bays.mount_points();
                let chunks_on_first = self.hardware.has_chunks_on_index_disk;
                let directories = Directories { first: "chunks".into(), further, chunks_on_first };
                LocalStore::open_disks(local, directories, opener, env).await
            }
            None => LocalStore::open(local, Arc::new(self.chunk_disk.clone()), env).await,
        };
        Ok((replica, ChunkStore::new(local.map_err(|error| error.to_string())?, remote, env.clone())))
    }

    async fn run(self, env: Env) -> Result<Parts, String> {
        let mut blueprint = blueprint();
        blueprint.capacity.inline_bytes = self.hardware.inline_cap;
        if let Some(erasure) = self.hardware.erasure {
            blueprint.redundancy = Redundancy::Erasure(erasure);
        }
        let raw_budget = if self.hardware.is_tiny { space::shrink(&mut blueprint) } else { blueprint.raw_budget() };
        let sizes = &blueprint.sizes;
        let node = self.member.node;
        let (replica, chunks) = self.open_stores(&blueprint, &env).await?;
        chunks.configure(&blueprint);
        let index = IndexHandle::new(replica.clone(), env.clone(), node);
        let names = Names::new(Endpoints::new(self.client.clone(), &[]), env.clock.clone());
        let limits = blueprint.account_limits;
        let at = index.clone();
        let known =
            move |account| at.local().account_limits(account).map_or(limits, |known| known.limits.over(&limits));
        let limiter = Limiter::new(Arc::new(known), env.clock.clone());
        let tokens: Arc<[Token]> = Arc::new([token()]);
        replica.report(Arc::new(Lending { limiter: limiter.clone(), node }));
        replica.report(Arc::new(chunks.clone()));
        let router = replica.peer_api().merge(peer::routes(chunks.clone(), env.clock.clone(), tokens));
        let figures = Arc::<Figures>::default();
        env.tasks.spawn("membership", node::follow_membership(env.clone(), replica.clone(), chunks.clone()));
        env.tasks.spawn("clock", clock::run(replica.clone(), env.clone()));
        let key = CELL_KEYS[self.cell];
        let cell =
            NodeContext::new(index.clone(), chunks.clone(), names, Keyring::of_cell_key(key), env.clone(), sizes);
        let cell = cell.with_key(&key).with_capacity(blueprint.capacity.clone()).with_raw_budget(raw_budget);
        let router = router.merge(Moves::new(cell.clone(), &token()).routes());
        let gates = Protection { limiter, poison: Poison::forgetful(node, env.clock.clone()) };
        let identity = bulkhead_cell_s3::Identity {
            cell: CELLS[self.cell].parse().expect("a label"),
            node,
            region: REGION.to_owned(),
            domains: Vec::new(),
        };
        let s3 = bulkhead_cell_s3::service(
            cell.clone(),
            cell_key(self.cell),
            bulkhead_cell_s3::FleetKey::new(&token()),
            gates,
            &identity,
        );
        let admission = cell.admission.clone();
        let settings = cell.settings.clone();
        let tenants = Tenants::new(admission.clone(), chunks.clone(), env.clock.clone());
        let runner = bulkhead_cell_jobs::runner(admission, env.clone());
        let cx = Context { index, chunks, figures: Arc::clone(&figures), tenants, settings, env, grace: GRACE };
        bulkhead_cell_jobs::coding::start(&cx, node, raw_budget, blueprint.capacity.bytes_per_second, &runner);
        let scrub_file = self.dir.join(SCRUB_FILE);
        let purges = Purges::default();
        let capacity = blueprint.capacity.clone();
        Jobs {
            cx,
            node,
            days: Days::default(),
            scrub: SCRUB,
            scrub_file,
            census: CENSUS,
            purges,
            capacity,
            raw_budget,
        }
        .start(&runner);
        runner.start(RewritePacks::new(cell.clone(), PACK_PASSES));
        Ok(Parts { cell, replica, router, figures, s3 })
    }
}

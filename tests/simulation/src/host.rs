//! One simulated machine: its own Tokio runtime, whose clock the simulation advances, and disks that outlive the
//! runtime.
//!
//! A crash drops the runtime, and so stops every task between two of its awaits.

use crate::{
    builds::{OLD_FORMAT, SimulatedBuild},
    cell_layout::CellLayout,
    clocks::LocalTime,
    coding::raw_space,
    connection::ConnectionHandler,
    disk_slots::DiskSlots,
    entropy::splitmix64,
    faults::{AZ_COUNT, AzNumber},
    leased_reads,
    net::{AckKind, HostId, Network, PEER_PORT, S3_PORT, SimTransport, host_address},
};
use bulkhead_cell::{clock, node};
use bulkhead_cell_admission::{
    quarantine::Quarantine,
    rates::{RateLimiter, exchange::RateShareExchange},
};
use bulkhead_cell_chunks::{ChunkDirectories, ChunkStore, LocalStore, disk::FaultyDisk, peer};
use bulkhead_cell_index::{
    apply::IndexStateMachine,
    blob_liveness::{BlobLiveness, GcVerdict},
    cell_key::CellKey,
    day_length::DayLengthSource,
    format,
    index::IndexHandle,
};
use bulkhead_cell_jobs::{
    JobContext, MaintenanceJobs, packs::PackRewriteJob, purge::PurgeRequests, stats::SharedJobState,
    throttling::TenantLoad,
};
use bulkhead_cell_ops::{NodeContext, control_plane_client::ControlPlaneClient, encryption::Keyring};
use bulkhead_cell_s3::RequestGuards;
use bulkhead_cell_transfer::TransferService;
use bulkhead_model::{Blueprint, NodeId, Timestamp, api::cell::Member, blueprint::Redundancy, routing::NodeRoute};
use bulkhead_raft_store::{MemoryDisk, Replica, ReplicaConfig, memory::DiskCounters};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, FailoverClient},
    env::{Clock, Rng, SimulatedDiskDelay},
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
    time::{Instant, advance, sleep_until, timeout_at},
};
use tower::ServiceExt as _;

const SCRUB_FILE: &str = "scrub.json";
const BLUEPRINT: &str = include_str!("../../../blueprints/dev.toml");
/// The cells' names. Most runs have only the first cell. `REGION`, below, is the region that clients sign their
/// requests for.
pub const CELL_NAMES: [&str; 2] = ["c1", "c2"];
pub const REGION: &str = "us-east-1";
pub const TOKEN: &str = "a-token-that-only-the-simulation-knows";
/// The wall clock at the start of a run.
pub const START_WALL_TIME_MS: u64 = 1_750_000_000_000;
/// The maximum latency of a disk operation, unless a fault slows it.
pub const NORMAL_DISK_LATENCY_MAX: Duration = Duration::from_millis(3);
/// The size of the chunk store's disk. The chunk store keeps 1 GiB of it free as a reserve.
const DISK_BYTES: u64 = 3 << 30;
/// How long data is kept after the last reference to it has been deleted.
pub const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The time between two passes of the job that rewrites mostly unused deduplication packs.
const PACK_REWRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two censuses, which compare a node's chunks with the index.
const CENSUS_INTERVAL: Duration = Duration::from_secs(3);
/// The time within which scrub reads every chunk.
const SCRUB_PERIOD: Duration = Duration::from_secs(16);

/// A running machine.
pub struct RunningMachine {
    pub runtime: Runtime,
    start_ms_and_instant: (u64, Instant),
    pub clock: Clock,
    pub disk_latency: SimulatedDiskDelay,
    /// Set once the node has opened its data.
    pub handles: Arc<OnceLock<NodeHandles>>,
    /// Set once the node serves S3.
    pub connection_handler: Arc<OnceLock<ConnectionHandler>>,
    /// Set to the reason when the node's process would exit.
    pub exit_reason: Arc<OnceLock<String>>,
    pub env: Env,
}

/// The components of a running node that the simulation calls.
#[derive(Clone)]
pub struct NodeHandles {
    pub context: NodeContext,
    pub replica: Replica,
    pub internal_api: axum::Router,
    pub stats: Arc<SharedJobState>,
    s3: bulkhead_cell_s3::S3Service,
}

impl NodeHandles {
    /// Returns a handler that serves S3 on a connection, as the node's S3 listener does.
    fn connection_handler(&self, id: HostId, network: &Network) -> ConnectionHandler {
        let env = self.context.env.clone();
        let s3 = self.s3.clone();
        let network = network.clone();
        Arc::new(move |stream| {
            let env = env.clone();
            let s3 = s3.clone();
            let network = network.clone();
            let caller = stream.initiator_host();
            Box::pin(async move {
                let options = node::s3_listener_options();
                let handler = tower::service_fn(move |request: ::http::Request<http::RequestBody>| {
                    let s3 = s3.clone();
                    let network = network.clone();
                    async move {
                        let response = s3.oneshot(request).await?;
                        if response.status().is_success() {
                            network.record_ack(AckKind::Outcome, id, caller);
                        }
                        Ok::<_, Infallible>(response)
                    }
                });

                http::serve_connection(&env, stream, host_address(S3_PORT, caller), &options, handler).await;
            })
        })
    }

    /// Returns the number of referenced chunks whose copy on this node is known to be missing, or `None` until the node
    /// has compared all its chunks with the index. Chunks that were never referenced are not counted, because they are
    /// not repaired, and are freed once their upload epoch closes.
    pub fn missing_copy_count(&self) -> Option<usize> {
        self.stats.total_missing_count(&self.context.chunks)?;
        let blob_liveness = BlobLiveness::new(self.context.index.local_view(), GRACE_PERIOD).ok()?;
        let missing = self.context.chunks.repair_queue().list();
        let verdicts = missing.iter().map(|copy| {
            blob_liveness
                .verdicts(copy.chunk_id.blob.into())
                .map(|verdicts| verdicts.for_copy_or_shard(copy.chunk_id.as_shard().is_some()))
        });

        Some(
            verdicts
                .filter(|verdict| !matches!(verdict, Ok(GcVerdict::NotYetCollectable | GcVerdict::Collectable)))
                .count(),
        )
    }
}

impl RunningMachine {
    /// Creates a machine that runs no node yet. It starts at simulated millisecond `now`.
    pub fn new(now: u64, seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without threads");
        let rng = Rng::from_seed(seed);
        let clock = Clock::manual(Timestamp(START_WALL_TIME_MS + now));
        let disk_latency = SimulatedDiskDelay::new(rng.clone(), NORMAL_DISK_LATENCY_MAX);
        let env = Env::simulated(clock.clone(), rng, disk_latency.clone());
        let started_at = runtime.block_on(async { env.clock.now() });
        let (handles, connection_handler, exit_reason) = Default::default();

        Self {
            runtime,
            start_ms_and_instant: (now, started_at),
            clock,
            disk_latency,
            handles,
            connection_handler,
            exit_reason,
            env,
        }
    }

    /// Runs all tasks until simulated millisecond `until_ms`.
    pub fn run_until(&self, until_ms: u64, wall_skew_ms: i64) {
        self.skip_and_run_until(0, until_ms, wall_skew_ms);
    }

    /// Like [`RunningMachine::run_until`], but the first `skipped_ms` pass before any task runs.
    pub fn skip_and_run_until(&self, skipped_ms: u64, until_ms: u64, wall_skew_ms: i64) {
        self.clock.set_manual_time(Timestamp((START_WALL_TIME_MS + until_ms).saturating_add_signed(wall_skew_ms)));
        let deadline = self.start_ms_and_instant.1 + Duration::from_millis(until_ms - self.start_ms_and_instant.0);
        self.runtime.block_on(async move {
            if skipped_ms > 0 {
                advance(Duration::from_millis(skipped_ms)).await;
            }
            sleep_until(deadline).await;
        });
    }

    /// Like [`RunningMachine::run_until`], but also polls `work`. Returns whether `work` has finished.
    pub fn poll_until(&self, until_ms: u64, work: impl Future<Output = ()>) -> bool {
        self.clock.set_manual_time(Timestamp(START_WALL_TIME_MS + until_ms));
        let deadline = self.start_ms_and_instant.1 + Duration::from_millis(until_ms - self.start_ms_and_instant.0);
        self.runtime.block_on(async move { timeout_at(deadline, work).await.is_ok() })
    }
}

/// A machine of the cell, up or down.
pub struct Host {
    pub id: HostId,
    pub az: AzNumber,
    /// Another machine has replaced this one, so it must not run again.
    pub is_retired: bool,
    checkpoint_log_bytes: u64,
    seed: u64,
    dir: PathBuf,
    index_disk: MemoryDisk,
    chunk_disk: FaultyDisk,
    pub disk_slots: DiskSlots,
    layout: CellLayout,
    pub machine: Option<RunningMachine>,
    /// The offset of the machine's wall clock.
    pub clock_skew_ms: i64,
    pub time: LocalTime,
    disk_latency: Duration,
    start_count: u64,
    /// The number of chunk copies that this machine's earlier processes have repaired.
    repaired_copies: u64,
}

/// How a machine goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// The process is killed. Everything that it wrote is kept.
    Kill,
    /// The power fails. Data that was not synced may be lost.
    Power,
}

impl Host {
    /// A machine that has never run.
    pub fn new(
        id: HostId,
        az: AzNumber,
        seed: u64,
        dir: PathBuf,
        checkpoint_log_bytes: u64,
        layout: CellLayout,
    ) -> Self {
        let seed = splitmix64(seed ^ splitmix64(id as u64));
        Self {
            id,
            az,
            is_retired: false,
            checkpoint_log_bytes,
            seed,
            dir,
            index_disk: MemoryDisk::default(),
            chunk_disk: FaultyDisk::new(seed, DISK_BYTES),
            disk_slots: DiskSlots::new(seed, layout.data_disk_count),
            layout,
            machine: None,
            clock_skew_ms: 0,
            time: LocalTime::default(),
            disk_latency: NORMAL_DISK_LATENCY_MAX,
            start_count: 0,
            repaired_copies: 0,
        }
    }

    /// Returns the node's components, if the machine is up and the node has opened its data.
    pub fn node_handles(&self) -> Option<&NodeHandles> {
        self.machine.as_ref()?.handles.get()
    }

    /// The node's cell, counted from 0.
    pub fn cell_index(&self) -> usize {
        (self.az - 1) / AZ_COUNT
    }

    /// The node as a member of the Raft group.
    pub fn raft_member(&self) -> Member {
        let az = blueprint().topology.azs[(self.az - 1) % AZ_COUNT].clone();
        Member { node: NodeId(self.id as u64), az, peer_address: host_address(PEER_PORT, self.id) }
    }

    /// The node as an entry of the routing table.
    pub fn route(&self) -> NodeRoute {
        NodeRoute {
            node: NodeId(self.id as u64),
            az: self.raft_member().az,
            s3_address: host_address(S3_PORT, self.id),
        }
    }

    /// The disks that may hold chunks.
    pub fn disks(&self) -> Vec<FaultyDisk> {
        let chunk_dir_on_index_disk = self.layout.has_chunks_on_index_disk.then(|| self.chunk_disk.clone());
        chunk_dir_on_index_disk.into_iter().chain(self.disk_slots.disks()).collect()
    }

    /// Sets the maximum latency of a disk operation.
    pub fn set_disk_latency(&mut self, max_latency: Duration) {
        self.disk_latency = max_latency;
        if let Some(machine) = &self.machine {
            machine.disk_latency.set_max_delay(max_latency);
        }
    }

    /// Starts the machine, which begins to open the node.
    pub fn start(&mut self, now: u64, network: &Network) {
        self.start_count += 1;
        self.time = LocalTime::default();
        let machine = RunningMachine::new(now, splitmix64(self.seed ^ self.start_count));
        machine.disk_latency.set_max_delay(self.disk_latency);

        let handles = Arc::clone(&machine.handles);
        let connection_handler = Arc::clone(&machine.connection_handler);
        let exit_reason = Arc::clone(&machine.exit_reason);
        let env = machine.env.clone();
        let network = network.clone();
        fs::create_dir_all(&self.dir).expect("a temporary directory is writable");

        let has_old_index_format = self.layout.has_old_index_format && now == 0;
        let boot_config = BootConfig {
            cell_index: self.cell_index(),
            member: self.raft_member(),
            dir: self.dir.clone(),
            checkpoint_log_bytes: self.checkpoint_log_bytes,
            index_disk: self.index_disk.clone(),
            chunk_disk: self.chunk_disk.clone(),
            disk_slots: self.disk_slots.clone(),
            layout: self.layout,
            newest_format: if has_old_index_format { OLD_FORMAT } else { format::NEWEST_FORMAT },
            client: Client::with_transport(
                Arc::new(SimTransport { host: self.id, network: network.clone() }),
                Some(&token()),
            ),
        };

        let id = self.id;
        machine.runtime.spawn(async move {
            let reason = match boot_config.boot(env).await {
                Ok(node) => {
                    drop(connection_handler.set(node.connection_handler(id, &network)));
                    let replica = node.replica.clone();
                    drop(handles.set(node));
                    replica.wait_for_fatal_error().await
                }
                Err(error) => format!("cannot open: {error}"),
            };

            network.record_event(format_args!("node {id} ends: {reason}"));
            drop(exit_reason.set(reason));
        });

        self.machine = Some(machine);
    }

    /// Stops the machine.
    pub fn stop(&mut self, crash_kind: CrashKind) {
        let Some(machine) = self.machine.take() else { return };
        self.repaired_copies += copies_repaired_by(&machine);
        drop(machine);
        self.disk_slots.crash(crash_kind);
        match crash_kind {
            CrashKind::Kill => self.chunk_disk = self.chunk_disk.simulate_process_kill(),
            CrashKind::Power => {
                self.index_disk.crash(&Rng::from_seed(splitmix64(self.seed ^ self.start_count ^ (1 << 32))));
                self.chunk_disk = self.chunk_disk.simulate_power_loss();
            }
        }
    }

    /// Deletes all data. The machine must be down.
    pub fn wipe(&mut self) {
        self.index_disk = MemoryDisk::default();
        self.chunk_disk = FaultyDisk::new(splitmix64(self.seed ^ self.start_count ^ (1 << 33)), DISK_BYTES);
        self.disk_slots = DiskSlots::new(self.seed ^ self.start_count, self.layout.data_disk_count);
        fs::remove_dir_all(&self.dir).expect("a temporary directory is writable");
    }

    /// Flips bits in the chunk store's files, both on disk and in memory.
    pub fn flip_bits(&self, bits: u64, rng: &Rng) {
        let disks = self.disks();
        let names: Vec<_> =
            disks.iter().flat_map(|disk| disk.file_names().into_iter().map(move |name| (disk, name))).collect();
        let random_index = |bound: u64| usize::try_from(rng.below(bound)).expect("the index fits in usize");
        for _ in 0..bits {
            let Some((disk, name)) = names.get(random_index(names.len() as u64)) else { return };
            // Prefer low offsets, because extents are filled from the front and may be empty further back.
            let max_bit = 1 + rng.below(blueprint().sizes.extent_bytes * 8);
            disk.flip_bit(name, random_index(max_bit));
        }
    }

    /// Makes the next sync of the Raft log fail.
    pub fn fail_log_sync(&self) {
        self.index_disk.fail_next_sync(Rng::from_seed(splitmix64(self.seed ^ self.start_count ^ (1 << 34))));
    }

    /// The event counts of the machine's Raft log.
    pub fn raft_log_counters(&self) -> DiskCounters {
        self.index_disk.counters()
    }

    /// The number of copies that the machine has repaired in all its processes.
    pub fn repaired_copies(&self) -> u64 {
        self.repaired_copies + self.machine.as_ref().map_or(0, copies_repaired_by)
    }

    /// Deletes the scrub's progress, so that it reads everything again. The machine must be down.
    pub fn reset_scrub_progress(&self) {
        for file in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if file.file_name().to_string_lossy().starts_with("scrub.") {
                fs::remove_file(file.path()).expect("a temporary directory is writable");
            }
        }
    }
}

/// The number of copies that a process has repaired.
fn copies_repaired_by(machine: &RunningMachine) -> u64 {
    machine.handles.get().map_or(0, |handles| handles.stats.snapshot().repair.copies_repaired)
}

/// The cell key of each of the two cells.
const CELL_KEYS: [[u8; 32]; 2] = [[7; 32], [8; 32]];

pub fn cell_key(cell_index: usize) -> CellKey {
    CellKey::new(CELL_KEYS[cell_index])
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

/// Everything that is needed to open a node.
struct BootConfig {
    cell_index: usize,
    member: Member,
    dir: PathBuf,
    checkpoint_log_bytes: u64,
    index_disk: MemoryDisk,
    chunk_disk: FaultyDisk,
    disk_slots: DiskSlots,
    layout: CellLayout,
    newest_format: u8,
    client: Client,
}

impl BootConfig {
    async fn open_stores(&self, blueprint: &Blueprint, env: &Env) -> Result<(Replica, ChunkStore), String> {
        let sizes = &blueprint.sizes;
        let node = self.member.node;
        let config = ReplicaConfig {
            dir: self.dir.join("index"),
            node_id: node,
            az: self.member.az.clone(),
            peer_address: self.member.peer_address,
            cache_bytes: sizes.index_cache_bytes,
            resources: Default::default(),
            checkpoint_log_bytes: self.checkpoint_log_bytes,
            peer_token: Some(token()),
            transport_security: Default::default(),
        };

        let index = IndexStateMachine::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure_config());
        let state_machine =
            Arc::new(SimulatedBuild { index, newest_format: self.newest_format, is_on_trial: Arc::default() });
        let replica =
            Replica::open_simulated(config, state_machine, env.clone(), &self.index_disk, self.client.clone());
        let replica = replica.await.map_err(|error| error.to_string())?;
        let store_config = node::chunk_store_config(node, sizes);
        let peer_client = Arc::new(peer::PeerClient::new(self.client.clone(), env.clock.clone()));

        let local_store = match self.disk_slots.directory_opener(self.chunk_disk.clone(), env.clone()) {
            Some(opener) => {
                let data_disk_dirs = self.disk_slots.mount_points();
                let has_chunks_on_index_disk = self.layout.has_chunks_on_index_disk;
                let directories = ChunkDirectories {
                    first_dir: "chunks".into(),
                    additional_dirs: data_disk_dirs,
                    first_dir_accepts_writes: has_chunks_on_index_disk,
                };
                LocalStore::open_disks(store_config, directories, opener, env).await
            }
            None => LocalStore::open(store_config, Arc::new(self.chunk_disk.clone()), env).await,
        };

        Ok((replica, ChunkStore::new(local_store.map_err(|error| error.to_string())?, peer_client, env.clone())))
    }

    fn layout_blueprint(&self) -> Blueprint {
        let mut blueprint = blueprint();
        blueprint.capacity.inline_bytes = self.layout.inline_bytes_cap;
        if self.layout.is_standalone {
            blueprint = Blueprint { sizes: blueprint.sizes, ..Blueprint::standalone() };
        }
        if let Some(erasure) = self.layout.erasure {
            blueprint.redundancy = Redundancy::Erasure(erasure);
        }
        blueprint
    }

    async fn boot(self, env: Env) -> Result<NodeHandles, String> {
        let mut blueprint = self.layout_blueprint();
        let raw_space_budget = if self.layout.has_tiny_capacity {
            raw_space::shrink_capacity(&mut blueprint)
        } else {
            blueprint.raw_space_budget()
        };
        let sizes = &blueprint.sizes;
        let node = self.member.node;
        let (replica, chunk_store) = self.open_stores(&blueprint, &env).await?;
        chunk_store.configure(&blueprint);
        if self.layout.is_standalone {
            replica.prepare_sole_node(self.member.peer_address).await.map_err(|error| error.to_string())?;
        }

        let index = IndexHandle::new(replica.clone(), env.clone(), node);
        let control_plane_client =
            ControlPlaneClient::new(FailoverClient::new(self.client.clone(), &[]), env.clock.clone());
        let limits = blueprint.account_limits;
        let index_for_limits = index.clone();
        let limits_for_account = move |account| {
            index_for_limits
                .local_view()
                .account_rate_limits(account)
                .map_or(limits, |record| record.limits.with_defaults(&limits))
        };
        let limiter = RateLimiter::new(Arc::new(limits_for_account), env.clock.clone());
        let tokens: Arc<[Token]> = Arc::new([token()]);
        replica.add_peer_status_exchange(Arc::new(RateShareExchange { limiter: limiter.clone(), node }));
        replica.add_peer_status_exchange(Arc::new(chunk_store.clone()));

        let internal_api = replica.peer_api().merge(peer::routes(chunk_store.clone(), env.clock.clone(), tokens));
        let stats = Arc::<SharedJobState>::default();
        env.tasks.spawn("membership", node::sync_chunk_topology(env.clone(), replica.clone(), chunk_store.clone()));
        env.tasks.spawn("clock", clock::run(replica.clone(), env.clone()));

        let key = CELL_KEYS[self.cell_index];
        let node_context = NodeContext::new(
            index.clone(),
            chunk_store.clone(),
            control_plane_client,
            Keyring::from_cell_key(key),
            env.clone(),
            sizes,
        );

        let node_context = node_context
            .with_cell_key(CellKey::new(key))
            .with_capacity(blueprint.capacity.clone())
            .with_raw_space_budget(raw_space_budget);
        if self.layout.uses_read_leases {
            leased_reads::turn_on(&node_context.settings);
        }

        let internal_api = internal_api.merge(TransferService::new(node_context.clone(), &token()).routes());
        let request_guards =
            RequestGuards { limiter, quarantine: Quarantine::without_persistence(node, env.clock.clone()) };
        let identity = bulkhead_cell_s3::NodeIdentity {
            cell: CELL_NAMES[self.cell_index].parse().expect("a valid name"),
            node,
            region: REGION.to_owned(),
            domains: Vec::new(),
        };

        let no_control_plane =
            bulkhead_service::client::FailoverClient::new(bulkhead_service::client::Client::new(None, None), &[]);
        let guest_routes = bulkhead_cell_s3::GuestRoutes::new(identity.cell.clone(), no_control_plane);
        let s3 = bulkhead_cell_s3::build_service(
            node_context.clone(),
            cell_key(self.cell_index),
            bulkhead_cell_s3::VoucherKeys::new(&token(), guest_routes).0,
            request_guards,
            &identity,
        );

        let admission = node_context.admission.clone();
        let settings = node_context.settings.clone();
        let tenant_load = TenantLoad::new(admission.clone(), chunk_store.clone(), env.clock.clone());
        let runner = bulkhead_cell_jobs::create_runner(admission, env.clone());
        let cx = JobContext {
            index,
            chunks: chunk_store,
            stats: Arc::clone(&stats),
            tenant_load,
            settings,
            env,
            grace_period: if self.layout.has_long_grace_period { Duration::from_hours(4) } else { GRACE_PERIOD },
        };
        bulkhead_cell_jobs::coding::start(&cx, node, raw_space_budget, blueprint.capacity.bytes_per_second, &runner);

        let scrub_file = self.dir.join(SCRUB_FILE);
        let capacity = blueprint.capacity.clone();
        MaintenanceJobs {
            cx,
            node,
            day_length: DayLengthSource::default(),
            scrub_period: SCRUB_PERIOD,
            legacy_scrub_file: scrub_file,
            census_interval: CENSUS_INTERVAL,
            purge_requests: PurgeRequests::default(),
            capacity,
            raw_space_budget,
            spool: node_context.spool.clone(),
        }
        .start(&runner);

        runner.start(PackRewriteJob::new(node_context.clone(), PACK_REWRITE_INTERVAL));
        Ok(NodeHandles { context: node_context, replica, internal_api, stats, s3 })
    }
}

//! Wiring: starts the parts of a node and stops them in order. Decides nothing.
//!
//! ```text
//!  endpoint ───────┐
//!                  ▼
//!  s3 listener ──► s3 ──► ops ──┬──► meta ──► replica ◄──┐
//!  admin listener ──► admin ────┘      └── jobs          ├── peer listener
//!                               └──► chunks ◄────────────┘
//! ```

use crate::{
    clock,
    config::Config,
    disks,
    endpoint::{PublicEndpoint, Routes},
    redundancy, start_keys,
};
use bulkhead_cell_admin::{
    Admin,
    disks::{AdoptDisks, LabelDisks},
    moves::Moves,
    summary::Summaries,
};
use bulkhead_cell_admission::{
    Admission,
    poison::Poison,
    rates::{Limiter, exchange::Lending},
};
use bulkhead_cell_chunks::{
    ChunkStore, LocalConfig, Opener, Topology,
    disk::Disk,
    peer::{self, PeerClient},
};
use bulkhead_cell_index::{
    apply::Index, day::Days, encryption::stored_bytes, format::V15, index::IndexHandle, seal::CellKey,
};
use bulkhead_cell_jobs::{
    Context, Jobs, Runner, coding, figures::Figures, pace::Tenants, purge::Purges, start_room::StartRoom,
};
use bulkhead_cell_limits::ROUTER_TIMEOUT;
use bulkhead_cell_ops::{NodeContext, encryption::start, faults::FaultInjector, journal::Journals, names::Names};
use bulkhead_cell_s3::Protection;
use bulkhead_model::{
    Limits, NodeId,
    api::{cell::Member, control_plane::Process},
    blueprint::Sizes,
};
use bulkhead_replica::{Machine, MemoryDisk, Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    auth::Token,
    build,
    client::{Client, Endpoints},
    health,
    http::{self, Options, Running},
    settings::Live,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsError, Wire},
};
use futures::{FutureExt as _, future::BoxFuture};
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot open the index")]
    Index(#[from] bulkhead_replica::OpenError),
    #[error("the index cannot be read")]
    Read(#[from] bulkhead_replica::StoreError),
    #[error("cannot open the chunk store")]
    Chunks(#[from] bulkhead_cell_chunks::OpenError),
    #[error("cannot open a disk of the chunk store")]
    Disk(#[from] std::io::Error),
    #[error(transparent)]
    Keys(#[from] start_keys::WrongKeys),
    #[error(transparent)]
    Redundancy(#[from] redundancy::RedundancyError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen for {what} on {address}: {why}")]
    Listen { what: &'static str, address: SocketAddr, why: std::io::Error },
}

/// The disks of a node in a simulation.
#[derive(Clone)]
pub struct SimulatedDisks {
    pub index: MemoryDisk,
    pub chunks: Arc<dyn Disk>,
    /// Provides the configured disks and those added later. Without it, `chunks` is the only disk and is not monitored.
    pub further: Option<Opener>,
    /// Replaces the index's state machine, to imitate an older build.
    pub machine: Option<Arc<dyn Machine>>,
}

/// A running node.
pub struct Node {
    env: Env,
    replica: Replica,
    chunks: ChunkStore,
    endpoint: Arc<PublicEndpoint>,
    /// In the order in which they are drained: requests end before the services that they use.
    servers: Vec<Running>,
}

impl Node {
    /// Opens the node's data and starts serving. From then on the node takes part in its Raft group; it is ready for tenants when `/readyz`
    /// says so.
    ///
    /// # Errors
    /// When stored state cannot be opened, or an address is taken.
    pub fn start(config: Config, env: Env, metrics: Metrics) -> BoxFuture<'static, Result<Self, StartError>> {
        // A boxed future is compiled here, and not again in every program that polls it.
        Self::begin(config, env, metrics, None).boxed()
    }

    /// As [`Node::start`], on a [simulated machine](bulkhead_service::simulated).
    pub fn simulate(config: Config, env: Env, disks: SimulatedDisks) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::begin(config, env, Metrics::detached(), Some(disks)).boxed()
    }

    async fn begin(
        config: Config,
        env: Env,
        metrics: Metrics,
        disks: Option<SimulatedDisks>,
    ) -> Result<Self, StartError> {
        let file = &config.file;
        let wire = Wire::open(file.tls.as_ref(), &[file.s3, file.admin, file.peer], &env)?;
        let sizes = config.blueprint.sizes.clone();
        let (replica, chunks, start_room) = open_stores(&config, disks, &wire, &env).await?;
        chunks.configure(&config.blueprint);
        let index = IndexHandle::new(replica.clone(), env.clone(), config.file.node);
        let (routes, index) = Routes::start(&config, index, &wire, &env).await;
        let key = CellKey::new(config.cell_key);
        let keyring = start_keys::keyring(&config, &index.local(), &env.tasks)?;
        let control_plane = control_plane(&config, &wire);
        let names = Names::new(control_plane.clone(), env.clock.clone());
        let admission = Admission::new(env.clock.clone(), config.blueprint.isolation.enabled);
        let injector = FaultInjector::open(&config.file.data, config.allows_faults(), env.clock.clone());
        let cell = NodeContext::new(index.clone(), chunks.clone(), names, keyring, env.clone(), &sizes)
            .in_region(&file.region)
            .with_capacity(config.blueprint.capacity.clone())
            .with_raw_budget(config.blueprint.raw_budget())
            .behind(admission.clone())
            .marked(injector.clone());

        env.tasks.spawn("membership", follow_membership(env.clone(), replica.clone(), chunks.clone()));
        env.tasks.spawn("clock", clock::run(replica.clone(), env.clone()));
        let figures = Arc::default();
        let settings = settings(&config, control_plane.clone(), &env);
        // Only cells for tests may have short days.
        let days = Days::new(config.blueprint.is_dev().then(|| settings.clone()));
        let cell = cell.with_settings(settings, days).with_key(&config.cell_key);
        let jobs = bulkhead_cell_jobs::runner(admission.clone(), env.clone());
        let cell = with_journals(cell, &config, &jobs)?;
        start_room.into_iter().for_each(|job| jobs.start(job));
        let purges = Purges::default();
        start_jobs(&cell, &config, maintenance(&config, &cell, &figures, &purges), &jobs);

        let tokens: Arc<[Token]> = Arc::new([config.peer_token.clone()]);
        let limiter = limiter(&config, &index, &env);
        let poison = poison(&config, &env);
        replica.report(Arc::new(Lending { limiter: limiter.clone(), node: config.file.node }));
        replica.report(Arc::new(poison.clone()));
        replica.report(Arc::new(chunks.clone()));
        replica.report(Arc::new(cell.keyring.clone()));
        // Fetches what other nodes know of requests that crash processes, before tenants are served.
        replica.report_now().await;
        let peer_routes = replica.peer_api().merge(peer::routes(chunks.clone(), env.clock.clone(), tokens));
        let admin = Admin {
            identity: admin_identity(&config),
            index,
            chunks: chunks.clone(),
            disks: bulkhead_cell_admin::disks::DiskChanges::new(&file.data),
            figures,
            jobs,
            purges,
            admission,
            cell_key: key.clone(),
            calls: cell.clone(),
            moves: Moves::new(cell.clone(), &config.control_plane_token),
            account_limits: config.blueprint.account_limits,
            capacity: config.blueprint.capacity.clone(),
            reserved: Arc::new(bulkhead_cell_admin::Reserved::new(config.blueprint.account_quota())),
            poison: poison.clone(),
            injector,
            env: env.clone(),
            waits: waits_for(&cell, &limiter),
        };
        let endpoint = PublicEndpoint::new(&config, routes, Arc::clone(&admin.waits));
        let fleet_key = bulkhead_cell_s3::FleetKey::new(&config.control_plane_token);
        let s3 = bulkhead_cell_s3::service(cell, key, fleet_key, Protection { limiter, poison }, &s3_identity(&config));
        let servers = serve(&config, &wire, Services { peer: peer_routes, admin, metrics, s3 }, &endpoint).await?;
        report_certificates(&config, wire, Arc::clone(&endpoint), control_plane, &env);
        Ok(Self { env, replica, chunks, endpoint, servers })
    }

    /// Returns, with the reason, when the node can no longer run.
    pub async fn ended(&self) -> String {
        self.replica.ended().await
    }

    /// The node's replica of the index, for the checks of a simulation.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The node's chunk store, for the checks of a simulation.
    pub fn chunks(&self) -> &ChunkStore {
        &self.chunks
    }

    /// Withdraws the endpoint from DNS and hands over leadership. Then stops requests, background work and the stores.
    pub fn stop(self, patience: Duration) -> BoxFuture<'static, ()> {
        async move {
            let mut servers = self.endpoint.withdraw().await;
            servers.extend(self.servers);
            self.replica.step_down().await;
            shutdown::drain(&self.env, servers, patience).await;
            self.replica.shutdown().await;
            self.chunks.shutdown().await;
        }
        .boxed()
    }
}

/// The APIs behind a node's listeners.
struct Services {
    peer: axum::Router,
    admin: Admin,
    metrics: Metrics,
    s3: bulkhead_cell_s3::Service,
}

/// Opens all listeners. Returns the internal ones in the order in which they are drained.
async fn serve(
    config: &Config,
    wire: &Wire,
    services: Services,
    endpoint: &Arc<PublicEndpoint>,
) -> Result<Vec<Running>, StartError> {
    let file = &config.file;
    let cell = services.admin.calls.clone();
    // Simulated disks are not directories.
    if cell.env.tasks.simulated().is_none() {
        services.admin.jobs.start(AdoptDisks::new(services.admin.clone()));
        services.admin.jobs.start(LabelDisks::new(services.admin.clone()));
    }
    let public = Arc::clone(endpoint);
    let summaries = Summaries {
        admin: services.admin.clone(),
        peers: Client::new(Some(&config.peer_token), wire.client()),
        endpoint: Box::new(move || Arc::clone(&public).admin_status().boxed()),
    };
    let [cell_summary, node_summary] = summaries.routes(config.admin_token.clone(), config.peer_token.clone());
    let metrics = bulkhead_cell_admin::with_gauges(services.metrics, services.admin.clone());
    let admin = bulkhead_cell_admin::routes(services.admin, config.admin_token.clone(), metrics);
    let s3 = endpoint.with_status(services.s3.clone(), config.control_plane_token.clone());
    let [peer_options, admin_options, s3_options] =
        [Options::new("peer"), Options::new("admin"), s3_options()].map(|options| options.over(wire));
    let peer = services.peer.merge(node_summary).merge(endpoint.peer_routes(config.peer_token.clone()));
    let peer = listen("peer", file.peer, http::serve(&cell.env, file.peer, peer_options, peer)).await?;
    // Before the admin listener, so that a node that reports ready also accepts clients.
    let admin = admin.merge(cell_summary).merge(endpoint.start(config, cell.clone(), services.s3, wire).await);
    let admin = listen("admin", file.admin, http::serve(&cell.env, file.admin, admin_options, admin)).await?;
    let s3 = listen("s3", file.s3, http::serve(&cell.env, file.s3, s3_options, s3)).await?;
    Ok(vec![s3, admin, peer])
}

async fn listen(
    what: &'static str,
    address: SocketAddr,
    serving: impl Future<Output = std::io::Result<Running>>,
) -> Result<Running, StartError> {
    serving.await.map_err(|why| StartError::Listen { what, address, why })
}

/// Options of the S3 listener, whose clients are routers.
pub fn s3_options() -> Options {
    Options { stall_patience: ROUTER_TIMEOUT, slow_grace: ROUTER_TIMEOUT, ..Options::new("s3") }
}

fn replica_config(config: &Config, sizes: &Sizes, wire: &Wire) -> ReplicaConfig {
    ReplicaConfig {
        dir: config.file.data.join("index"),
        node: config.file.node,
        az: config.file.az.clone(),
        peer: config.file.peer,
        peer_token: Some(config.peer_token.clone()),
        cache_bytes: sizes.index_cache_bytes,
        resources: bulkhead_replica::Resources::of(&config.blueprint),
        checkpoint_log_bytes: sizes.checkpoint_log_bytes,
        wire: wire.clone(),
    }
}

/// The sizes of a node's chunk store. A blueprint counts the plain bytes of a chunk, and encryption adds its tags.
pub fn chunk_store(node: NodeId, sizes: &Sizes) -> LocalConfig {
    LocalConfig { node, extent_bytes: sizes.extent_bytes, chunk_bytes: stored_bytes(sizes.chunk_bytes) }
}

/// Opens the index and the chunk store, even when the disk is full. Space for the next start is to be reserved once they are open.
async fn open_stores(
    config: &Config,
    simulated: Option<SimulatedDisks>,
    wire: &Wire,
    env: &Env,
) -> Result<(Replica, ChunkStore, Option<StartRoom>), StartError> {
    let sizes = &config.blueprint.sizes;
    let local = chunk_store(config.file.node, sizes);
    let replica = replica_config(config, sizes, wire);
    let machine = Arc::new(Index::new(config.blueprint.capacity.clone()).with_erasure(config.blueprint.erasure()));
    let client = || Client::new(Some(&config.peer_token), wire.client());
    let peers = Arc::new(PeerClient::new(client(), env.clock.clone()));
    if let Some(disks) = simulated {
        let machine = disks.machine.clone().unwrap_or(machine);
        let replica = Replica::open_simulated(replica, machine, env.clone(), &disks.index, client()).await?;
        let local = disks::simulate(config, local, disks, env).await?;
        return Ok((replica, ChunkStore::new(local, peers, env.clone()), None));
    }
    let mut start_room = StartRoom::new(&config.file.data, local.reserve_bytes(), env.tasks.clone());
    start_room.use_if_full();
    redundancy::check_or_record(&config.file.data, &replica.dir, config.blueprint.erasure())?;
    let replica = Replica::open(replica, machine, env.clone()).await?;
    if config.blueprint.is_dev() {
        start_room.scale_with(replica.clone());
    }
    let chunks = ChunkStore::new(disks::open(config, local, env).await?, peers, env.clone());
    Ok((replica, chunks, Some(start_room)))
}

/// Adds the node's journals of requests, and starts their jobs.
fn with_journals(cell: NodeContext, config: &Config, jobs: &Runner) -> Result<NodeContext, StartError> {
    let journals = Arc::new(Journals::new(&config.file.data, &config.cell_key));
    journals.access.refresh(&cell.index.local())?;
    bulkhead_cell_jobs::start_journal_jobs(&cell, &journals, &config.file.region, jobs);
    Ok(NodeContext { journals: Some(journals), ..cell })
}

/// Coding starts first, because other jobs may read coded chunks.
fn start_jobs(cell: &NodeContext, config: &Config, maintenance: Jobs, jobs: &Runner) {
    coding::start(&maintenance.cx, config.file.node, cell.raw_budget, config.blueprint.capacity.bytes_per_second, jobs);
    bulkhead_cell_jobs::start_request_jobs(cell, (config.file.root_keys(), config.cell_key), maintenance.census, jobs);
    maintenance.start(jobs);
    let voters = cell.index.replica().clone().maintain_voters(config.blueprint.voters() as usize, V15);
    cell.env.tasks.spawn("voters", voters);
}

/// The jobs that maintain the node's data.
fn maintenance(config: &Config, cell: &NodeContext, figures: &Arc<Figures>, purges: &Purges) -> Jobs {
    let background = &config.blueprint.background;
    let [grace, scrub, census] =
        [background.grace_seconds, background.scrub_seconds, background.census_seconds].map(Duration::from_secs);
    let NodeContext { index, chunks, env, settings, days, .. } = cell.clone();
    let tenants = Tenants::new(cell.admission.clone(), chunks.clone(), env.clock.clone());
    let cx = Context { index, chunks, figures: Arc::clone(figures), tenants, settings, env, grace };
    Jobs {
        cx,
        node: config.file.node,
        days,
        scrub,
        scrub_file: config.file.data.join("scrub.json"),
        census,
        purges: purges.clone(),
        raw_budget: cell.raw_budget,
        capacity: config.blueprint.capacity.clone(),
    }
}

/// The rate limiter. Reads limits from this node's own state of the index, which may lag behind. A cell without isolation has no limits,
/// whatever was set.
fn limiter(config: &Config, index: &IndexHandle, env: &Env) -> Limiter {
    if !config.blueprint.isolation.enabled {
        return Limiter::new(Arc::new(|_| Limits::none()), env.clock.clone());
    }
    let index = index.clone();
    let defaults = config.blueprint.account_limits;
    let source = move |account| match index.local().account_limits(account) {
        Ok(known) => known.limits.over(&defaults),
        Err(error) => {
            tracing::error!(%account, %error, "cannot read an account's limits; using the cell's defaults");
            defaults
        }
    };
    Limiter::new(Arc::new(source), env.clock.clone())
}

/// The record of requests that were in flight when earlier processes of this node died. Tenants are served even when it cannot be opened.
fn poison(config: &Config, env: &Env) -> Poison {
    // The record depends on the counters of the real kernel.
    if env.tasks.simulated().is_some() {
        return Poison::forgetful(config.file.node, env.clock.clone());
    }
    let dir = config.file.data.join("poison");
    Poison::open(&dir, config.file.node, env.clock.clone()).unwrap_or_else(|error| {
        tracing::error!(dir = %dir.display(), %error, "requests that crash this process will not be recognised: requests in flight are not recorded");
        Poison::forgetful(config.file.node, env.clock.clone())
    })
}

fn admin_identity(config: &Config) -> bulkhead_cell_admin::Identity {
    bulkhead_cell_admin::Identity {
        cell: config.file.cell.clone(),
        node: config.file.node,
        az: config.file.az.clone(),
        blueprint_hash: config.blueprint.hash(),
        voters: config.blueprint.voters() as usize,
        lists_all_extents: config.blueprint.hardware.disks.is_none(),
        disks_min: config.blueprint.disks_per_node_min(),
        scheme: config.blueprint.erasure().map(|erasure| erasure.scheme),
        build: build::own().to_owned(),
        region: config.file.region.clone(),
        s3: config.file.s3,
    }
}

fn s3_identity(config: &Config) -> bulkhead_cell_s3::Identity {
    bulkhead_cell_s3::Identity {
        cell: config.file.cell.clone(),
        node: config.file.node,
        region: config.file.region.clone(),
        domains: config.file.domains.clone(),
    }
}

/// Settings as saved on disk, which follow the control plane's from now on.
fn settings(config: &Config, control_plane: Endpoints, env: &Env) -> Live {
    let settings = Live::open(&config.file.data, Some(config.file.cell.clone()));
    env.tasks.spawn("settings", settings.clone().follow(control_plane, env.clone()));
    settings
}

fn control_plane(config: &Config, wire: &Wire) -> Endpoints {
    Endpoints::new(Client::new(Some(&config.control_plane_token), wire.client()), &config.file.control_plane)
}

/// Tells the control plane when this node's certificates expire.
fn report_certificates(
    config: &Config,
    wire: Wire,
    endpoint: Arc<PublicEndpoint>,
    control_plane: Endpoints,
    env: &Env,
) {
    let process = Process::Node { cell: config.file.cell.clone(), node: config.file.node };
    let in_use = move || wire.in_use().into_iter().chain(endpoint.certificates()).collect();
    let report = tls::report(process, None, in_use, control_plane, env.clone());
    env.tasks.spawn("report certificates", report);
}

/// Updates the chunk store's topology when the members of the Raft group change.
pub async fn follow_membership(env: Env, replica: Replica, chunks: ChunkStore) {
    let stopping = env.tasks.stopping();
    let mut status = replica.watch();
    let mut known: Vec<Member> = Vec::new();
    loop {
        let now = status.borrow_and_update().clone();
        if now.members != known {
            chunks.set_topology(Topology::of(&now));
            known = now.members;
        }
        match stopping.run_until_cancelled(status.changed()).await {
            Some(Ok(())) => {}
            Some(Err(_)) | None => return,
        }
    }
}

fn waits_for(cell: &NodeContext, limiter: &Limiter) -> health::Waits {
    let NodeContext { index, keyring, env, .. } = cell.clone();
    let limiter = limiter.clone();
    let waits: health::Waits = Arc::new(move || {
        let replica = index.replica();
        let status = replica.status();
        let mut waits = Vec::new();
        if status.wiped {
            waits.push("an operator to run `bulkhead node replace`, because this node has lost its data".to_owned());
        } else if status.members.is_empty() {
            waits.push("the Raft group to be formed".to_owned());
        } else if let Some(majority) = replica.waits_for_majority() {
            waits.push(majority);
        } else if status.leader.is_none() {
            waits.push("a leader".to_owned());
        } else if !status.ready {
            waits.push("the index to catch up".to_owned());
        } else if index.gate().is_outdated() {
            waits.push("the control plane to check the index, which is older than its last checkpoint".to_owned());
        } else if status.members.len() > 1 && !limiter.is_settled() {
            waits.push("rate-limit leases to expire".to_owned());
        }
        // A node that began without data learns only from the others which keys the cell needs.
        if let Some(why) = start::lacks(&keyring, &index.local()) {
            waits.push(why);
        }
        waits
    });
    env.tasks.spawn("tell systemd", health::tell_systemd(Arc::clone(&waits)));
    waits
}

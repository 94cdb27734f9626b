//! Starts the components of a node, connects them, and stops them in order. Contains no business logic.
//!
//! ```text
//!  endpoint ───────┐
//!                  ▼
//!  s3 listener ──► s3 ──► ops ──┬──► index ──► replica ◄─┐
//!  admin listener ──► admin ────┘      └── jobs          ├── peer listener
//!                               └──► chunks ◄────────────┘
//! ```

pub mod standalone;

pub use standalone::release_startup_reserve;

use crate::{
    clock,
    config::Config,
    delegations, disks,
    endpoint::{PublicEndpoint, Routes},
    redundancy, startup_keys,
};
use bulkhead_cell_admin::{
    AdminState,
    disks::{DiskAdoptionJob, DiskLabelJob},
    summary::SummaryCollector,
};
use bulkhead_cell_admission::{
    AdmissionGate,
    quarantine::Quarantine,
    rates::{RateLimiter, exchange::RateShareExchange},
};
use bulkhead_cell_chunks::{
    ChunkStore, DiskFactory, LocalStoreConfig, Topology,
    disk::Disk,
    peer::{self, PeerClient},
};
use bulkhead_cell_index::{
    apply::IndexStateMachine, day_length::DayLengthSource, encryption::encrypted_size, index::IndexHandle,
};
use bulkhead_cell_jobs::{
    JobContext, JobRunner, MaintenanceJobs, coding, purge::PurgeRequests, startup_reserve::StartupReserve,
    stats::SharedJobState, throttling::TenantLoad,
};
use bulkhead_cell_limits::{ROUTER_STALL_TIMEOUT, standalone::STARTUP_RESERVE_BYTES};
use bulkhead_cell_ops::{
    NodeContext, control_plane_client::ControlPlaneClient, encryption::startup, faults::FaultInjector,
    journal::Journals, spool::Spool,
};
use bulkhead_cell_s3::{RequestGuards, S3Service, VoucherKeys};
use bulkhead_cell_transfer::TransferService;
use bulkhead_model::{
    EffectiveLimits, NodeId,
    api::{cell::Member, control_plane::FleetProcess},
    blueprint::NodeSizes,
};
use bulkhead_raft_store::{MemoryDisk, Replica, ReplicaConfig, StateMachine};
use bulkhead_service::{
    Env,
    access::{Gate, Listener, Role},
    auth::Token,
    build,
    client::{Client, FailoverClient},
    health,
    http::{self, ListenerOptions, ServerHandle},
    settings::LiveSettings,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsError, TransportSecurity},
};
use futures::{FutureExt as _, future::BoxFuture};
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot open the index")]
    OpenIndex(#[from] bulkhead_raft_store::OpenError),
    #[error("the index cannot be read")]
    ReadIndex(#[from] bulkhead_raft_store::StoreError),
    #[error("cannot open the chunk store")]
    OpenChunkStore(#[from] bulkhead_cell_chunks::OpenError),
    #[error("cannot open a disk of the chunk store")]
    OpenDisk(#[from] std::io::Error),
    #[error(transparent)]
    Keys(#[from] startup_keys::StartupKeyError),
    #[error(transparent)]
    Redundancy(#[from] redundancy::RedundancyError),
    #[error(transparent)]
    FormGroup(#[from] bulkhead_raft_store::FormGroupError),
    #[error("cannot record the node's address in the index")]
    RecordAddress(#[from] bulkhead_raft_store::MembershipError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen for {listener} on {address}: {reason}")]
    Listen { listener: &'static str, address: SocketAddr, reason: std::io::Error },
}

/// The disks of a node in a simulation.
#[derive(Clone)]
pub struct SimulatedDisks {
    pub index: MemoryDisk,
    pub chunk_disk: Arc<dyn Disk>,
    /// Opens the additional disks: those in the configuration and those added later. Without it, `chunk_disk` is the
    /// only disk and its health is not monitored.
    pub disk_opener: Option<DiskFactory>,
    /// Replaces the index's state machine, to imitate an older build.
    pub state_machine: Option<Arc<dyn StateMachine>>,
}

/// A running node.
pub struct Node {
    env: Env,
    member: Member,
    replica: Replica,
    chunks: ChunkStore,
    endpoint: Arc<PublicEndpoint>,
    s3: S3Service,
    metrics: Metrics,
    readiness_check: health::ReadinessCheck,
    /// The servers in the order in which they are drained, so that requests finish before the services that they use.
    servers: Vec<ServerHandle>,
}

impl Node {
    /// Opens the node's data, starts serving and takes part in the Raft group. The node is ready for tenants when
    /// `/readyz` reports success.
    ///
    /// # Errors
    /// Fails if the stored state cannot be opened, or if a listen address is in use.
    pub fn start(config: Config, env: Env, metrics: Metrics) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with_jobs_after(config, env, metrics, std::future::ready(()).boxed())
    }

    /// Like [`Node::start`], but no job sends or deletes anything until `condition` has resolved.
    pub fn start_with_jobs_after(
        config: Config,
        env: Env,
        metrics: Metrics,
        condition: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // Box the future, so that it is compiled once here and not again in every program that polls it.
        Self::open_and_serve(config, env, metrics, None, condition).boxed()
    }

    /// Like [`Node::start`], but on a [simulated machine](bulkhead_service::simulated_machine).
    pub fn start_simulated(
        config: Config,
        env: Env,
        disks: SimulatedDisks,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        let metrics = Metrics::without_global_recorder();
        Self::open_and_serve(config, env, metrics, Some(disks), std::future::ready(()).boxed()).boxed()
    }

    async fn open_and_serve(
        config: Config,
        env: Env,
        metrics: Metrics,
        disks: Option<SimulatedDisks>,
        job_condition: BoxFuture<'static, ()>,
    ) -> Result<Self, StartError> {
        let config_file = &config.file;
        let transport = TransportSecurity::open_as(
            Some(Role::Node(config_file.cell.clone())),
            config_file.tls.as_ref(),
            &[config_file.s3, config_file.admin, config_file.peer],
            &env,
        )?;
        let sizes = node_sizes(&config, &env);
        let (replica, chunks, startup_reserve_job) = open_stores(&config, disks, &transport, &env).await?;
        chunks.configure(&config.blueprint);
        if config.blueprint.is_standalone() {
            replica.prepare_sole_node(config_file.peer).await?;
        }

        let index = IndexHandle::new(replica.clone(), env.clone(), config.file.node);
        start_clock(&index, config.blueprint.is_standalone(), &env).await;
        let (routes, index) = Routes::start(&config, index, &transport, &env).await;
        let keyring = startup_keys::build_keyring(&config, &index.local_view(), &env.tasks)?;
        let control_plane = build_failover_client(&config, &transport);
        let control_plane_client = ControlPlaneClient::new(control_plane.clone(), env.clock.clone());
        let admission = AdmissionGate::new(env.clock.clone(), config.blueprint.isolation.enabled);
        let fault_injector = FaultInjector::open(&config.file.data, config.allows_fault_injection(), env.clock.clone());

        let node_context =
            NodeContext::new(index.clone(), chunks.clone(), control_plane_client, keyring, env.clone(), &sizes)
                .with_region(&config_file.region)
                .with_capacity(config.blueprint.capacity.clone())
                .with_raw_space_budget(config.blueprint.raw_space_budget())
                .with_standalone(config.blueprint.is_standalone())
                .with_spool(Spool::open(
                    &config.file.data,
                    chunks.local_store().index_disk_reserve_bytes(),
                    env.clone(),
                ))
                .with_admission(admission.clone())
                .with_fault_injector(fault_injector.clone());

        env.tasks.spawn("membership", sync_chunk_topology(env.clone(), replica.clone(), chunks.clone()));
        let job_state = Arc::default();
        let settings = start_settings_sync(&config, control_plane.clone(), &env);

        // Only development cells apply `cell.lifecycle-day-seconds`, which shortens a day to speed up tests.
        let day_length = DayLengthSource::new(config.blueprint.is_dev().then(|| settings.clone()));
        let node_context = node_context.with_settings(settings, day_length).with_cell_key(config.cell_key.clone());
        let job_runner = bulkhead_cell_jobs::create_runner(admission.clone(), env.clone());
        startup_reserve_job.into_iter().for_each(|job| job_runner.start(job));

        let index_job_runner =
            job_runner.after(futures::future::join(replica.wait_for_floor_format(), job_condition).map(drop));
        let node_context = with_journals(node_context, &config, &job_state, &index_job_runner)?;
        let purge_requests = PurgeRequests::default();
        let maintenance_jobs = maintenance_jobs(&config, &node_context, &job_state, &purge_requests);
        start_space_report(&config, &maintenance_jobs.cx, &index_job_runner);
        start_jobs(&node_context, &config, maintenance_jobs, &index_job_runner);

        let peer_tokens: Arc<[Token]> = Arc::new([config.peer_token.clone()]);
        let limiter = build_rate_limiter(&config, &index, &env);
        let quarantine = open_quarantine(&config, &env);
        replica
            .add_peer_status_exchange(Arc::new(RateShareExchange { limiter: limiter.clone(), node: config.file.node }));
        replica.add_peer_status_exchange(Arc::new(quarantine.clone()));
        replica.add_peer_status_exchange(Arc::new(chunks.clone()));
        replica.add_peer_status_exchange(Arc::new(node_context.keyring.clone()));

        // Before serving tenants, exchange status reports with the other nodes, to learn which requests are blocked
        // (quarantined) because they were running when nodes crashed.
        replica.exchange_status_now().await;

        let peer_routes = replica.peer_api().merge(peer::routes(chunks.clone(), env.clock.clone(), peer_tokens));
        let admin_state = AdminState {
            properties: node_properties(&config),
            index,
            chunk_store: chunks.clone(),
            disk_changes: bulkhead_cell_admin::disks::DiskChangeState::new(&config_file.data),
            job_state,
            job_runner,
            purge_requests,
            admission,
            cell_key: config.cell_key.clone(),
            node_context: node_context.clone(),
            transfer_service: TransferService::new(node_context.clone(), &config.control_plane_token),
            default_account_limits: config.blueprint.account_limits,
            capacity: config.blueprint.capacity.clone(),
            reserved_capacity: Arc::new(bulkhead_cell_admin::ReservedCapacity::new(config.blueprint.account_quota())),
            quarantine: quarantine.clone(),
            fault_injector,
            env: env.clone(),
            readiness_check: readiness_check(&node_context, &limiter),
        };

        let readiness_check = Arc::clone(&admin_state.readiness_check);
        let endpoint = PublicEndpoint::new(&config, routes, Arc::clone(&readiness_check));
        let voucher_keys = delegations::start(&config, &node_context, control_plane.clone(), &admin_state.job_runner);
        let s3 = build_s3_service(&config, node_context, voucher_keys, RequestGuards { limiter, quarantine });
        let metrics = bulkhead_cell_admin::with_gauges(metrics, admin_state.clone());

        let services = Services { peer: peer_routes, admin: admin_state, metrics: metrics.clone(), s3: s3.clone() };
        let servers = serve(&config, &transport, services, &endpoint).await?;
        report_tls_certificates(&config, transport, Arc::clone(&endpoint), control_plane, &env);
        let member = Member { node: config_file.node, az: config_file.az.clone(), peer_address: config_file.peer };
        Ok(Self { env, member, replica, chunks, endpoint, s3, metrics, readiness_check, servers })
    }

    /// Waits until the node can no longer run, and returns the reason.
    pub async fn wait_for_failure(&self) -> String {
        self.replica.wait_for_fatal_error().await
    }

    /// The node's replica of the index, which simulations inspect.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The node's chunk store, which simulations inspect.
    pub fn chunks(&self) -> &ChunkStore {
        &self.chunks
    }

    /// Withdraws the endpoint from DNS and hands over leadership. Then stops requests, background work and the stores.
    pub fn stop(self, timeout: Duration) -> BoxFuture<'static, ()> {
        async move {
            let mut servers = self.endpoint.drain().await;
            servers.extend(self.servers);
            self.replica.step_down().await;
            shutdown::drain_servers_and_stop_tasks(&self.env, servers, timeout).await;
            self.replica.shutdown().await;
            self.chunks.shutdown().await;
        }
        .boxed()
    }
}

/// The APIs behind a node's listeners.
struct Services {
    peer: axum::Router,
    admin: AdminState,
    metrics: Metrics,
    s3: S3Service,
}

/// Opens all listeners. Returns the internal ones in the order in which they are drained.
async fn serve(
    config: &Config,
    transport: &TransportSecurity,
    services: Services,
    endpoint: &Arc<PublicEndpoint>,
) -> Result<Vec<ServerHandle>, StartError> {
    let config_file = &config.file;
    let node_context = services.admin.node_context.clone();
    // These jobs work on the disks' directories, which simulated disks do not have.
    if node_context.env.tasks.simulated_disk_delay().is_none() {
        services.admin.job_runner.start(DiskAdoptionJob::new(services.admin.clone()));
        services.admin.job_runner.start(DiskLabelJob::new(services.admin.clone()));
    }

    let public_endpoint = Arc::clone(endpoint);
    let summary_collector = SummaryCollector {
        admin: services.admin.clone(),
        peer_client: Client::new(Some(&config.peer_token), transport.client_config()),
        get_endpoint_status: Box::new(move || Arc::clone(&public_endpoint).admin_status().boxed()),
    };

    let [cell_summary_routes, node_summary_routes] =
        summary_collector.routes(config.admin_token.clone(), config.peer_token.clone());
    let admin_routes = bulkhead_cell_admin::routes(services.admin, config.admin_token.clone(), services.metrics);
    let s3 = endpoint.with_status_handler(services.s3.clone(), config.control_plane_token.clone());
    let [peer_options, admin_options, s3_options] = [
        (ListenerOptions::new("peer"), Listener::NodePeer),
        (ListenerOptions::new("admin"), Listener::NodeAdmin),
        (s3_listener_options(), Listener::NodeS3),
    ]
    .map(|(options, listener)| {
        let gate = Gate::new(listener, &config.control_plane_token).in_cell(&config_file.cell);
        options.with_transport_security(transport, gate)
    });
    let peer_routes = services.peer.merge(node_summary_routes).merge(endpoint.peer_api(config.peer_token.clone()));
    let peer_server =
        listen("peer", config_file.peer, http::serve(&node_context.env, config_file.peer, peer_options, peer_routes))
            .await?;

    // The endpoint starts before the admin listener, so that a node that reports ready also accepts clients.
    let admin_routes = admin_routes
        .merge(cell_summary_routes)
        .merge(endpoint.start(config, node_context.clone(), services.s3, transport).await);
    let admin_server = listen(
        "admin",
        config_file.admin,
        http::serve(&node_context.env, config_file.admin, admin_options, admin_routes),
    )
    .await?;
    let s3_server =
        listen("s3", config_file.s3, http::serve(&node_context.env, config_file.s3, s3_options, s3)).await?;
    Ok(vec![s3_server, admin_server, peer_server])
}

async fn listen(
    listener: &'static str,
    address: SocketAddr,
    serve_future: impl Future<Output = std::io::Result<ServerHandle>>,
) -> Result<ServerHandle, StartError> {
    serve_future.await.map_err(|reason| StartError::Listen { listener, address, reason })
}

/// Options of the S3 listener, whose clients are routers.
pub fn s3_listener_options() -> ListenerOptions {
    ListenerOptions {
        stall_timeout: ROUTER_STALL_TIMEOUT,
        slow_client_lag_max: ROUTER_STALL_TIMEOUT,
        ..ListenerOptions::new("s3")
    }
}

/// Returns the sizes of the blueprint. A standalone server, which is not certified, sizes its memory for its machine.
fn node_sizes(config: &Config, env: &Env) -> NodeSizes {
    let mut sizes = config.blueprint.sizes.clone();
    if config.blueprint.is_standalone() {
        sizes.body_budget_bytes = env.budgets.body_bytes;
        sizes.index_cache_bytes = env.budgets.cache_bytes;
    }
    sizes
}

fn replica_config(config: &Config, sizes: &NodeSizes, transport: &TransportSecurity) -> ReplicaConfig {
    let mut resources = bulkhead_raft_store::ResourceLimits::from_blueprint(&config.blueprint);
    if config.blueprint.is_standalone() {
        resources.memtable_bytes = resources.memtable_bytes.min(sizes.index_cache_bytes);
    }

    ReplicaConfig {
        dir: config.file.data.join("index"),
        node_id: config.file.node,
        az: config.file.az.clone(),
        peer_address: config.file.peer,
        peer_token: Some(config.peer_token.clone()),
        cache_bytes: sizes.index_cache_bytes,
        resources,
        checkpoint_log_bytes: sizes.checkpoint_log_bytes,
        transport_security: transport.clone(),
    }
}

/// Returns the configuration of a node's chunk store. A blueprint gives the plaintext size of a chunk, to which
/// encryption adds authentication tags.
pub fn chunk_store_config(node: NodeId, sizes: &NodeSizes) -> LocalStoreConfig {
    LocalStoreConfig::new(node, sizes.extent_bytes, encrypted_size(sizes.chunk_bytes))
}

/// Opens the index and the chunk store. If the disk is full, first releases the space that was reserved for startup.
/// The caller must run the returned job, which reserves that space again for the next start.
async fn open_stores(
    config: &Config,
    simulated: Option<SimulatedDisks>,
    transport: &TransportSecurity,
    env: &Env,
) -> Result<(Replica, ChunkStore, Option<StartupReserve>), StartError> {
    let sizes = &node_sizes(config, env);
    let mut store_config = chunk_store_config(config.file.node, sizes);
    let index_config = replica_config(config, sizes, transport);
    let state_machine = Arc::new(
        IndexStateMachine::new(config.blueprint.capacity.clone()).with_erasure(config.blueprint.erasure_config()),
    );
    let client = || Client::new(Some(&config.peer_token), transport.client_config());
    let peers = Arc::new(PeerClient::new(client(), env.clock.clone()));

    if let Some(disks) = simulated {
        let state_machine = disks.state_machine.clone().unwrap_or(state_machine);
        let replica = Replica::open_simulated(index_config, state_machine, env.clone(), &disks.index, client()).await?;
        let local_store = disks::open_simulated(config, store_config, disks, env).await?;
        return Ok((replica, ChunkStore::new(local_store, peers, env.clone()), None));
    }

    let data_dir = &config.file.data;
    let is_standalone = config.blueprint.is_standalone();
    redundancy::ensure_standalone_unchanged(data_dir, &index_config.dir, is_standalone)?;
    if is_standalone {
        store_config = disks::scale_to_disk(store_config, data_dir)?;
    }

    let mut startup_reserve = StartupReserve::new(data_dir, store_config.reserve_bytes(), env.tasks.clone());
    if is_standalone {
        startup_reserve = startup_reserve.with_full_size(STARTUP_RESERVE_BYTES);
    }
    startup_reserve.release_if_disk_full();
    redundancy::ensure_erasure_config_unchanged(data_dir, &index_config.dir, config.blueprint.erasure_config())?;

    let replica = Replica::open(index_config, state_machine, env.clone()).await?;
    if config.blueprint.is_dev() {
        startup_reserve.scale_with_wal_of(replica.clone());
    }

    let chunks = ChunkStore::new(disks::open(config, store_config, env).await?, peers, env.clone());
    Ok((replica, chunks, Some(startup_reserve)))
}

/// Starts to agree on the time with the other nodes, if there are any, and to check it against the trusted time.
async fn start_clock(index: &IndexHandle, is_standalone: bool, env: &Env) {
    let replica = index.replica();
    if !is_standalone {
        if replica.status().members.len() != 1 {
            env.clock.mark_unconfirmed();
        }
        env.tasks.spawn("clock", clock::run(replica.clone(), env.clone()));
    }

    // A node with a damaged index must start, so that it can rebuild it.
    let stored_time = index.local_view().last_command_time();
    let stored_time = stored_time.inspect_err(|error| tracing::error!(%error, "cannot read the index's time"));
    replica.keep_trusted_time(stored_time.unwrap_or_default()).await;
}

/// Adds the node's journals of requests, and starts their jobs.
fn with_journals(
    node_context: NodeContext,
    config: &Config,
    job_state: &Arc<SharedJobState>,
    job_runner: &JobRunner,
) -> Result<NodeContext, StartError> {
    let journals = Arc::new(Journals::new(&config.file.data, &config.cell_key.original_bytes()));
    journals.access_logs.refresh_logged_buckets(&node_context.index.local_view())?;
    bulkhead_cell_jobs::start_journal_jobs(&node_context, &journals, job_state, &config.file.region, job_runner);
    Ok(NodeContext { journals: Some(journals), ..node_context })
}

/// Starts the background jobs. Erasure coding starts first, because other jobs may read erasure-coded chunks.
fn start_jobs(node_context: &NodeContext, config: &Config, maintenance_jobs: MaintenanceJobs, job_runner: &JobRunner) {
    coding::start(
        &maintenance_jobs.cx,
        config.file.node,
        node_context.raw_space_budget,
        config.blueprint.capacity.bytes_per_second,
        job_runner,
    );

    bulkhead_cell_jobs::start_deferred_work_and_encryption_jobs(
        node_context,
        (config.file.root_keys_path(), config.cell_key.clone()),
        maintenance_jobs.census_interval,
        job_runner,
    );

    maintenance_jobs.start(job_runner);
    let maintain_voters_task =
        node_context.index.replica().clone().maintain_voters(config.blueprint.voter_count() as usize);
    node_context.env.tasks.spawn("voters", maintain_voters_task);
}

/// The jobs that maintain the node's data.
fn start_space_report(config: &Config, cx: &JobContext, runner: &JobRunner) {
    // A simulated node has no files to measure.
    if cx.env.tasks.simulated_disk_delay().is_none() {
        let data_dir = config.file.data.clone();
        runner.start(bulkhead_cell_jobs::space_report::SpaceMeasurement::new(cx.clone(), data_dir, &config.blueprint));
    }
}

fn maintenance_jobs(
    config: &Config,
    node_context: &NodeContext,
    stats: &Arc<SharedJobState>,
    purge_requests: &PurgeRequests,
) -> MaintenanceJobs {
    let background = &config.blueprint.background;
    let [grace_period, scrub_period, census_interval] =
        [background.grace_seconds, background.scrub_seconds, background.census_seconds].map(Duration::from_secs);
    let NodeContext { index, chunks, env, settings, day_length, .. } = node_context.clone();
    let tenant_load = TenantLoad::new(node_context.admission.clone(), chunks.clone(), env.clock.clone());
    let cx = JobContext { index, chunks, stats: Arc::clone(stats), tenant_load, settings, env, grace_period };

    MaintenanceJobs {
        cx,
        node: config.file.node,
        day_length,
        scrub_period,
        legacy_scrub_file: config.file.data.join("scrub.json"),
        census_interval,
        purge_requests: purge_requests.clone(),
        raw_space_budget: node_context.raw_space_budget,
        capacity: config.blueprint.capacity.clone(),
        spool: node_context.spool.clone(),
    }
}

/// Builds the rate limiter. It reads limits from this node's local index, which may lag behind. If the blueprint
/// disables tenant isolation, there are no limits, regardless of the accounts' settings.
fn build_rate_limiter(config: &Config, index: &IndexHandle, env: &Env) -> RateLimiter {
    if !config.blueprint.isolation.enabled {
        return RateLimiter::new(Arc::new(|_| EffectiveLimits::unlimited()), env.clock.clone());
    }

    let index = index.clone();
    let defaults = config.blueprint.account_limits;
    let limits_source = move |account| match index.local_view().account_rate_limits(account) {
        Ok(record) => record.limits.with_defaults(&defaults),
        Err(error) => {
            tracing::error!(%account, %error, "cannot read an account's limits; using the cell's defaults");
            defaults
        }
    };

    RateLimiter::new(Arc::new(limits_source), env.clock.clone())
}

/// Opens the quarantine, which records on disk the requests that were in flight when earlier processes of this node
/// died. Tenants are served even if that record cannot be opened.
fn open_quarantine(config: &Config, env: &Env) -> Quarantine {
    // Simulations keep no record on disk, because the record relies on counters that only a real kernel provides.
    if env.tasks.simulated_disk_delay().is_some() {
        return Quarantine::without_persistence(config.file.node, env.clock.clone());
    }

    let dir = config.file.data.join("poison");
    let quarantine = Quarantine::open(&dir, config.file.node, env.clock.clone()).unwrap_or_else(|error| {
        tracing::error!(dir = %dir.display(), %error, "requests that crash this process will not be recognised: \
            requests in flight are not recorded");
        Quarantine::without_persistence(config.file.node, env.clock.clone())
    });

    if config.blueprint.is_standalone() {
        quarantine.mark_standalone();
    }
    quarantine
}

fn node_properties(config: &Config) -> bulkhead_cell_admin::NodeProperties {
    bulkhead_cell_admin::NodeProperties {
        cell: config.file.cell.clone(),
        node: config.file.node,
        az: config.file.az.clone(),
        blueprint_hash: config.blueprint.hash(),
        voter_count: config.blueprint.voter_count() as usize,
        should_report_every_extent: config.blueprint.hardware.disks.is_none(),
        min_data_disks: config.blueprint.disks_per_node_min(),
        erasure_scheme: config.blueprint.erasure_config().map(|erasure| erasure.scheme),
        build: build::current_build().to_owned(),
        region: config.file.region.clone(),
        s3_address: config.file.s3,
    }
}

fn build_s3_service(
    config: &Config,
    node_context: NodeContext,
    voucher_keys: VoucherKeys,
    guards: RequestGuards,
) -> S3Service {
    let identity = bulkhead_cell_s3::NodeIdentity {
        cell: config.file.cell.clone(),
        node: config.file.node,
        region: config.file.region.clone(),
        domains: config.file.domains.clone(),
    };
    bulkhead_cell_s3::build_service(node_context, config.cell_key.clone(), voucher_keys, guards, &identity)
}

/// Loads the settings saved on disk, and keeps them in sync with the control plane.
fn start_settings_sync(config: &Config, control_plane: FailoverClient, env: &Env) -> LiveSettings {
    let settings = LiveSettings::open(&config.file.data, Some(config.file.cell.clone()));
    env.tasks.spawn("settings", settings.clone().poll_until_stopped(control_plane, env.clone()));
    settings
}

fn build_failover_client(config: &Config, transport: &TransportSecurity) -> FailoverClient {
    FailoverClient::new(
        Client::new(Some(&config.control_plane_token), transport.client_config()),
        &config.file.control_plane,
    )
}

/// Tells the control plane when this node's TLS certificates expire.
fn report_tls_certificates(
    config: &Config,
    transport: TransportSecurity,
    endpoint: Arc<PublicEndpoint>,
    control_plane: FailoverClient,
    env: &Env,
) {
    let process = FleetProcess::Node { cell: config.file.cell.clone(), node: config.file.node };
    let certificates = move || transport.active_certificates().into_iter().chain(endpoint.certificates()).collect();
    let report = tls::report_certificates_until_stopped(process, None, certificates, control_plane, env.clone());
    env.tasks.spawn("report certificates", report);
}

/// Updates the chunk store's topology when the members of the Raft group change.
pub async fn sync_chunk_topology(env: Env, replica: Replica, chunks: ChunkStore) {
    let stop_token = env.tasks.stop_token();
    let mut status = replica.watch_status();
    let mut last_members: Vec<Member> = Vec::new();
    loop {
        let current_status = status.borrow_and_update().clone();
        if current_status.members != last_members {
            chunks.set_topology(Topology::from_status(&current_status));
            last_members = current_status.members;
        }

        match stop_token.run_until_cancelled(status.changed()).await {
            Some(Ok(())) => {}
            Some(Err(_)) | None => return,
        }
    }
}

fn readiness_check(node_context: &NodeContext, limiter: &RateLimiter) -> health::ReadinessCheck {
    let NodeContext { index, chunks, keyring, env, .. } = node_context.clone();
    let limiter = limiter.clone();
    let check: health::ReadinessCheck = Arc::new(move || {
        let replica = index.replica();
        let status = replica.status();
        let mut waiting_for = Vec::new();
        if status.must_be_replaced {
            waiting_for
                .push("an operator to run `bulkhead node replace`, because this node has lost its data".to_owned());
        } else if status.members.is_empty() {
            waiting_for.push("the Raft group to be formed".to_owned());
        } else if let Some(quorum_wait) = replica.describe_quorum_wait() {
            waiting_for.push(quorum_wait);
        } else if status.leader.is_none() {
            waiting_for.push("a leader".to_owned());
        } else if let Some(floor_wait) = replica.describe_floor_wait() {
            waiting_for.push(floor_wait);
        } else if !status.is_ready {
            waiting_for.push("the index to catch up".to_owned());
        } else if index.ownership_gate().is_index_outdated() {
            waiting_for
                .push("the control plane to check the index, which is older than its last freshness marker".to_owned());
        } else if status.members.len() > 1 && !limiter.have_earlier_rate_leases_expired() {
            waiting_for.push("rate-limit leases to expire".to_owned());
        } else {
            waiting_for.extend(standalone::not_ready_reason(replica, &chunks));
        }

        // Check the encryption keys here as well as at startup. A node that started without data learns which keys the
        // cell needs only after it has copied the index from the other nodes.
        if let Some(reason) = startup::not_ready_reason(&keyring, &index.local_view()) {
            waiting_for.push(reason);
        }
        waiting_for
    });

    // A standalone node is only one part of its process, and is ready before the other parts.
    if !node_context.chunks.is_standalone() {
        env.tasks.spawn("tell systemd", health::notify_systemd(Arc::clone(&check)));
    }
    check
}

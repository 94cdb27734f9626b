//! Starts and stops one control plane node, which consists of the directory (the control plane's replicated database),
//! the routing table publisher, the API and the controllers.

use crate::{
    accounts::controller::{AccountReconciler, purge::Purger, restrictions::RestrictionCollector},
    audit_backup::controller::AuditBackupController,
    buckets::controller::ClaimReconciler,
    cell_client::CellAdminClient,
    cell_recovery::controller::{CellRecoveryController, ExpelledWritesSaver, FreshnessMarkerWriter},
    cells::controller::{CellController, CertificationCanceller},
    certificate_requests,
    certification::CertificateVerifier,
    config::Config,
    config::EnrolmentConfig,
    context::{
        Context, cell_monitor::CellMonitor, config::SnapshotConfig, directory_verification::DirectoryVerification,
        health::HealthState, process_reports::ProcessReportTracker, target_claims::TargetClaimState,
    },
    directory::Directory,
    dispatch::{ControlPlaneLocation, Dispatcher},
    hosts::controller::HostController,
    http::{access::ConfiguredTokens, sessions::Sessions},
    limits::{
        API_CONNECTIONS_MAX, DIRECTORY_CACHE_BYTES, DIRECTORY_CHECKPOINT_LOG_BYTES, SHUTDOWN_TIMEOUT,
        hosts::{ENROLMENT_CONNECTIONS_MAX, ENROLMENT_CONNECTIONS_PER_SOURCE_MAX},
    },
    machine::DirectoryMachine,
    membership::{
        controller::FormGroupJob,
        outdated_copy::{OutdatedCopyDetector, OutdatedCopyError},
    },
    monitoring::{
        api::gauges::with_fleet_gauges,
        controller::{CellObserverJob, HealthCheckJob, probes::ProbeController},
    },
    placement::controller::{HeadroomController, HeadroomGaugeJob},
    provision::{
        Provisioner, local::files::FleetNodeSettings, nodes::NodeProvisioner, rollout_provisioner::RolloutProvisioner,
    },
    recovery::controller::{
        DirectoryReconciler, RecoveryJob, recovery_notes_sender::RecoveryNotesSender, snapshots::SnapshotJob,
        write_off::WriteOffController,
    },
    rollouts::controller::RolloutController,
    routing::publisher::{RoutingPublisher, RoutingTableJob},
    secrets, server,
    settings::controller::SettingsController,
    transfers::{
        backups::controller::{
            BackupController,
            claims::{ClaimController, PauseDetectionJob},
            damage::ObjectRepairController,
            expiry::BackupExpiryController,
            restriction_export::RestrictionExporter,
            restriction_import::RestrictionImporter,
            target_checks::TargetCheckJob,
        },
        moves::controller::MoveController,
        replication,
        standbys::controller::{source_change, tasks::StandbyController, written_off::WrittenOffCellController},
        workers::controller::WorkerTracker,
    },
};
use bulkhead_hosting::{
    bootstrap::{BootstrapError, BootstrapMode},
    error::HostError,
    files,
};
use bulkhead_model::api::control_plane::FleetProcess;
use bulkhead_raft_store::{FormGroupError, MembershipError, MemoryDisk, OpenError, Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    access::{Gate, Listener},
    auth::Token,
    client::{Client, FailoverClient},
    config::{self, ConfigError},
    health,
    http::{self, ListenerOptions, ServerHandle},
    jobs::JobRunner,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsError, TransportSecurity},
};
use futures::{FutureExt as _, future::BoxFuture};
use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::{Notify, Semaphore};

/// The reason why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    File(#[from] HostError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    FormGroup(#[from] FormGroupError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error("cannot listen on {address}: {reason}")]
    Listen { address: SocketAddr, reason: std::io::Error },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    OutdatedCopy(#[from] OutdatedCopyError),
}

/// The disk and the provisioners that replace the real ones when a node runs in a simulation.
pub struct SimulatedDependencies {
    pub disk: MemoryDisk,
    pub node_provisioner: Arc<dyn NodeProvisioner>,
    pub rollout_provisioner: Arc<dyn RolloutProvisioner>,
}

/// A running node.
pub struct Node {
    env: Env,
    replica: Replica,
    metrics: Metrics,
    outdated_copy_detector: OutdatedCopyDetector,
    target_claims: TargetClaimState,
    /// The HTTP servers, in the order in which they are shut down.
    servers: Vec<ServerHandle>,
}

impl Node {
    /// Opens the directory, forms its Raft group if this node is the first member of a new fleet, serves the API, and
    /// starts the jobs.
    ///
    /// # Errors
    /// Returns a [`StartError`] if any of these steps fails.
    pub fn start(config: Config, env: Env, metrics: Metrics) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that the future is compiled only here and not in every program that polls it.
        Self::start_with(config, env, metrics, None).boxed()
    }

    /// Like [`Node::start`], but runs on a [simulated machine](bulkhead_service::simulated_machine).
    pub fn start_simulated(
        config: Config,
        env: Env,
        dependencies: SimulatedDependencies,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with(config, env, Metrics::without_global_recorder(), Some(dependencies)).boxed()
    }

    async fn start_with(
        config: Config,
        env: Env,
        metrics: Metrics,
        simulated: Option<SimulatedDependencies>,
    ) -> Result<Self, StartError> {
        let transport = TransportSecurity::open(config.tls.as_ref(), &[config.api, config.peer], &env)?;
        BootstrapMode::check_can_start(&config.data)?;
        let tokens = load_tokens(&config, &env)?;

        let replica = open_replica(&config, simulated.as_ref(), &transport, &env).await?;
        // Refuse to start without data, unless the operator has asked for that with a `BootstrapMode`, such as starting
        // a new fleet or joining one. Test for a formed Raft group rather than for files, because a process that
        // crashed before forming the group leaves files but no data.
        if BootstrapMode::load(&config.data)?.is_none() && !replica.is_formed().await? {
            replica.shutdown().await;
            return Err(BootstrapError::NoData { data_dir: config.data }.into());
        }

        keep_trusted_time(&replica).await;
        let outdated_copy_detector = OutdatedCopyDetector::new(&config);
        let [api_options, peer_options] = listener_options(&transport, &tokens.machine);
        let peer_server = start_peer_server(&config, &replica, &outdated_copy_detector, peer_options, &env).await?;
        let voters = match config.voters() {
            // Do not form the group if it exists or this node is joining one. Its members may have changed since the
            // configuration was written.
            _ if replica.is_formed().await? || BootstrapMode::load(&config.data)? == Some(BootstrapMode::Join) => None,
            sole_voter if sole_voter.len() == 1 => replica.form_group(&sole_voter).await.map(|()| None)?,
            // Form a group of several nodes in a background job, because the other nodes may start later than this one.
            voters => config.bootstraps_raft_group().then_some(voters),
        };

        prepare_sole_node(&replica, &config).await?;
        let job_runner = JobRunner::new(env.clone());
        job_runner.start(FormGroupJob::new(replica.clone(), voters, config.data.clone()));
        let directory = Directory::new(replica.clone(), env.clone());
        let provisioner = new_provisioner(&config, &directory, &env).with_simulation(
            simulated.map(|dependencies| (dependencies.node_provisioner, dependencies.rollout_provisioner)),
        );
        let own_process = FleetProcess::ControlPlane { node: config.node };
        let api_addresses = config.api_addresses();
        let other_api_addresses: Vec<_> = api_addresses.iter().copied().filter(|api| *api != config.api).collect();
        let other_nodes_client =
            FailoverClient::new(Client::new(Some(&tokens.machine), transport.client_config()), &other_api_addresses);
        let certificate_verifier = CertificateVerifier::new(&config.certification, env.clock.clone())?;
        warn_about_unsafe_config(&config, &provisioner, &certificate_verifier);

        let cell_admin =
            CellAdminClient::new(directory.clone(), provisioner.cell_tokens(), transport.clone(), env.clone());
        let target_claims =
            TargetClaimState::open(&config.data, bulkhead_hosting::protocol::is_standalone_az(&config.az));
        let cx = Context {
            transfer_dispatcher: new_transfer_dispatcher(&config, &directory, &cell_admin, &provisioner, &env),
            cell_admin,
            directory,
            provisioner,
            certificate_verifier,
            cell_monitor: CellMonitor::new(env.clock.clone()),
            process_reports: ProcessReportTracker::new(own_process.clone(), transport.clone(), env.clock.clone())
                .with_machine_token(&tokens.machine),
            headroom_config: config.headroom,
            moves_config: config.moves,
            undelete_window_days: config.undelete_days,
            api_addresses,
            endpoint_url: config.endpoint_url,
            dns_config: config.dns.map(Arc::new),
            env: env.clone(),
            node_id: config.node,
            running_backups: Default::default(),
            target_claims: target_claims.clone(),
            controller_wakeup: Arc::new(Notify::new()),
            job_runner,
            directory_verification: DirectoryVerification::default(),
            health: HealthState::new(env.clock.now(), config.snapshots.clone()),
        };

        let enrolment_server = start_enrolment_server(&cx, &transport, config.enrolment, &tokens).await?;
        let publisher = Arc::new(RoutingPublisher::new());
        start_jobs(&cx, Arc::clone(&publisher), config.data, config.snapshots, config.probe_seconds);

        let process_reports = cx.process_reports.clone();
        let token_user = move || process_reports.local_machine_token_user();
        let certificates = move || transport.active_certificates();
        let report =
            tls::report_with_token_user(own_process, None, certificates, token_user, other_nodes_client, env.clone());
        env.tasks.spawn("report certificates", report);

        let readiness_check = readiness_check(replica.clone());
        let notify_systemd_when_ready = health::notify_systemd(Arc::clone(&readiness_check));
        let metrics = with_fleet_gauges(metrics, cx.clone());
        let routes =
            server::build_api_router(cx, publisher, tokens).merge(health::routes(metrics.clone(), readiness_check));
        let api_server = http::serve(&env, config.api, api_options, routes).await.map_err(listen_error(config.api))?;
        env.tasks.spawn("tell systemd", notify_systemd_when_ready);
        Ok(Self {
            env,
            replica,
            metrics,
            outdated_copy_detector,
            target_claims,
            servers: enrolment_server.into_iter().chain([api_server, peer_server]).collect(),
        })
    }

    pub fn has_newest_format(&self) -> bool {
        self.replica.format_version() == crate::directory::format::NEWEST
    }

    /// Returns the metrics of the process, including the fleet's gauges.
    pub fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }

    /// Resolves when a standalone server has compared itself with its backup target and applied the revocations that it
    /// lacks, or has given up waiting for the target.
    pub fn wait_for_target_comparison(&self) -> BoxFuture<'static, ()> {
        self.target_claims.clone().wait_for_start().boxed()
    }

    /// Waits until the node can no longer run, and returns the reason.
    pub async fn wait_for_failure(&self) -> String {
        tokio::select! {
            reason = self.replica.wait_for_fatal_error() => reason,
            error = self.outdated_copy_detector.wait_for_detection() => error.to_string(),
        }
    }

    /// Serves until the process is asked to stop or the directory fails, then shuts down gracefully.
    ///
    /// # Errors
    /// Fails if signals cannot be received, or if Raft has stopped after a disk error.
    pub fn run(self) -> BoxFuture<'static, std::io::Result<()>> {
        async move {
            let result = tokio::select! {
                signal_result = shutdown::wait_for_signal() => signal_result,
                reason = self.replica.wait_for_fatal_error() => Err(std::io::Error::other(format!("Raft has stopped: {reason}"))),
            };

            if let Err(error) = &result {
                tracing::error!(%error, "the node is stopping");
            }

            self.stop().await;
            result
        }
        .boxed()
    }

    /// Lets running requests finish, then stops this node. The processes of local cells keep running.
    pub async fn stop(self) {
        self.replica.step_down().await;
        // Cancel long polls and background work first. Otherwise the shutdown of the servers would wait for them.
        self.env.tasks.stop_token().cancel();
        shutdown::drain_servers_and_stop_tasks(&self.env, self.servers, SHUTDOWN_TIMEOUT).await;
        self.replica.shutdown().await;
    }
}

fn load_tokens(config: &Config, env: &Env) -> Result<ConfiguredTokens, StartError> {
    let admin = Token::watch(&config.token_file)?;
    let machine = Token::watch_machine_token(&config.machine_token_file)?;
    let peer = config.peer_token_file.as_deref().map(Token::watch).transpose()?;
    let sessions = Sessions::new(peer.as_ref(), config.session_minutes, config.sso.clone(), env);
    let default_worker_token_file = || config.machine_token_file.with_file_name("worker.token");

    Ok(ConfiguredTokens {
        admin,
        machine,
        worker_token_file: config.workers.token_file.clone().unwrap_or_else(default_worker_token_file),
        sessions,
        delegation_token: peer.map_or_else(|| own_token(config, env), Ok)?,
    })
}

/// Returns the token that a single node uses if it has no peer token. It must survive restarts, because cells that
/// know different keys of the control plane reject each other's vouchers.
fn own_token(config: &Config, env: &Env) -> Result<Token, StartError> {
    let file = config.data.join("delegation.token");
    files::write_if_missing(&file, || secrets::generate_token(&env.rng))?;
    Ok(config::read_token(&file)?)
}

fn new_transfer_dispatcher(
    config: &Config,
    directory: &Directory,
    cell_admin: &CellAdminClient,
    provisioner: &Provisioner,
    env: &Env,
) -> Dispatcher {
    let default_region = provisioner.default_region().to_owned();
    let node_region = config.workers.region.clone().unwrap_or_else(|| default_region.clone());
    let location = ControlPlaneLocation {
        node_region,
        default_region,
        is_single_machine: provisioner.local_provisioner().is_some() && config.workers.region.is_none(),
        is_standalone_server: bulkhead_hosting::protocol::is_standalone_az(&config.az),
    };
    Dispatcher::new(directory.clone(), cell_admin.clone(), location, config.moves.bytes_per_second, env.clone())
}

/// Returns the options of the API listener and of the peer listener.
fn listener_options(transport: &TransportSecurity, machine_token: &Token) -> [ListenerOptions; 2] {
    let api = ListenerOptions {
        connections_max: API_CONNECTIONS_MAX,
        connections_per_source_max: API_CONNECTIONS_MAX,
        // A revoked host must be able to learn that it has to stop.
        path_for_revoked_clients: Some(bulkhead_api::endpoints::hosts::REPORT.spec.path),
        ..ListenerOptions::new("api")
    };
    [(api, Listener::ControlPlaneApi), (ListenerOptions::new("peer"), Listener::ControlPlanePeer)]
        .map(|(options, listener)| options.with_transport_security(transport, Gate::new(listener, machine_token)))
}

async fn start_peer_server(
    config: &Config,
    replica: &Replica,
    outdated_copy_detector: &OutdatedCopyDetector,
    options: ListenerOptions,
    env: &Env,
) -> Result<ServerHandle, StartError> {
    let routes = outdated_copy_detector.guard(replica.peer_api());
    let server = http::serve(env, config.peer, options, routes).await.map_err(listen_error(config.peer))?;

    if let Err(error) = outdated_copy_detector.check_at_start().await {
        replica.shutdown().await;
        return Err(error.into());
    }
    Ok(server)
}

/// Starts the listener through which machines without a certificate get one, if the fleet has such a listener.
async fn start_enrolment_server(
    cx: &Context,
    transport: &TransportSecurity,
    config: Option<EnrolmentConfig>,
    tokens: &ConfiguredTokens,
) -> Result<Option<ServerHandle>, StartError> {
    let (address, tls, routes) = match (cx.provisioner.host_provisioner().zip(transport.mutual_tls()), config) {
        (Some((hosts, tls)), _) => (
            hosts.config.enrolment_address,
            Some(tls.server_config_without_client_auth()?),
            cx.clone().enrolment_routes(),
        ),
        (None, Some(config)) => {
            (config.listen, None, certificate_requests::routes(cx.clone(), config, tokens.worker_token_file.clone()))
        }
        (None, None) => return Ok(None),
    };

    let options = ListenerOptions {
        tls,
        connections_max: ENROLMENT_CONNECTIONS_MAX,
        connections_per_source_max: ENROLMENT_CONNECTIONS_PER_SOURCE_MAX,
        ..ListenerOptions::new("enrolment")
    };
    http::serve(&cx.env, address, options, routes).await.map(Some).map_err(listen_error(address))
}

fn new_provisioner(config: &Config, directory: &Directory, env: &Env) -> Provisioner {
    let node_settings = FleetNodeSettings {
        control_plane_addresses: config.api_addresses(),
        machine_token_file: config.machine_token_file.clone(),
        tls: config.tls.clone(),
        rng: env.rng.clone(),
    };

    let key_file = config.certification.key_file.clone();
    let blueprints = config.blueprints.clone();
    Provisioner::new(&config.provision, node_settings, blueprints, key_file, directory, env)
}

fn warn_about_unsafe_config(config: &Config, provisioner: &Provisioner, certificate_verifier: &CertificateVerifier) {
    if config.spans_machines() && provisioner.local_provisioner().is_some() {
        tracing::warn!(
            "local cells run on the current leader's machine, where other control plane nodes cannot manage them; use \
             [provision.hosts] or [provision.terraform]"
        );
    }

    if certificate_verifier.has_waivers() {
        tracing::warn!("cells with the dev blueprint accept accounts without a certificate; use this only for tests");
    }
}

fn listen_error(address: SocketAddr) -> impl FnOnce(std::io::Error) -> StartError {
    move |reason| StartError::Listen { address, reason }
}

/// Returns the configuration of this node's replica of the directory.
pub fn replica_config(
    config: &Config,
    peer_token: Option<Token>,
    transport_security: TransportSecurity,
) -> ReplicaConfig {
    ReplicaConfig {
        dir: config.data.join("directory"),
        node_id: config.node,
        az: config.az.clone(),
        peer_address: config.peer,
        cache_bytes: DIRECTORY_CACHE_BYTES,
        resources: Default::default(),
        checkpoint_log_bytes: DIRECTORY_CHECKPOINT_LOG_BYTES,
        peer_token,
        transport_security,
    }
}

async fn keep_trusted_time(replica: &Replica) {
    // A node with a damaged directory must start, so that it can rebuild it.
    let stored_time = crate::directory::read::meta(&replica.local_view()).map(|meta| meta.last_command_at);
    let stored_time = stored_time.inspect_err(|error| tracing::error!(%error, "cannot read the directory's time"));
    replica.keep_trusted_time(stored_time.unwrap_or_default()).await;
}

async fn open_replica(
    config: &Config,
    simulated: Option<&SimulatedDependencies>,
    transport: &TransportSecurity,
    env: &Env,
) -> Result<Replica, StartError> {
    let peer_token = config.peer_token_file.as_deref().map(Token::watch).transpose()?;
    let mut replica_config = replica_config(config, peer_token, transport.clone());
    // A small standalone server has less memory for the directory.
    replica_config.cache_bytes = replica_config.cache_bytes.min(env.budgets.cache_bytes);
    replica_config.resources.memtable_bytes = replica_config.resources.memtable_bytes.min(env.budgets.cache_bytes);

    if let Some(SimulatedDependencies { disk, .. }) = simulated {
        let client = Client::new(replica_config.peer_token.as_ref(), transport.client_config());
        return Ok(
            Replica::open_simulated(replica_config, Arc::new(DirectoryMachine), env.clone(), disk, client).await?
        );
    }

    Ok(Replica::open(replica_config, Arc::new(DirectoryMachine), env.clone()).await?)
}

/// If this is the control plane's only node, makes it the leader before its jobs start, and records its address, which
/// may have changed since the last start.
async fn prepare_sole_node(replica: &Replica, config: &Config) -> Result<(), MembershipError> {
    let own_member = config.voters().into_iter().find(|member| member.node == config.node);
    replica.prepare_sole_node(own_member.map_or(config.peer, |member| member.peer_address)).await
}

fn start_jobs(
    cx: &Context,
    publisher: Arc<RoutingPublisher>,
    data_dir: PathBuf,
    snapshots: Option<SnapshotConfig>,
    probe_seconds: u64,
) {
    let Context { directory, cell_admin, provisioner, certificate_verifier, env, job_runner, .. } = cx.clone();
    let headroom_controller = HeadroomController::new(cx);
    job_runner.start(RecoveryJob::new(DirectoryReconciler::new(cx, data_dir)));
    job_runner.start(RoutingTableJob(publisher, directory.clone()));
    job_runner.start(CellObserverJob::new(cx.clone()));
    job_runner.start(HealthCheckJob(cx.clone()));
    job_runner.start(TargetCheckJob::new(cx.clone()));
    job_runner.start(PauseDetectionJob(cx.clone()));
    job_runner.start(HeadroomGaugeJob(headroom_controller.clone(), BTreeSet::new()));
    if let Some(config) = snapshots {
        job_runner.start(SnapshotJob(cx.clone(), config));
    }
    if provisioner.local_provisioner().is_none() {
        job_runner.start(CertificationCanceller(cx.clone()));
    }

    let inspection_permits = Arc::new(Semaphore::new(cx.moves_config.concurrency));
    cx.start_per_cell_controller(AccountReconciler(cx.clone()));
    cx.start_per_cell_controller(Purger::new(directory.clone(), cell_admin.clone(), env.clone()));
    cx.start_per_cell_controller(ClaimReconciler::new(cx.clone()));
    cx.start_controller(headroom_controller);
    cx.start_controller(crate::directory_time::controller::DirectoryTimeController(cx.clone()));
    cx.start_controller(SettingsController(cx.clone()));
    cx.start_controller(RolloutController::new(cx.clone()));
    cx.start_controller(WorkerTracker::new(cx.clone()));
    cx.start_pool_controller(MoveController::new(
        Arc::clone(&inspection_permits),
        source_change::change_source_of_standbys,
    ));
    cx.start_pool_controller(StandbyController::new(inspection_permits));
    cx.start_pool_controller(BackupController::default());
    cx.start_controller(ObjectRepairController::new(cx.clone()));
    replication::controller::start(cx);
    cx.start_per_cell_controller(RecoveryNotesSender::new(cx.clone()));
    cx.start_per_cell_controller(RestrictionCollector::new(cx.clone()));
    cx.start_controller(WriteOffController(cx.clone()));
    cx.start_per_cell_controller(WrittenOffCellController(cx.clone()));
    cx.start_controller(CellRecoveryController::new(cx.clone()));
    cx.start_per_cell_controller(ExpelledWritesSaver(cx.clone()));
    cx.start_per_cell_controller(FreshnessMarkerWriter::new(cx.clone()));
    cx.start_controller(ClaimController::new(cx.clone()));
    cx.start_controller(RestrictionImporter::new(cx.clone()));
    cx.start_controller(RestrictionExporter::new(cx.clone()));
    cx.start_controller(BackupExpiryController::new(cx.clone()));
    cx.start_controller(AuditBackupController::new(cx.clone()));
    cx.start_controller(crate::rotation::controller::RotationController(cx.clone()));
    if probe_seconds > 0 {
        cx.start_pool_controller(ProbeController::new(Duration::from_secs(probe_seconds)));
    }
    if let Some(hosts) = provisioner.host_provisioner() {
        cx.start_controller(crate::rotation::controller::MachineTokenRetirement(cx.clone()));
        cx.start_controller(HostController::new(cx.clone(), Arc::clone(hosts)));
    }
    cx.start_per_cell_controller(CellController::new(directory, cell_admin, provisioner, certificate_verifier, env));
}

fn readiness_check(replica: Replica) -> health::ReadinessCheck {
    Arc::new(move || {
        let status = replica.status();
        if status.members.is_empty() {
            return vec!["the control plane's Raft group to form".into()];
        }
        let catching_up = || (!status.is_ready).then(|| "the directory to catch up with the other nodes".to_owned());
        replica
            .describe_quorum_wait()
            .or_else(|| replica.describe_floor_wait())
            .or_else(catching_up)
            .into_iter()
            .collect()
    })
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;

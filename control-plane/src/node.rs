//! One node of the control plane: wires directory, publisher, API and controllers together. Makes no decisions.

use crate::{
    accounts::controller::{SettleAccounts, purge::Purger, restrictions::CollectRestrictions},
    buckets::controller::SettleClaims,
    cell_client::Cells,
    cell_recovery::controller::{FinishCellRecoveries, SaveExpelledWrites, WriteCheckpoints},
    cells::controller::{CellKeeper, LeaveCertifications},
    certification::Certifier,
    config::Config,
    context::{Context, config::SnapshotConfig, expiries::Expiries, health::HealthWatch, trust::Trust, watch::Watch},
    directory::Directory,
    dispatch::{Dispatcher, Site},
    hosts::controller::KeepHosts,
    http::{access::Tokens, sessions::Sessions},
    limits::{
        API_CONNECTIONS_MAX, DIRECTORY_CACHE_BYTES, DIRECTORY_CHECKPOINT_LOG_BYTES, SHUTDOWN_TIMEOUT,
        hosts::{ENROLMENT_CONNECTIONS_MAX, ENROLMENT_CONNECTIONS_PER_SOURCE_MAX},
    },
    machine::DirectoryMachine,
    membership::controller::FormGroup,
    monitoring::{
        api::gauges::with_gauges,
        controller::{CheckHealth, ObserveCells, probes::Probes},
    },
    placement::controller::{Headroom, MeasureHeadroom},
    provision::{Provisioner, local::files::Surroundings, nodes::Nodes, programs::Programs},
    recovery::controller::{
        ConfirmDirectory, Keeper, members::TellCells, snapshots::TakeSnapshots, write_off::WriteOffCells,
    },
    rollouts::controller::Roller,
    routing::publisher::{Publish, Publisher},
    server,
    settings::controller::RollOutSettings,
    transfers::{
        backups::controller::{Backups, damage::RepairObjects, losses::ImportRestrictions},
        moves::controller::Movers,
        replication,
        standbys::controller::{transfer, workers::Standbys, written_off::RescueWrittenOff},
        workers::controller::TrackWorkers,
    },
};
use bulkhead_hosting::bootstrap::{BootstrapError, BootstrapMode};
use bulkhead_model::api::control_plane::Process;
use bulkhead_replica::{FormError, MemoryDisk, OpenError, Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    client::{Client, Endpoints},
    config::{self, ConfigError},
    health,
    http::{self, Options, Running},
    jobs::Runner,
    shutdown,
    telemetry::Metrics,
    tls::{self, TlsConfig, TlsError, TlsFiles, Wire},
};
use futures::{FutureExt as _, future::BoxFuture};
use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::{Notify, Semaphore};

/// Why a node fails to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Form(#[from] FormError),
    #[error("cannot listen on {address}: {why}")]
    Listen { address: SocketAddr, why: std::io::Error },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
}

/// The disk and the provisioner of a node in a simulation.
pub struct Simulated {
    pub disk: MemoryDisk,
    pub nodes: Arc<dyn Nodes>,
    pub programs: Arc<dyn Programs>,
}

/// A running node.
pub struct Node {
    env: Env,
    replica: Replica,
    /// In the order in which they are drained.
    servers: Vec<Running>,
}

impl Node {
    /// Opens the directory, forms its group if this node is the first member, serves the API, and starts the jobs.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(config: Config, env: Env, metrics: Metrics) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that the future is compiled only here and not in every program that polls it.
        Self::begin(config, env, metrics, None).boxed()
    }

    /// As [`Node::start`], on a [simulated machine](bulkhead_service::simulated).
    pub fn simulate(config: Config, env: Env, parts: Simulated) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::begin(config, env, Metrics::detached(), Some(parts)).boxed()
    }

    async fn begin(
        config: Config,
        env: Env,
        metrics: Metrics,
        simulated: Option<Simulated>,
    ) -> Result<Self, StartError> {
        let tokens = tokens(&config, &env)?;
        let wire = Wire::open(config.tls.as_ref(), &[config.api, config.peer], &env)?;
        BootstrapMode::check(&config.data)?;
        let replica = open(&config, simulated.as_ref(), &wire, &env).await?;
        // The directory of a process that died before its group was formed is empty too.
        if BootstrapMode::of(&config.data)?.is_none() && !replica.is_formed().await? {
            replica.shutdown().await;
            return Err(BootstrapError::NoData { data: config.data }.into());
        }
        let peer = http::serve(&env, config.peer, Options::new("peer").over(&wire), replica.peer_api());
        let peer = peer.await.map_err(refused(config.peer))?;
        let voters = match config.voters() {
            // Formed before: the members may have changed since.
            _ if replica.is_formed().await? || BootstrapMode::of(&config.data)? == Some(BootstrapMode::Join) => None,
            alone if alone.len() == 1 => replica.form(&alone).await.map(|()| None)?,
            // The other nodes may start later than this one.
            voters => config.forms_group().then_some(voters),
        };
        let jobs = Runner::new(env.clone());
        jobs.start(FormGroup::new(replica.clone(), voters, config.data.clone()));
        let directory = Directory::new(replica.clone(), env.clone());
        let provisioner =
            provisioner(&config, &directory, &env).simulated_by(simulated.map(|parts| (parts.nodes, parts.programs)));
        let own = Process::ControlPlane { node: config.node };
        let apis = config.apis();
        let others: Vec<_> = apis.iter().copied().filter(|api| *api != config.api).collect();
        let others = Endpoints::new(Client::new(Some(&tokens.machine), wire.client()), &others);
        let certifier = Certifier::new(&config.certification, env.clock.clone())?;
        warn_of_risks(&config, &provisioner, &certifier);
        let cells = Cells::new(directory.clone(), provisioner.tokens(), wire.clone(), env.clone());
        let cx = Context {
            dispatcher: dispatcher(&config, &directory, &cells, &provisioner, &env),
            cells,
            directory,
            provisioner,
            certifier,
            watch: Watch::new(env.clock.clone()),
            expiries: Expiries::new(own.clone(), wire.clone(), env.clock.clone()),
            headroom: config.headroom,
            moves: config.moves,
            restore_days: config.restore_days,
            apis,
            endpoint_url: config.endpoint_url,
            dns: config.dns.map(Arc::new),
            env: env.clone(),
            node: config.node,
            backups: Default::default(),
            wake: Arc::new(Notify::new()),
            jobs,
            trust: Trust::default(),
            health: HealthWatch::new(env.clock.now(), config.backup.clone()),
        };
        let enrolment = enrolment(&cx, config.tls.as_ref()).await?;
        let publisher = Arc::new(Publisher::new());
        start_jobs(&cx, Arc::clone(&publisher), config.data, config.backup, config.probe_seconds);
        let in_use = wire.clone();
        env.tasks.spawn("report certificates", tls::report(own, None, move || in_use.in_use(), others, env.clone()));
        let waits = waits(replica.clone());
        let announce_readiness = health::tell_systemd(Arc::clone(&waits));
        let routes =
            server::router(cx.clone(), publisher, tokens).merge(health::routes(with_gauges(metrics, cx), waits));
        let api = http::serve(&env, config.api, api_options().over(&wire), routes);
        let api = api.await.map_err(refused(config.api))?;
        env.tasks.spawn("tell systemd", announce_readiness);
        Ok(Self { env, replica, servers: enrolment.into_iter().chain([api, peer]).collect() })
    }

    /// Serves until the process is asked to stop or the directory fails, then drains.
    ///
    /// # Errors
    /// When signals cannot be received, or consensus has ended after a disk error.
    pub fn run(self) -> BoxFuture<'static, std::io::Result<()>> {
        async move {
            let end = tokio::select! {
                requested = shutdown::requested() => requested,
                why = self.replica.ended() => Err(std::io::Error::other(format!("Raft has stopped: {why}"))),
            };
            if let Err(error) = &end {
                tracing::error!(%error, "the node is stopping");
            }
            self.stop().await;
            end
        }
        .boxed()
    }

    /// Drains and stops everything except the cells' processes.
    pub async fn stop(self) {
        self.replica.step_down().await;
        // Long polls and background work are cancelled first: draining would wait for them.
        self.env.tasks.stopping().cancel();
        shutdown::drain(&self.env, self.servers, SHUTDOWN_TIMEOUT).await;
        self.replica.shutdown().await;
    }
}

fn tokens(config: &Config, env: &Env) -> Result<Tokens, ConfigError> {
    let admin = config::read_token(&config.token_file)?;
    let machine = config::read_token(&config.machine_token_file)?;
    let peer = config.peer_token_file.as_deref().map(config::read_token).transpose()?;
    let sessions = Sessions::new(peer.as_ref(), config.session_minutes, config.sso.clone(), env);
    let beside = || config.machine_token_file.with_file_name("worker.token");
    Ok(Tokens { admin, machine, worker_file: config.workers.token_file.clone().unwrap_or_else(beside), sessions })
}

fn dispatcher(
    config: &Config,
    directory: &Directory,
    cells: &Cells,
    provisioner: &Provisioner,
    env: &Env,
) -> Dispatcher {
    let default = provisioner.region().to_owned();
    let node = config.workers.region.clone().unwrap_or_else(|| default.clone());
    let site = Site { node, default, is_local: provisioner.local().is_some() && config.workers.region.is_none() };
    Dispatcher::new(directory.clone(), cells.clone(), site, config.moves.bytes_per_second, env.clone())
}

fn api_options() -> Options {
    Options {
        connections_max: API_CONNECTIONS_MAX,
        connections_per_source_max: API_CONNECTIONS_MAX,
        ..Options::new("api")
    }
}

/// The listener for machines that join, if the fleet has hosts.
async fn enrolment(cx: &Context, tls: Option<&TlsConfig>) -> Result<Option<Running>, StartError> {
    let Some((hosts, TlsConfig { certificate, key, .. })) = cx.provisioner.hosts().zip(tls.cloned()) else {
        return Ok(None);
    };
    let options = Options {
        tls: Some(tls::public(&[TlsFiles { certificate, key }], false, &cx.env)?.server),
        connections_max: ENROLMENT_CONNECTIONS_MAX,
        connections_per_source_max: ENROLMENT_CONNECTIONS_PER_SOURCE_MAX,
        ..Options::new("enrolment")
    };
    let address = hosts.config.enrolment;
    http::serve(&cx.env, address, options, cx.clone().enrolment()).await.map(Some).map_err(refused(address))
}

fn provisioner(config: &Config, directory: &Directory, env: &Env) -> Provisioner {
    let surroundings = Surroundings {
        control_plane: config.apis(),
        machine_token_file: config.machine_token_file.clone(),
        tls: config.tls.clone(),
        rng: env.rng.clone(),
    };
    let key_file = config.certification.key_file.clone();
    let blueprints = config.blueprints.clone();
    Provisioner::new(&config.provision, surroundings, blueprints, key_file, directory, env)
}

fn warn_of_risks(config: &Config, provisioner: &Provisioner, certifier: &Certifier) {
    if config.is_spread() && provisioner.local().is_some() {
        tracing::warn!(
            "local cells run on the current leader's machine, where other control plane nodes cannot manage them; \
             use [provision.hosts] or [provision.terraform]"
        );
    }
    if certifier.waives_any() {
        tracing::warn!("cells with the dev blueprint accept accounts without a certificate; use this only for tests");
    }
}

fn refused(address: SocketAddr) -> impl FnOnce(std::io::Error) -> StartError {
    move |why| StartError::Listen { address, why }
}

async fn open(config: &Config, simulated: Option<&Simulated>, wire: &Wire, env: &Env) -> Result<Replica, StartError> {
    let peer_token = config.peer_token_file.as_deref().map(config::read_token).transpose()?;
    let replica = ReplicaConfig {
        dir: config.data.join("directory"),
        node: config.node,
        az: config.az.clone(),
        peer: config.peer,
        cache_bytes: DIRECTORY_CACHE_BYTES,
        resources: Default::default(),
        checkpoint_log_bytes: DIRECTORY_CHECKPOINT_LOG_BYTES,
        peer_token,
        wire: wire.clone(),
    };
    if let Some(Simulated { disk, .. }) = simulated {
        let client = Client::new(replica.peer_token.as_ref(), wire.client());
        return Ok(Replica::open_simulated(replica, Arc::new(DirectoryMachine), env.clone(), disk, client).await?);
    }
    Ok(Replica::open(replica, Arc::new(DirectoryMachine), env.clone()).await?)
}

fn start_jobs(
    cx: &Context,
    publisher: Arc<Publisher>,
    data: PathBuf,
    snapshots: Option<SnapshotConfig>,
    probe_seconds: u64,
) {
    let Context { directory, cells, provisioner, certifier, env, jobs, .. } = cx.clone();
    let headroom = Headroom::new(cx);
    jobs.start(ConfirmDirectory::new(Keeper::new(cx, data)));
    jobs.start(Publish(publisher, directory.clone()));
    jobs.start(ObserveCells::new(cx.clone()));
    jobs.start(CheckHealth(cx.clone()));
    jobs.start(MeasureHeadroom(headroom.clone(), BTreeSet::new()));
    if let Some(config) = snapshots {
        jobs.start(TakeSnapshots(cx.clone(), config));
    }
    if provisioner.local().is_none() {
        jobs.start(LeaveCertifications(cx.clone()));
    }

    let inspections = Arc::new(Semaphore::new(cx.moves.at_once));
    cx.control_cells(SettleAccounts(cx.clone()));
    cx.control_cells(Purger::new(directory.clone(), cells.clone(), env.clone()));
    cx.control_cells(SettleClaims::new(cx.clone()));
    cx.control(headroom);
    cx.control(RollOutSettings(cx.clone()));
    cx.control(Roller::new(cx.clone()));
    cx.control(TrackWorkers::new(cx.clone()));
    cx.control_pool(Movers::new(Arc::clone(&inspections), transfer::all));
    cx.control_pool(Standbys::new(inspections));
    cx.control_pool(Backups::default());
    cx.control(RepairObjects::new(cx.clone()));
    replication::controller::start(cx);
    cx.control_cells(TellCells::new(cx.clone()));
    cx.control_cells(CollectRestrictions::new(cx.clone()));
    cx.control(WriteOffCells(cx.clone()));
    cx.control_cells(RescueWrittenOff(cx.clone()));
    cx.control(FinishCellRecoveries::new(cx.clone()));
    cx.control_cells(SaveExpelledWrites(cx.clone()));
    cx.control_cells(WriteCheckpoints::new(cx.clone()));
    cx.control(ImportRestrictions::new(cx.clone()));
    if probe_seconds > 0 {
        cx.control_pool(Probes::new(Duration::from_secs(probe_seconds)));
    }
    if let Some(hosts) = provisioner.hosts() {
        cx.control(KeepHosts::new(cx.clone(), Arc::clone(hosts)));
    }
    cx.control_cells(CellKeeper::new(directory, cells, provisioner, certifier, env));
}

fn waits(replica: Replica) -> health::Waits {
    Arc::new(move || {
        let status = replica.status();
        if status.members.is_empty() {
            return vec!["the control plane's Raft group to form".into()];
        }
        let catches_up = || (!status.ready).then(|| "the directory to catch up with the other nodes".to_owned());
        replica.waits_for_majority().or_else(catches_up).into_iter().collect()
    })
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;

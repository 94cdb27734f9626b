//! Opens a replica: its data directory, consensus and background tasks.

use crate::{
    apply::StateMachine,
    directory::DataDirectory,
    divergence,
    expulsion::Expulsions,
    handle::{OpenError, ReplicaConfig, Status},
    limits::{
        APPEND_ENTRIES_MAX, CHECKPOINT_TRANSFER_MAX, CONSENSUS_QUEUE_MAX, ELECTION_MAX, ELECTION_MIN, HEARTBEAT,
        PURGE_BATCH, QUORUM_LOST_SILENCE, READ_ROUND_MAX,
    },
    machine::Machine,
    medium::{Backend, Log},
    network::{Factory, Peers, Served, path},
    propose::{Leader, Leading, Proposals, leader},
    quorum::Quorum,
    read_index::Follower,
    reads::{self, Confirmed, Reads},
    rebuild,
    reports::Reporter,
    scrub,
    slow_leader::LatencyProber,
    store::Store,
    transfers::Transfers,
    types::Raft,
    version::{Gate, Raiser},
    watch::Watcher,
};
use bulkhead_model::NodeId;
use bulkhead_service::{Env, auth::Token};
use futures::FutureExt as _;
use openraft::SnapshotPolicy;
use std::{
    borrow::Borrow,
    fs::File,
    ops::Deref,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

/// Hides [`Parts`] behind a trait object to shorten builds. Otherwise the compiler visits all of openraft's types each
/// time it proves that a future with a replica is `Send`.
#[derive(Clone)]
pub(crate) struct SharedParts(Arc<dyn Borrow<Parts> + Send + Sync>);

impl SharedParts {
    pub fn new(parts: Parts) -> Self {
        Self(Arc::new(parts))
    }
}

impl Deref for SharedParts {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        (*self.0).borrow()
    }
}

/// What the clones of a handle share.
pub(crate) struct Parts {
    pub node: NodeId,
    pub raft: Raft,
    pub store: Arc<Store>,
    pub log: Log,
    pub proposals: Arc<Proposals>,
    pub reads: Reads,
    pub served: Arc<Served>,
    pub status: watch::Receiver<Status>,
    pub token: Option<Token>,
    pub env: Env,
    pub stop: CancellationToken,
    /// Cancelled when the node should restart to rebuild its state.
    pub restart: CancellationToken,
    pub gate: Gate,
    pub peers: Peers,
    /// Locks the data directory against other processes.
    _lock: File,
}

/// Opens the files, and starts consensus and the background tasks.
pub(crate) async fn open(
    config: ReplicaConfig,
    machine: Arc<dyn Machine>,
    env: Env,
    ground: Backend,
) -> Result<Parts, OpenError> {
    let expulsions = Expulsions::load(&config.dir, config.node.0).map_err(failed("the EXPELLED file"))?;
    let peers = Peers::new(ground.client, expulsions);
    let DataDirectory { store, checkpoints, log, tail, life, has_failed_to_rebuild, lock } =
        DataDirectory::open(&config, &*machine, &peers, &env, ground.medium).await?;

    let node = config.node.0;
    let transfers = Arc::new(Transfers::new(env.clock.clone(), config.resources.held_entries));
    let factory = Factory { node, peers: peers.clone(), tasks: env.tasks.clone(), transfers: Arc::clone(&transfers) };
    let gate = Gate { store: Arc::clone(&store), machine: Arc::clone(&machine) };
    let store_of = Arc::clone(&store);
    let checkpoints_of = Arc::clone(&checkpoints);
    let tasks = env.tasks.clone();
    let state_machine = StateMachine { store: store_of, machine, checkpoints: checkpoints_of, tasks };
    let settings = Arc::new(settings().validate().map_err(failed("openraft's settings"))?);
    let raft = Raft::new(node, settings, factory, log.clone(), state_machine).await.map_err(failed("consensus"))?;

    let stop = env.tasks.stopping().child_token();
    let leading = Leading { raft: raft.clone(), env: env.clone(), gate: gate.clone() };
    let quorum = Arc::<Quorum>::default();
    let proposals = Arc::new(Proposals::new(node, leading.clone(), peers.clone(), Arc::clone(&quorum)));
    let served = Served {
        node,
        life,
        raft: raft.clone(),
        leading,
        checkpoints,
        transfers: Arc::clone(&transfers),
        latencies: Arc::default(),
        reports: Arc::default(),
        expulsions: Arc::clone(&peers.expulsions),
        is_restarting: AtomicBool::new(false),
        called_for_earlier_life: AtomicBool::new(false),
    };
    let served = Arc::new(served);
    let restart = start_damage_checks(&served, peers.clone(), has_failed_to_rebuild, &stop);
    let (status_sender, status) = watch::channel(Status::default());
    let watcher = Watcher {
        raft: raft.clone(),
        log: log.clone(),
        tail,
        checkpoint_log_bytes: config.checkpoint_log_bytes,
        status: status_sender,
        served: Arc::clone(&served),
        transfers,
        stop: stop.clone(),
        clock: env.clock.clone(),
    };
    env.tasks.spawn("replica.watch", watcher.run());
    start_peer_tasks(&served, &peers, log.clone(), quorum, &stop);
    let reads = start_reads(&env, Arc::clone(&proposals), stop.clone());
    Ok(Parts {
        node: config.node,
        raft,
        store,
        log,
        proposals,
        reads,
        served,
        status,
        token: config.peer_token,
        env,
        stop,
        restart,
        gate,
        peers,
        _lock: lock,
    })
}

/// Starts the search for damage. Returns a token that is cancelled when the node should restart to rebuild its state.
fn start_damage_checks(
    served: &Arc<Served>,
    peers: Peers,
    has_failed_to_rebuild: bool,
    stop: &CancellationToken,
) -> CancellationToken {
    let restart = CancellationToken::new();
    if served.leading.gate.store.database().damage().is_none() {
        return restart;
    }
    let tasks = &served.leading.env.tasks;
    tasks.spawn("replica.scrub", stop.clone().run_until_cancelled_owned(scrub::run(Arc::clone(served))).map(drop));
    let comparison = divergence::run(Arc::clone(served), peers.clone());
    tasks.spawn("replica.digests", stop.clone().run_until_cancelled_owned(comparison).map(drop));

    let node = Arc::clone(served);
    let signal = restart.clone();
    let watch = async move {
        rebuild::restart_wanted(&node, &peers, has_failed_to_rebuild).await;
        signal.cancel();
    };
    tasks.spawn("replica.rebuild", stop.clone().run_until_cancelled_owned(watch).map(drop));
    restart
}

fn settings() -> openraft::Config {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "bulkhead".into(),
        election_timeout_min: ms(ELECTION_MIN),
        election_timeout_max: ms(ELECTION_MAX),
        heartbeat_interval: ms(HEARTBEAT),
        quorum_loss_probe_interval: Some(ms(QUORUM_LOST_SILENCE)),
        install_snapshot_timeout: ms(CHECKPOINT_TRANSFER_MAX),
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(APPEND_ENTRIES_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        // `retain` decides what is kept, by age and bytes.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: PURGE_BATCH,
        api_channel_size: Some(CONSENSUS_QUEUE_MAX),
        notification_channel_size: Some(CONSENSUS_QUEUE_MAX),
        // A restored leader could serve reads from a state that lacks what it had acknowledged.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        allow_log_reversion: Some(false),
        ..openraft::Config::default()
    }
}

/// Starts the reports to the other members, the raising of the group's version, and the latency probes.
fn start_peer_tasks(served: &Served, peers: &Peers, log: Log, quorum: Arc<Quorum>, stop: &CancellationToken) {
    let Leading { raft, env, gate } = &served.leading;
    let node = served.node;
    let reports = Arc::clone(&served.reports);
    let formats = reports.formats.subscribe();

    let reporter = Reporter { raft: raft.clone(), node, peers: peers.clone(), reports, clock: env.clock.clone() };
    env.tasks.spawn("replica.reports", reporter.run(stop.clone()));

    let raiser = Raiser { raft: raft.clone(), node, gate: gate.clone(), formats, stop: stop.clone() };
    env.tasks.spawn("replica.version", raiser.run());

    let prober = LatencyProber {
        raft: raft.clone(),
        node,
        log,
        peers: peers.clone(),
        latencies: Arc::clone(&served.latencies),
        quorum,
        clock: env.clock.clone(),
        stop: stop.clone(),
    };
    env.tasks.spawn("replica.latency", prober.run());
}

/// Starts the one task that runs read-index rounds.
fn start_reads(env: &Env, proposals: Arc<Proposals>, stop: CancellationToken) -> Reads {
    let (reads, rounds) = reads::queue();
    env.tasks.spawn("replica.reads", async move {
        stop.run_until_cancelled(rounds.run(|| round(&proposals))).await;
    });
    reads
}

/// Confirms the read index: here if this node leads, otherwise on the leader.
async fn round(proposals: &Proposals) -> Confirmed {
    let confirm = async {
        match leader(&proposals.leading.raft, proposals.node) {
            Leader::This => proposals.own_read_index().await,
            Leader::Other(id, peer) => {
                let vote = proposals.leading.raft.with_raft_state(|state| *state.vote_ref()).await;
                let this = Follower { node: proposals.node, vote: vote.map_err(|stopped| stopped.to_string())? };
                tokio::select! {
                    biased;
                    answer = proposals.peers.ask(id, &peer, path::READ_INDEX, &this, READ_ROUND_MAX) => {
                        answer.map_err(|error| format!("node {id}: {error}"))
                    }
                    () = proposals.deposed(id) => Err(format!("node {id} did not answer and is no longer the leader")),
                }
            }
            Leader::Unknown => Err("no leader is known".into()),
        }
    };
    time::timeout(READ_ROUND_MAX, confirm).await.unwrap_or_else(|_| Err("the read-index round took too long".into()))
}

pub(crate) fn failed<E: std::fmt::Display>(what: &str) -> impl FnOnce(E) -> OpenError {
    move |error| OpenError(format!("cannot open {what}: {error}"))
}

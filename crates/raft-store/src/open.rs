//! Opens a replica: opens its data directory, and starts Raft and the background tasks.

use crate::{
    apply::StateMachineAdapter,
    data_directory::DataDirectory,
    divergence,
    expulsion::ExpelledNodes,
    format_version::{FormatGate, FormatVersionRaiser},
    handle::{OpenError, RaftStatus, ReplicaConfig},
    limits::{
        APPEND_ENTRIES_MAX, CHECKPOINT_TRANSFER_TIMEOUT, CONSENSUS_QUEUE_MAX, ELECTION_TIMEOUT_MAX,
        ELECTION_TIMEOUT_MIN, HEARTBEAT_INTERVAL, PURGE_ENTRIES_MIN, QUORUM_LOST_HEARTBEAT_PAUSE, READ_LEASE_WAIT,
        READ_ROUND_TIMEOUT,
    },
    log_pins::LogPins,
    machine::StateMachine,
    medium::{Backend, Log},
    merge::HeldViews,
    monitor::RaftMonitor,
    network::{NetworkFactory, PeerRpc, PeerServer, path},
    propose::{Leader, LeaderOps, Proposer, current_leader},
    quorum::QuorumTracker,
    read_batching::{self, ReadIndexResult, ReadQueue},
    read_index::FollowerVote,
    read_leases, rebuild, scrub,
    slow_leader::LatencyProber,
    status_reports::StatusReporter,
    store::Store,
    trusted_time::{TrustedTimeKeeper, TrustedTimeStorage},
    types::Raft,
};
use bulkhead_model::NodeId;
use bulkhead_service::{Env, auth::Token};
use futures::FutureExt as _;
use openraft::SnapshotPolicy;
use parking_lot::Mutex;
use std::{
    borrow::Borrow,
    fs::File,
    ops::Deref,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

/// Hides [`ReplicaInner`] behind a trait object to shorten compile times. Otherwise the compiler visits all of
/// openraft's types each time it proves that a future that holds a replica is `Send`.
#[derive(Clone)]
pub(crate) struct SharedInner(Arc<dyn Borrow<ReplicaInner> + Send + Sync>);

impl SharedInner {
    pub fn new(inner: ReplicaInner) -> Self {
        Self(Arc::new(inner))
    }
}

impl Deref for SharedInner {
    type Target = ReplicaInner;

    fn deref(&self) -> &ReplicaInner {
        (*self.0).borrow()
    }
}

/// The state that all clones of a [`Replica`](crate::Replica) share.
pub(crate) struct ReplicaInner {
    pub node_id: NodeId,
    pub raft: Raft,
    pub store: Arc<Store>,
    pub log: Log,
    pub proposer: Arc<Proposer>,
    pub read_queue: ReadQueue,
    pub server: Arc<PeerServer>,
    pub status: watch::Receiver<RaftStatus>,
    pub peer_token: Option<Token>,
    pub env: Env,
    pub stop_token: CancellationToken,
    /// Cancelled when the node should restart to rebuild its state.
    pub restart_token: CancellationToken,
    pub format_gate: FormatGate,
    pub peer_rpc: PeerRpc,
    pub trusted_time: Arc<TrustedTimeKeeper>,
    /// Locks the data directory against other processes.
    _lock: File,
}

/// Opens the files, and starts consensus and the background tasks.
pub(crate) async fn open(
    config: ReplicaConfig,
    machine: Arc<dyn StateMachine>,
    env: Env,
    backend: Backend,
) -> Result<ReplicaInner, OpenError> {
    let expelled_nodes = ExpelledNodes::load(&config.dir, config.node_id.0).map_err(open_error("the EXPELLED file"))?;
    let peer_rpc = PeerRpc::new(backend.client, expelled_nodes);
    let time_storage = TrustedTimeStorage::new(&config.dir, &backend.medium);
    let DataDirectory { store, checkpoints, log, log_end_position: log_end, incarnation, rebuild_failed, lock } =
        DataDirectory::open(&config, &*machine, &peer_rpc, &env, backend.medium).await?;
    let trusted_time = TrustedTimeKeeper::new(time_storage, Arc::clone(&store.pending_time), env.clone());

    let node = config.node_id.0;
    let log_pins = Arc::new(LogPins::new(env.clock.clone(), config.resources.pinned_log_entries_max));
    let factory = NetworkFactory {
        node_id: node,
        peer_rpc: peer_rpc.clone(),
        tasks: env.tasks.clone(),
        log_pins: Arc::clone(&log_pins),
    };
    let format_gate = FormatGate { store: Arc::clone(&store), machine: Arc::clone(&machine) };
    let machine_store = Arc::clone(&store);
    let machine_checkpoints = Arc::clone(&checkpoints);
    let tasks = env.tasks.clone();
    let state_machine = StateMachineAdapter { store: machine_store, machine, checkpoints: machine_checkpoints, tasks };
    let raft_settings =
        Arc::new(raft_config(&*format_gate.machine).validate().map_err(open_error("openraft's settings"))?);
    let raft =
        Raft::new(node, raft_settings, factory, log.clone(), state_machine).await.map_err(open_error("consensus"))?;

    let stop_token = env.tasks.stop_token().child_token();
    let leader_ops = LeaderOps {
        raft: raft.clone(),
        env: env.clone(),
        format_gate: format_gate.clone(),
        peer_rpc: peer_rpc.clone(),
        granted_leases: Arc::default(),
        held_leases: Arc::default(),
    };
    let quorum_tracker = Arc::<QuorumTracker>::default();
    let proposer = Arc::new(Proposer::new(node, leader_ops.clone(), peer_rpc.clone(), Arc::clone(&quorum_tracker)));
    let server = PeerServer {
        node_id: node,
        incarnation,
        raft: raft.clone(),
        leader_ops,
        checkpoints,
        log: log.clone(),
        log_pins: Arc::clone(&log_pins),
        latency_tracker: Arc::default(),
        status_reports: Arc::default(),
        expelled_nodes: Arc::clone(&peer_rpc.expelled_nodes),
        held_views: HeldViews::default(),
        merged_copy: Mutex::default(),
        is_restarting: AtomicBool::new(false),
        has_lost_data: AtomicBool::new(false),
    };

    let server = Arc::new(server);
    let restart_token = start_state_maintenance(&server, peer_rpc.clone(), rebuild_failed, &stop_token);
    let (status_sender, status) = watch::channel(RaftStatus::default());
    let monitor = RaftMonitor {
        raft: raft.clone(),
        log: log.clone(),
        initial_log_end: log_end,
        checkpoint_log_bytes: config.checkpoint_log_bytes,
        status: status_sender,
        server: Arc::clone(&server),
        log_pins,
        stop: stop_token.clone(),
        clock: env.clock.clone(),
    };

    env.tasks.spawn("replica.watch", monitor.run());
    start_peer_tasks(&server, &peer_rpc, log.clone(), quorum_tracker, &stop_token);
    let read_queue = start_read_tasks(&env, Arc::clone(&proposer), stop_token.clone());
    Ok(ReplicaInner {
        node_id: config.node_id,
        raft,
        store,
        log,
        proposer,
        read_queue,
        server,
        status,
        peer_token: config.peer_token,
        env,
        stop_token,
        restart_token,
        format_gate,
        peer_rpc,
        trusted_time,
        _lock: lock,
    })
}

/// Starts the background tasks that compact the stored state and detect damage to it. Returns a token that is cancelled
/// when the node should restart to rebuild its state.
fn start_state_maintenance(
    server: &Arc<PeerServer>,
    peer_rpc: PeerRpc,
    rebuild_failed: bool,
    stop_token: &CancellationToken,
) -> CancellationToken {
    let restart_token = CancellationToken::new();
    if server.leader_ops.format_gate.store.database().damage_marker().is_none() {
        return restart_token;
    }
    let tasks = &server.leader_ops.env.tasks;
    tasks
        .spawn("replica.scrub", stop_token.clone().run_until_cancelled_owned(scrub::run(Arc::clone(server))).map(drop));
    let store = Arc::clone(&server.leader_ops.format_gate.store);
    let compact = crate::store::deleted_runs::run(store, server.leader_ops.env.clone());
    tasks.spawn("replica.compact", stop_token.clone().run_until_cancelled_owned(compact).map(drop));
    let compare_digests = divergence::run(Arc::clone(server), peer_rpc.clone());
    tasks.spawn("replica.digests", stop_token.clone().run_until_cancelled_owned(compare_digests).map(drop));

    let task_server = Arc::clone(server);
    let task_restart_token = restart_token.clone();
    let watch_for_damage = async move {
        rebuild::wait_until_restart_needed(&task_server, &peer_rpc, rebuild_failed).await;
        task_restart_token.cancel();
    };
    tasks.spawn("replica.rebuild", stop_token.clone().run_until_cancelled_owned(watch_for_damage).map(drop));
    restart_token
}

fn raft_config(machine: &dyn StateMachine) -> openraft::Config {
    // Start an election earlier by the time for which its winner waits for the read leases of the failed leader. An
    // election starts after the sum of two timeouts, so each is reduced by half of that time.
    let reduction = if machine.uses_read_leases() { READ_LEASE_WAIT / 2 } else { Duration::ZERO };
    let to_millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "bulkhead".into(),
        election_timeout_min: to_millis(ELECTION_TIMEOUT_MIN - reduction),
        election_timeout_max: to_millis(ELECTION_TIMEOUT_MAX - reduction),
        heartbeat_interval: to_millis(HEARTBEAT_INTERVAL),
        quorum_loss_probe_interval: Some(to_millis(QUORUM_LOST_HEARTBEAT_PAUSE)),
        install_snapshot_timeout: to_millis(CHECKPOINT_TRANSFER_TIMEOUT),
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(APPEND_ENTRIES_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        // The `log_retention` module decides which entries are kept, by age and bytes.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: PURGE_ENTRIES_MIN,
        api_channel_size: Some(CONSENSUS_QUEUE_MAX),
        notification_channel_size: Some(CONSENSUS_QUEUE_MAX),
        // Do not resume leadership after a restart. Such a leader could serve reads from a state that is missing
        // entries that it had acknowledged.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        allow_log_reversion: Some(false),
        ..openraft::Config::default()
    }
}

/// Starts the tasks that send status reports to the other members, raise the group's format version, and probe
/// latencies.
fn start_peer_tasks(
    server: &PeerServer,
    peer_rpc: &PeerRpc,
    log: Log,
    quorum_tracker: Arc<QuorumTracker>,
    stop_token: &CancellationToken,
) {
    let LeaderOps { raft, env, format_gate, .. } = &server.leader_ops;
    let node = server.node_id;
    let status_reports = Arc::clone(&server.status_reports);
    let peer_newest_formats = status_reports.peer_newest_formats.subscribe();

    let reporter = StatusReporter {
        raft: raft.clone(),
        node_id: node,
        peer_rpc: peer_rpc.clone(),
        status_reports,
        clock: env.clock.clone(),
    };
    env.tasks.spawn("replica.reports", reporter.run(stop_token.clone()));

    let version_raiser = FormatVersionRaiser {
        raft: raft.clone(),
        node,
        format_gate: format_gate.clone(),
        peer_newest_formats,
        stop: stop_token.clone(),
    };
    env.tasks.spawn("replica.version", version_raiser.run());

    let prober = LatencyProber {
        raft: raft.clone(),
        node,
        log,
        peer_rpc: peer_rpc.clone(),
        latency_tracker: Arc::clone(&server.latency_tracker),
        quorum_tracker,
        clock: env.clock.clone(),
        stop: stop_token.clone(),
    };

    env.tasks.spawn("replica.latency", prober.run());
}

/// Starts the tasks that request read leases, and that confirm the read index for batches of waiting readers. Returns
/// the queue in which the readers wait.
fn start_read_tasks(env: &Env, proposer: Arc<Proposer>, stop_token: CancellationToken) -> ReadQueue {
    let renew_leases = read_leases::renew_leases(Arc::clone(&proposer));
    env.tasks.spawn("replica.leases", stop_token.clone().run_until_cancelled_owned(renew_leases).map(drop));

    let (read_queue, batcher) = read_batching::queue();
    env.tasks.spawn("replica.reads", async move {
        stop_token.run_until_cancelled(batcher.run(|| confirm_read_index(&proposer))).await;
    });
    read_queue
}

/// Confirms the read index: locally if this node is the leader, otherwise on the leader.
async fn confirm_read_index(proposer: &Proposer) -> ReadIndexResult {
    let confirm = async {
        match current_leader(&proposer.leader_ops.raft, proposer.node_id) {
            Leader::ThisNode => proposer.local_read_index().await,
            Leader::Other(id, peer) => {
                let vote = proposer.leader_ops.raft.with_raft_state(|state| *state.vote_ref()).await;
                let follower =
                    FollowerVote { node: proposer.node_id, vote: vote.map_err(|stopped| stopped.to_string())? };
                tokio::select! {
                    biased;
                    response = proposer.peer_rpc.send_message(id, &peer, path::READ_INDEX, &follower, READ_ROUND_TIMEOUT) => {
                        response.map_err(|error| format!("node {id}: {error}"))
                    }
                    () = proposer.wait_until_leader_replaced(id) => Err(format!("node {id} did not answer and is no \
                        longer the leader")),
                }
            }
            Leader::Unknown => Err("no leader is known".into()),
        }
    };

    time::timeout(READ_ROUND_TIMEOUT, confirm)
        .await
        .unwrap_or_else(|_| Err("the read-index round took too long".into()))
}

pub(crate) fn open_error<E: std::fmt::Display>(component: &str) -> impl FnOnce(E) -> OpenError {
    move |error| OpenError(format!("cannot open {component}: {error}"))
}

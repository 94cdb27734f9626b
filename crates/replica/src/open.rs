//! Opens a replica: identity, state, checkpoints, log, consensus and background tasks.

use crate::{
    apply::StateMachine,
    handle::{OpenError, ReplicaConfig, Status},
    identity,
    limits::{
        APPEND_ENTRIES_MAX, CHECKPOINT_TRANSFER_MAX, CONSENSUS_QUEUE_MAX, ELECTION_MAX, ELECTION_MIN, HEARTBEAT,
        LOG_FILE_BYTES_MAX, PURGE_BATCH, QUORUM_LOST_SILENCE, READ_ROUND_MAX,
    },
    log::LogStore,
    machine::Machine,
    medium::{Backend, Log, Medium},
    memory::MemoryLog,
    network::{Factory, Peers, Served, path},
    propose::{Leader, Leading, Proposals, leader},
    quorum::Quorum,
    read_index::Follower,
    reads::{self, Confirmed, Reads},
    reports::{Reporter, Reports},
    slow_leader::{Latencies, LatencyProber},
    snapshot::Checkpoints,
    store::{Make, Store, files},
    transfers::Transfers,
    types::{Raft, TypeConfig, position},
    version::{Gate, Raiser},
    watch::Watcher,
};
use bulkhead_model::NodeId;
use bulkhead_service::{Env, auth::Token, directory};
use openraft::{
    SnapshotPolicy,
    storage::{LogState, RaftLogStorage},
};
use std::{
    fs::{self, File},
    io,
    path::Path,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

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
    let token = config.peer_token.clone();
    let disk = Disk::open(&config, &*machine, &env, ground.medium).await?;
    let Disk { store, checkpoints, mut log, life, lock } = disk;
    refuse_newer(store.version(), machine.newest_format(), &config.dir)?;
    let state = log.get_log_state().await.map_err(failed("the log"))?;
    let tail = position(state.last_log_id.as_ref());
    join_log_and_state(&store, &checkpoints, &state, tail)?;

    let node = config.node.0;
    let peers = Peers::new(ground.client);
    let transfers = Arc::new(Transfers::new(env.clock.clone(), config.resources.held_entries));
    let factory = Factory { node, peers: peers.clone(), tasks: env.tasks.clone(), transfers: Arc::clone(&transfers) };
    let gate = Gate { store: Arc::clone(&store), machine: Arc::clone(&machine) };
    let (store_of, checkpoints_of, tasks) = (Arc::clone(&store), Arc::clone(&checkpoints), env.tasks.clone());
    let state_machine = StateMachine { store: store_of, machine, checkpoints: checkpoints_of, tasks };
    let settings = Arc::new(settings().validate().map_err(failed("openraft's settings"))?);
    let raft = Raft::new(node, settings, factory, log.clone(), state_machine).await.map_err(failed("consensus"))?;

    let stop = env.tasks.stopping().child_token();
    let leading = Leading { raft: raft.clone(), env: env.clone(), gate: gate.clone() };
    let quorum = Arc::<Quorum>::default();
    let proposals = Arc::new(Proposals::new(node, leading.clone(), peers.clone(), Arc::clone(&quorum)));
    let (latencies, reports) = (Arc::<Latencies>::default(), Arc::<Reports>::default());
    let served = Served {
        node,
        life,
        raft: raft.clone(),
        leading,
        checkpoints,
        latencies: Arc::clone(&latencies),
        reports: Arc::clone(&reports),
        called_for_earlier_life: AtomicBool::new(false),
    };
    let served = Arc::new(served);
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
    let (formats, clock) = (reports.formats.subscribe(), env.clock.clone());
    let reporter = Reporter { raft: raft.clone(), node, peers: peers.clone(), reports, clock };
    start_reports(&env, reporter, Raiser { raft: raft.clone(), node, gate: gate.clone(), formats, stop: stop.clone() });
    let (clock, probing) = (env.clock.clone(), stop.clone());
    let (log_timed, asked) = (log.clone(), peers.clone());
    let prober = LatencyProber {
        raft: raft.clone(),
        node,
        log: log_timed,
        peers: asked,
        latencies,
        quorum,
        clock,
        stop: probing,
    };
    env.tasks.spawn("replica.latency", prober.run());
    let reads = start_reads(&env, Arc::clone(&proposals), stop.clone());
    let (node, _lock) = (config.node, lock);
    Ok(Parts { node, raft, store, log, proposals, reads, served, status, token, env, stop, gate, peers, _lock })
}

/// Refuses data that a newer build wrote.
fn refuse_newer(version: u8, newest: u8, dir: &Path) -> Result<(), OpenError> {
    if version <= newest {
        return Ok(());
    }
    let why = "was written by a newer build; run that build or a later one. The data has format version";
    Err(OpenError(format!("{} {why} {version}, and this build reads up to {newest}", dir.display())))
}

/// Takes a checkpoint if a crash interrupted the installation of one, or lost the end of the log that the state has. Peers that need purged entries must find
/// a checkpoint that reaches the log's beginning.
fn join_log_and_state(
    store: &Store,
    checkpoints: &Checkpoints,
    state: &LogState<TypeConfig>,
    tail: u64,
) -> Result<(), OpenError> {
    let applied = store.database().applied().map_err(failed("the state"))?.last;
    let kept = checkpoints.current().map_or(0, |saved| position(saved.applied().last.as_ref()));
    if kept < position(state.last_purged_log_id.as_ref()) || tail < position(applied.as_ref()) {
        checkpoints.take(&store.database(), store.families()).map_err(failed("a checkpoint"))?;
    }
    Ok(())
}

/// What is on disk.
struct Disk {
    store: Arc<Store>,
    checkpoints: Arc<Checkpoints>,
    log: Log,
    life: u64,
    lock: File,
}

impl Disk {
    /// Opens or creates the data directory. A new one gets its life last, when everything else in it is on stable storage.
    async fn open(config: &ReplicaConfig, machine: &dyn Machine, env: &Env, medium: Medium) -> Result<Self, OpenError> {
        let (dir, node, families) = (config.dir.clone(), config.node, machine.families());
        let cache_bytes = usize::try_from(config.cache_bytes).map_err(failed("the cache"))?;
        let (lies, resources) = (medium.clone(), config.resources);
        let made = dir.clone();
        let made = env.tasks.blocking(move || directory::make(&made).map_err(failed("the directory")));
        made.await.map_err(failed("the disk"))??;
        let lock = identity::lock(&dir, &env.clock).await?;
        let opened = env.tasks.blocking(move || {
            let log = dir.join("log");
            let life = identity::find(&dir, node)?;
            fs::create_dir_all(&log).map_err(failed("the log's directory"))?;
            if let Medium::Memory(_) = &lies {
                // `identity::find` refuses a directory that has a life but no log file.
                fs::write(log.join("memory.log"), "").map_err(failed("the log's directory"))?;
            }
            let may = if life.is_some() { Make::Nothing } else { Make::Absent };
            let store = Store::open(dir.join("state"), families, cache_bytes, resources, lies, may)
                .map_err(failed("the state"))?;
            let checkpoints = Checkpoints::open(&dir).map_err(failed("the checkpoints"))?;
            files::sync(&dir).map_err(failed("the directory"))?;
            Ok((Arc::new(store), Arc::new(checkpoints), log, life))
        });
        let (store, checkpoints, log, life) = opened.await.map_err(failed("the disk"))??;
        let hardened = Arc::clone(&store);
        let guard = Box::new(move |upto: &_| hardened.harden(upto).map_err(io::Error::other));
        let file_bytes = usize::try_from(config.checkpoint_log_bytes / 4).unwrap_or(LOG_FILE_BYTES_MAX);
        let log = match medium {
            Medium::Files => {
                Log::Files(LogStore::open(&log, file_bytes.max(1), guard).await.map_err(failed("the log"))?)
            }
            Medium::Memory(disk) => Log::Memory(MemoryLog::open(&disk, guard, env).map_err(failed("the log"))?),
        };
        let life = match life {
            Some(life) => life,
            None => identity::begin(&config.dir, node, &env.rng)?,
        };
        Ok(Self { store, checkpoints, log, life, lock })
    }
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

/// Starts the reports to the other members, and what raises the group's version by their answers.
fn start_reports(env: &Env, reporter: Reporter, raiser: Raiser) {
    env.tasks.spawn("replica.reports", reporter.run(raiser.stop.clone()));
    env.tasks.spawn("replica.version", raiser.run());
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

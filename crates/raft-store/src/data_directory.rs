//! Opens a replica's data directory, and makes its log, state and checkpoint consistent with each other.

use crate::{
    handle::{OpenError, ReplicaConfig},
    identity,
    limits::LOG_FILE_BYTES_MAX,
    log::LogStore,
    log_repair::{self, ClosedReplica},
    machine::StateMachine,
    medium::{Log, StorageMedium},
    memory::MemoryLog,
    network::PeerRpc,
    open::open_error,
    rebuild::Rebuild,
    snapshot::Checkpoints,
    store::{OpenMode, Store, files},
    types::{LogId, Vote, position_after},
};
use bulkhead_service::{Env, durable_dir};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use std::{
    fs::{self, File},
    io,
    path::Path,
    sync::{Arc, OnceLock},
};

pub(crate) struct DataDirectory {
    pub store: Arc<Store>,
    pub checkpoints: Arc<Checkpoints>,
    pub log: Log,
    /// The number of entries up to the end of the log, including purged ones, when the directory was opened.
    pub log_end_position: u64,
    pub incarnation: u64,
    pub rebuild_failed: bool,
    pub lock: File,
}

impl DataDirectory {
    /// Opens or creates the directory. A new directory gets an incarnation, a random number that identifies it. The
    /// incarnation is written last, when everything else in the directory is on stable storage.
    pub async fn open(
        config: &ReplicaConfig,
        machine: &dyn StateMachine,
        peers: &PeerRpc,
        env: &Env,
        medium: StorageMedium,
    ) -> Result<Self, OpenError> {
        let ReplicaConfig { node_id: node, resources, .. } = *config;
        let state_dir = config.dir.join("state");
        run_blocking(env, &config.dir, |dir| durable_dir::create_durably(dir).map_err(open_error("the directory")))
            .await?;
        let lock = identity::lock_directory(&config.dir, &env.clock).await?;

        let is_simulated = matches!(medium, StorageMedium::Memory(_));
        let (incarnation, checkpoints) = run_blocking(env, &config.dir, move |dir| {
            log_repair::finish_replacement(dir).map_err(open_error("the log"))?;
            let incarnation = identity::load_incarnation(dir, node)?;
            fs::create_dir_all(dir.join("log")).map_err(open_error("the log's directory"))?;
            if is_simulated {
                // A simulated log has no files. Create a placeholder, because `identity::load_incarnation` rejects a
                // directory without a log file.
                fs::write(dir.join("log/memory.log"), "").map_err(open_error("the log's directory"))?;
            }
            Ok((incarnation, Arc::new(Checkpoints::open(dir).map_err(open_error("the checkpoints"))?)))
        })
        .await?;

        let opened_store = Arc::default();
        let open = || open_log(config, &medium, Arc::clone(&opened_store), env);
        let mut log = if incarnation.is_some() && !is_simulated {
            let replica = ClosedReplica { dir: config.dir.clone(), node_id: node, families: machine.families() };
            open_or_repair_log(replica, open, env).await?
        } else {
            open().await.map_err(open_error("the log"))?
        };
        let newest_format = machine.newest_format();
        let mut rebuild_failed = false;
        if incarnation.is_some() && Store::is_damaged(&state_dir).map_err(open_error("the state"))? {
            let dir = state_dir.clone();
            let rebuild = Rebuild {
                node: node.0,
                dir,
                newest_format,
                log: log.clone(),
                checkpoints: &checkpoints,
                peer_rpc: peers,
                env,
            };
            rebuild_failed = rebuild.run().await.map_err(open_error("the damaged state"))?;
        }

        let families = machine.families();
        let cache_bytes = usize::try_from(config.cache_bytes).map_err(open_error("the cache"))?;
        let open_mode = if incarnation.is_some() { OpenMode::MustExist } else { OpenMode::CreateIfMissing };
        let store = run_blocking(env, &config.dir, move |dir| {
            let store = Store::open(state_dir, families, cache_bytes, resources, medium, open_mode)
                .map_err(open_error("the state"))?;
            files::sync(dir).map_err(open_error("the directory"))?;
            Ok(Arc::new(store))
        })
        .await?;

        opened_store.get_or_init(|| Arc::clone(&store));
        reject_newer_format(store.format_version(), newest_format, &config.dir)?;

        let log_end_position = reconcile_log_and_state(&mut log, &store, &checkpoints).await?;
        // An entry that needs damaged rows would fail the start, and the node could not take part in a merge.
        if let Log::Files(log) = &log
            && store.damage_reason().is_some()
            && store
                .database()
                .applied_state()
                .map_err(open_error("the state"))?
                .membership
                .membership()
                .nodes()
                .count()
                > 1
        {
            log.hide_committed();
        }

        let incarnation = match incarnation {
            Some(incarnation) => incarnation,
            None => identity::create_incarnation(&config.dir, node, &env.rng)?,
        };
        Ok(Self { store, checkpoints, log, log_end_position, incarnation, rebuild_failed, lock })
    }
}

async fn run_blocking<T: Send + 'static>(
    env: &Env,
    dir: &Path,
    work: impl FnOnce(&Path) -> Result<T, OpenError> + Send + 'static,
) -> Result<T, OpenError> {
    let dir = dir.to_owned();
    env.tasks.run_blocking_work(move || work(&dir)).await.map_err(open_error("the disk"))?
}

/// Opens an existing log. A damaged one is repaired first, if that loses nothing.
async fn open_or_repair_log<F: Future<Output = io::Result<Log>>>(
    replica: ClosedReplica,
    open: impl Fn() -> F,
    env: &Env,
) -> Result<Log, OpenError> {
    let dir = replica.dir.clone();
    let replica = run_blocking(env, &dir, move |_| replica.check_newest_file().map(|()| replica)).await?;
    let error = match open().await {
        Ok(log) => return Ok(log),
        Err(error) => error,
    };

    let is_repaired = run_blocking(env, &dir, move |_| replica.repair_without_loss(false)).await?;
    if is_repaired { open().await } else { Err(error) }.map_err(open_error("the log"))
}

/// Opens the log. Purges fail until `store` is set, because a purge must first sync the state store.
async fn open_log(
    config: &ReplicaConfig,
    medium: &StorageMedium,
    store: Arc<OnceLock<Arc<Store>>>,
    env: &Env,
) -> io::Result<Log> {
    let before_purge = Box::new(move |up_to: &LogId| {
        let store = store.get().ok_or_else(|| io::Error::other("the state is not open"))?;
        store.make_durable(up_to).map_err(io::Error::other)
    });

    let file_bytes = usize::try_from(config.checkpoint_log_bytes / 4).unwrap_or(LOG_FILE_BYTES_MAX);
    Ok(match medium {
        StorageMedium::Files => {
            Log::Files(LogStore::open(&config.dir.join("log"), file_bytes.max(1), before_purge).await?)
        }
        StorageMedium::Memory(disk) => Log::Memory(MemoryLog::open(disk, before_purge, env)?),
    })
}

/// Rejects data that a newer build wrote.
fn reject_newer_format(version: u8, newest_format: u8, dir: &Path) -> Result<(), OpenError> {
    if version <= newest_format {
        return Ok(());
    }
    let reason = "was written by a newer build; run that build or a later one. The data has format version";
    Err(OpenError(format!("{} {reason} {version}, and this build reads up to {newest_format}", dir.display())))
}

/// Handles a state that is ahead of the log, after a crash or a rebuild. Returns the number of entries up to the end of
/// the log, including purged ones.
///
/// Takes a checkpoint if necessary, because peers that need purged entries must find a checkpoint that extends to the
/// start of the log.
async fn reconcile_log_and_state(log: &mut Log, store: &Store, checkpoints: &Checkpoints) -> Result<u64, OpenError> {
    let applied = store.database().applied_state().map_err(open_error("the state"))?.last_log_id;
    if let Some(applied) = applied {
        drop_superseded_entries(log, applied).await.map_err(open_error("the log"))?;
    }

    let log_state = log.get_log_state().await.map_err(open_error("the log"))?;
    let log_end_position = position_after(log_state.last_log_id.as_ref());
    let checkpoint_position = checkpoints.current().map_or(0, |checkpoint| checkpoint.position());
    if checkpoint_position < position_after(log_state.last_purged_log_id.as_ref())
        || log_end_position < position_after(applied.as_ref())
    {
        checkpoints.create(&store.database(), store.families()).map_err(open_error("a checkpoint"))?;
    }
    Ok(log_end_position)
}

/// Truncates the log if it does not contain `applied`, the last entry that the state includes. Nothing committed is
/// lost: the durable state covers everything up to that entry, and later entries of this log conflict with it.
async fn drop_superseded_entries(log: &mut Log, applied: LogId) -> io::Result<()> {
    let purged = log.get_log_state().await?.last_purged_log_id;
    if purged >= Some(applied) {
        return Ok(());
    }
    let entries = log.try_get_log_entries(applied.index..=applied.index).await?;
    if entries.iter().any(|entry| entry.log_id == applied) {
        return Ok(());
    }

    // Raise the stored vote to the term of the applied entry, so that this node rejects leaders from earlier terms.
    if log.read_vote().await?.is_none_or(|vote| vote.leader_id < applied.leader_id) {
        log.save_vote(&Vote::new(applied.leader_id.term, applied.leader_id.node_id)).await?;
    }
    let committed = log.read_committed().await?;
    log.truncate_after(committed.max(purged)).await?;
    log.sync().await
}

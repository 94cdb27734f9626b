//! Opens a replica's data directory, and makes its log, state and checkpoint consistent with each other.

use crate::{
    handle::{OpenError, ReplicaConfig},
    identity,
    limits::LOG_FILE_BYTES_MAX,
    log::LogStore,
    machine::Machine,
    medium::{Log, Medium},
    memory::MemoryLog,
    network::Peers,
    open::failed,
    rebuild::Rebuild,
    snapshot::Checkpoints,
    store::{Make, Store, files},
    types::{LogId, Vote, position},
};
use bulkhead_service::{Env, directory};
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
    /// The position at which the log ended.
    pub tail: u64,
    pub life: u64,
    pub has_failed_to_rebuild: bool,
    pub lock: File,
}

impl DataDirectory {
    /// Opens or creates the directory. A new one gets its life last, when everything else in it is on stable storage.
    pub async fn open(
        config: &ReplicaConfig,
        machine: &dyn Machine,
        peers: &Peers,
        env: &Env,
        medium: Medium,
    ) -> Result<Self, OpenError> {
        let ReplicaConfig { node, resources, .. } = *config;
        let state_dir = config.dir.join("state");
        blocking(env, &config.dir, |dir| directory::make(dir).map_err(failed("the directory"))).await?;
        let lock = identity::lock(&config.dir, &env.clock).await?;

        let is_simulated = matches!(medium, Medium::Memory(_));
        let (life, checkpoints) = blocking(env, &config.dir, move |dir| {
            let life = identity::find(dir, node)?;
            fs::create_dir_all(dir.join("log")).map_err(failed("the log's directory"))?;
            if is_simulated {
                // `identity::find` refuses a directory that has a life but no log file.
                fs::write(dir.join("log/memory.log"), "").map_err(failed("the log's directory"))?;
            }
            Ok((life, Arc::new(Checkpoints::open(dir).map_err(failed("the checkpoints"))?)))
        })
        .await?;

        let opened_store = Arc::default();
        let mut log = open_log(config, &medium, Arc::clone(&opened_store), env).await.map_err(failed("the log"))?;
        let newest_format = machine.newest_format();
        let mut has_failed_to_rebuild = false;
        if life.is_some() && Store::is_damaged(&state_dir).map_err(failed("the state"))? {
            let dir = state_dir.clone();
            let rebuild =
                Rebuild { node: node.0, dir, newest_format, log: log.clone(), checkpoints: &checkpoints, peers, env };
            has_failed_to_rebuild = rebuild.run().await.map_err(failed("the damaged state"))?;
        }

        let families = machine.families();
        let cache_bytes = usize::try_from(config.cache_bytes).map_err(failed("the cache"))?;
        let make = if life.is_some() { Make::Nothing } else { Make::Absent };
        let store = blocking(env, &config.dir, move |dir| {
            let store =
                Store::open(state_dir, families, cache_bytes, resources, medium, make).map_err(failed("the state"))?;
            files::sync(dir).map_err(failed("the directory"))?;
            Ok(Arc::new(store))
        })
        .await?;
        opened_store.get_or_init(|| Arc::clone(&store));
        refuse_newer(store.version(), newest_format, &config.dir)?;

        let tail = join_log_and_state(&mut log, &store, &checkpoints).await?;
        let life = match life {
            Some(life) => life,
            None => identity::begin(&config.dir, node, &env.rng)?,
        };
        Ok(Self { store, checkpoints, log, tail, life, has_failed_to_rebuild, lock })
    }
}

async fn blocking<T: Send + 'static>(
    env: &Env,
    dir: &Path,
    work: impl FnOnce(&Path) -> Result<T, OpenError> + Send + 'static,
) -> Result<T, OpenError> {
    let dir = dir.to_owned();
    env.tasks.blocking(move || work(&dir)).await.map_err(failed("the disk"))?
}

/// The log cannot be purged until `store` is set.
async fn open_log(
    config: &ReplicaConfig,
    medium: &Medium,
    store: Arc<OnceLock<Arc<Store>>>,
    env: &Env,
) -> io::Result<Log> {
    let guard = Box::new(move |upto: &LogId| {
        let store = store.get().ok_or_else(|| io::Error::other("the state is not open"))?;
        store.harden(upto).map_err(io::Error::other)
    });
    let file_bytes = usize::try_from(config.checkpoint_log_bytes / 4).unwrap_or(LOG_FILE_BYTES_MAX);
    Ok(match medium {
        Medium::Files => Log::Files(LogStore::open(&config.dir.join("log"), file_bytes.max(1), guard).await?),
        Medium::Memory(disk) => Log::Memory(MemoryLog::open(disk, guard, env)?),
    })
}

/// Refuses data that a newer build wrote.
fn refuse_newer(version: u8, newest: u8, dir: &Path) -> Result<(), OpenError> {
    if version <= newest {
        return Ok(());
    }
    let why = "was written by a newer build; run that build or a later one. The data has format version";
    Err(OpenError(format!("{} {why} {version}, and this build reads up to {newest}", dir.display())))
}

/// Prepares for a state that is ahead of the log, after a crash or a rebuild. Returns the end of the log.
///
/// Takes a checkpoint if necessary, because peers that need purged entries must find one that reaches the log.
async fn join_log_and_state(log: &mut Log, store: &Store, checkpoints: &Checkpoints) -> Result<u64, OpenError> {
    let applied = store.database().applied().map_err(failed("the state"))?.last;
    if let Some(applied) = applied {
        drop_superseded_entries(log, applied).await.map_err(failed("the log"))?;
    }

    let state = log.get_log_state().await.map_err(failed("the log"))?;
    let tail = position(state.last_log_id.as_ref());
    let kept = checkpoints.current().map_or(0, |saved| saved.position());
    if kept < position(state.last_purged_log_id.as_ref()) || tail < position(applied.as_ref()) {
        checkpoints.take(&store.database(), store.families()).map_err(failed("a checkpoint"))?;
    }
    Ok(tail)
}

/// Truncates a log that lacks the entry `applied`, which is committed. Nothing committed is lost: the durable state
/// covers everything up to that entry, and later entries of this log conflict with it.
async fn drop_superseded_entries(log: &mut Log, applied: LogId) -> io::Result<()> {
    let purged = log.get_log_state().await?.last_purged_log_id;
    if purged >= Some(applied) {
        return Ok(());
    }
    let entries = log.try_get_log_entries(applied.index..=applied.index).await?;
    if entries.iter().any(|entry| entry.log_id == applied) {
        return Ok(());
    }

    // The node must not follow a leader that is older than its state.
    if log.read_vote().await?.is_none_or(|vote| vote.leader_id < applied.leader_id) {
        log.save_vote(&Vote::new(applied.leader_id.term, applied.leader_id.node_id)).await?;
    }
    let committed = log.read_committed().await?;
    log.truncate_after(committed.max(purged)).await?;
    log.settle().await
}

//! Checkpoints (Raft snapshots) on disk: takes and keeps them, and finds them after a restart.
//!
//! ```text
//! checkpoints/c-0000000007/META   the applied state of the checkpoint
//! checkpoints/c-0000000007/db/    a RocksDB, mostly hard links
//! incoming/p-81920/               the files of a resumable transfer: see `partial`
//! incoming/                       other received and temporary checkpoints; deleted at start
//! ```
//! Invariant: a checkpoint without `.tmp` is complete and on stable storage. It is written with `.tmp`, synced file by
//! file and renamed, and then the parent is synced. Only after that does openraft learn of the checkpoint and purge the
//! log. A checkpoint that is being sent is kept until it has been sent, even if a newer one replaces it. This module
//! must not depend on the network.

pub(crate) mod frames;
mod partial;
#[cfg(test)]
mod partial_tests;
mod receive;
mod send;
#[cfg(test)]
mod tests;

pub(crate) use frames::CheckpointHeader;
pub(crate) use partial::CallOutcome;
pub(crate) use receive::{receive_checkpoint, run_blocking};
pub(crate) use send::{checkpoint_body, checkpoint_header};

use crate::{
    machine::{StateColumnFamily, StoreError},
    store::{
        AppliedState, Database,
        files::{self, DeletableDir},
    },
    types::{SnapshotMeta, position_after},
};
use bulkhead_service::{env::Tasks, fail_point::FailPoint};
use parking_lot::Mutex;
use partial::PartialCheckpoint;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

const META_FILE: &str = "META";
const DATABASE_DIR: &str = "db";
/// The format version of the `META_FILE` file, which holds this byte followed by the applied state in postcard format.
const META_V1: u8 = 1;

/// A complete checkpoint. After a newer one has replaced it, its files are deleted when the last reference is dropped.
#[derive(Debug)]
pub(crate) struct StoredCheckpoint {
    dir: DeletableDir,
    applied_state: AppliedState,
}

impl StoredCheckpoint {
    /// The directory of the checkpoint's database.
    pub fn database_dir(&self) -> PathBuf {
        self.dir.path.join(DATABASE_DIR)
    }

    pub fn applied_state(&self) -> &AppliedState {
        &self.applied_state
    }

    /// The index of the first entry that the checkpoint does not cover.
    pub fn position(&self) -> u64 {
        position_after(self.applied_state.last_log_id.as_ref())
    }

    /// The checkpoint's metadata for openraft.
    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied_state.last_log_id,
            last_membership: self.applied_state.membership.clone(),
        }
    }
}

/// The checkpoints of one node. At most one is current.
pub(crate) struct Checkpoints {
    dir: PathBuf,
    incoming_dir: PathBuf,
    next_number: AtomicU64,
    current: Mutex<Option<Arc<StoredCheckpoint>>>,
    /// Held while a checkpoint is taken.
    creation_lock: Mutex<()>,
    receive_lock: tokio::sync::Mutex<()>,
    pub partial_checkpoint: Arc<tokio::sync::Mutex<PartialCheckpoint>>,
}

impl Checkpoints {
    /// Finds the newest checkpoint below `root` and deletes all older or incomplete ones.
    pub fn open(root: &Path) -> Result<Self, StoreError> {
        let dir = root.join("checkpoints");
        let incoming_dir = root.join("incoming");
        fs::create_dir_all(&dir).map_err(|error| io_error("make", &dir, &error))?;

        let partial_checkpoint =
            PartialCheckpoint::open(&incoming_dir).map_err(|error| io_error("prepare", &incoming_dir, &error))?;
        let mut current: Option<(u64, StoredCheckpoint)> = None;
        for path in files::list_dir(&dir).map_err(|error| io_error("list", &dir, &error))? {
            let loaded = parse_checkpoint_number(&path).and_then(|number| Some((number, load(&path)?)));
            let stale = match loaded {
                Some(newer) if current.as_ref().is_none_or(|(number, _)| *number < newer.0) => {
                    current.replace(newer).map(|(_, older)| older.dir.path.clone())
                }
                Some(_) | None => Some(path),
            };

            if let Some(stale) = stale {
                fs::remove_dir_all(&stale).map_err(|error| io_error("delete", &stale, &error))?;
            }
        }

        Ok(Self {
            next_number: AtomicU64::new(current.as_ref().map_or(1, |(number, _)| number + 1)),
            current: Mutex::new(current.map(|(_, checkpoint)| Arc::new(checkpoint))),
            creation_lock: Mutex::new(()),
            receive_lock: tokio::sync::Mutex::new(()),
            partial_checkpoint: Arc::new(tokio::sync::Mutex::new(partial_checkpoint)),
            dir,
            incoming_dir,
        })
    }

    /// Returns the newest complete checkpoint.
    pub fn current(&self) -> Option<Arc<StoredCheckpoint>> {
        self.current.lock().clone()
    }

    /// Durably deletes the current checkpoint. Call this only before Raft starts.
    pub fn delete_current(&self) -> io::Result<()> {
        let Some(checkpoint) = self.current.lock().take() else { return Ok(()) };
        // If the process crashes after this file is removed, the next start deletes the remaining files.
        fs::remove_file(checkpoint.dir.path.join(META_FILE))?;
        files::sync(&checkpoint.dir.path)?;
        files::remove_if_exists(&checkpoint.dir.path)
    }

    /// Returns an unused path for a directory, which the next start deletes.
    pub fn new_temporary_path(&self) -> PathBuf {
        self.incoming_dir.join(format!("t-{:010}", self.next_number.fetch_add(1, Ordering::Relaxed)))
    }

    /// Takes a checkpoint that is not reported to openraft, and that is deleted when the last reference is dropped.
    pub fn create_temporary(
        &self,
        database: &Database,
        families: &[StateColumnFamily],
    ) -> Result<Arc<StoredCheckpoint>, StoreError> {
        let _guard = self.creation_lock.lock();
        let path = self.new_temporary_path();
        fs::create_dir_all(&path).map_err(|error| io_error("make", &path, &error))?;
        let dir = DeletableDir::new(path);
        dir.mark_for_deletion();

        database.checkpoint(&dir.path.join(DATABASE_DIR))?;
        let applied_state = database.checkpoint_applied_state(&dir.path.join(DATABASE_DIR), families)?;
        Ok(Arc::new(StoredCheckpoint { dir, applied_state }))
    }

    /// The free space of the disk.
    pub fn free_bytes(&self) -> io::Result<u64> {
        files::free_bytes(&self.dir)
    }

    /// Fails unless a checkpoint of this size fits on the disk.
    pub fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        let free_bytes = self.free_bytes()?;
        if free_bytes >= bytes {
            return Ok(());
        }
        let reason =
            format!("the checkpoint needs {bytes} bytes, but {free_bytes} are free; free space on the index's disk");
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Starts a background task that deletes the files of an interrupted transfer, if this node no longer needs them
    /// now that it has applied `applied_position` entries.
    pub fn discard_obsolete_transfer(&self, applied_position: u64, tasks: &Tasks) {
        let Ok(mut partial_checkpoint) = Arc::clone(&self.partial_checkpoint).try_lock_owned() else { return };
        if !partial_checkpoint.is_obsolete(applied_position) {
            return;
        }

        let blocking_tasks = tasks.clone();
        tasks.spawn("replica.discard", async move {
            if let Err(error) = run_blocking(&blocking_tasks, move || partial_checkpoint.discard()).await {
                tracing::warn!(%error, "the files of a checkpoint transfer were not deleted");
            }
        });
    }

    /// Takes a checkpoint of `database`, which may be written to meanwhile. The applied state of the checkpoint is
    /// therefore read from its own files.
    pub fn create(
        &self,
        database: &Database,
        families: &[StateColumnFamily],
    ) -> Result<Arc<StoredCheckpoint>, StoreError> {
        let _guard = self.creation_lock.lock();
        let name = format!("c-{:010}", self.next_number.fetch_add(1, Ordering::Relaxed));
        let dir = self.dir.join(&name);
        let tmp = self.dir.join(format!("{name}.tmp"));
        fs::create_dir_all(&tmp).map_err(|error| io_error("make", &tmp, &error))?;

        // The directory is deleted if a step below fails.
        let tmp_dir_guard = DeletableDir::new(tmp.clone());
        tmp_dir_guard.mark_for_deletion();
        database.checkpoint(&tmp.join(DATABASE_DIR))?;

        let applied_state = database.checkpoint_applied_state(&tmp.join(DATABASE_DIR), families)?;
        write_meta_and_sync(&tmp, &applied_state)
            .and_then(|()| {
                FailPoint::CheckpointCreated.hit();
                files::sync_and_rename(&tmp, &dir)
            })
            .map_err(|error| io_error("keep", &dir, &error))?;

        tmp_dir_guard.cancel_deletion();
        let checkpoint = Arc::new(StoredCheckpoint { dir: DeletableDir::new(dir), applied_state });
        let mut current = self.current.lock();
        if let Some(newer) = current.as_ref().filter(|current| current.position() > checkpoint.position()) {
            // A checkpoint of a later state was installed meanwhile.
            checkpoint.dir.mark_for_deletion();
            return Ok(Arc::clone(newer));
        }

        if let Some(old) = current.replace(Arc::clone(&checkpoint)) {
            old.dir.mark_for_deletion();
        }

        tracing::info!(applied = ?checkpoint.applied_state.last_log_id, "a checkpoint was taken");
        Ok(checkpoint)
    }
}

fn write_meta_and_sync(dir: &Path, applied_state: &AppliedState) -> io::Result<()> {
    let meta = postcard::serialize_with_flavor(applied_state, vec![META_V1]).map_err(io::Error::other)?;
    fs::write(dir.join(META_FILE), meta)?;
    files::sync_tree(dir)
}

/// Loads a checkpoint, or returns `None` if it cannot be read. Ignoring such a checkpoint is safe: the live state is in
/// `state/`, and another checkpoint will be taken.
fn load(dir: &Path) -> Option<StoredCheckpoint> {
    let meta = fs::read(dir.join(META_FILE)).ok()?;
    let (&META_V1, meta) = meta.split_first()? else { return None };
    Some(StoredCheckpoint { dir: DeletableDir::new(dir.to_owned()), applied_state: postcard::from_bytes(meta).ok()? })
}

fn parse_checkpoint_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("c-")?.parse().ok()
}

fn io_error(action: &str, path: &Path, error: &io::Error) -> StoreError {
    StoreError::Store(format!("cannot {action} {}: {error}", path.display()))
}

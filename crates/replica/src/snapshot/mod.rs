//! Checkpoints (Raft snapshots) on disk: takes and keeps them, and finds them after a restart.
//!
//! ```text
//! checkpoints/c-0000000007/META   what the checkpoint has applied
//! checkpoints/c-0000000007/db/    a RocksDB, mostly hard links
//! incoming/p-81920/               the files of a resumable transfer: see `partial`
//! incoming/                       other received and temporary checkpoints; deleted at start
//! ```
//! Invariant: a checkpoint without `.tmp` is whole and on stable storage. It is written with `.tmp`, synced file by
//! file and renamed, and then the parent is synced. Only after that does openraft learn of the checkpoint and
//! purge the log. A checkpoint that is being sent is kept until it has been sent, even if a newer one replaces it.
//! Must not know the network.

pub(crate) mod frames;
mod partial;
#[cfg(test)]
mod partial_tests;
mod receive;
mod send;
#[cfg(test)]
mod tests;

pub(crate) use frames::Head;
pub(crate) use partial::Step;
pub(crate) use receive::{on_disk, receive};
pub(crate) use send::{body, head};

use crate::{
    machine::{Family, StoreError},
    store::{
        AppliedState, Database,
        files::{self, DeleteOnDrop},
    },
    types::{SnapshotMeta, position},
};
use bulkhead_service::{env::Tasks, fail_point::FailPoint};
use parking_lot::Mutex;
use partial::Partial;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

const META: &str = "META";
const DATABASE: &str = "db";
/// The version of META: one byte, then postcard.
const META_V1: u8 = 1;

/// A whole checkpoint. After a newer one has replaced it, its files are deleted with its last user.
#[derive(Debug)]
pub(crate) struct Saved {
    dir: DeleteOnDrop,
    applied: AppliedState,
}

impl Saved {
    /// The directory of its database.
    pub fn database(&self) -> PathBuf {
        self.dir.dir.join(DATABASE)
    }

    pub fn applied(&self) -> &AppliedState {
        &self.applied
    }

    /// The index of the first entry that it does not cover.
    pub fn position(&self) -> u64 {
        position(self.applied.last.as_ref())
    }

    /// Its description for openraft.
    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied.last, last_membership: self.applied.membership.clone() }
    }
}

/// The checkpoints of one node. At most one is current.
pub(crate) struct Checkpoints {
    dir: PathBuf,
    incoming: PathBuf,
    next: AtomicU64,
    current: Mutex<Option<Arc<Saved>>>,
    /// Held while a checkpoint is taken.
    taking: Mutex<()>,
    receiving: tokio::sync::Mutex<()>,
    pub partial: Arc<tokio::sync::Mutex<Partial>>,
}

impl Checkpoints {
    /// Finds the newest checkpoint below `root` and deletes everything older or half made.
    pub fn open(root: &Path) -> Result<Self, StoreError> {
        let dir = root.join("checkpoints");
        let incoming = root.join("incoming");
        fs::create_dir_all(&dir).map_err(|error| failed("make", &dir, &error))?;
        let partial = Partial::open(&incoming).map_err(|error| failed("prepare", &incoming, &error))?;
        let mut current: Option<(u64, Saved)> = None;
        for path in files::children(&dir).map_err(|error| failed("list", &dir, &error))? {
            let found = number(&path).and_then(|number| Some((number, load(&path)?)));
            let stale = match found {
                Some(newer) if current.as_ref().is_none_or(|(number, _)| *number < newer.0) => {
                    current.replace(newer).map(|(_, older)| older.dir.dir.clone())
                }
                Some(_) | None => Some(path),
            };
            if let Some(stale) = stale {
                fs::remove_dir_all(&stale).map_err(|error| failed("delete", &stale, &error))?;
            }
        }
        Ok(Self {
            next: AtomicU64::new(current.as_ref().map_or(1, |(number, _)| number + 1)),
            current: Mutex::new(current.map(|(_, saved)| Arc::new(saved))),
            taking: Mutex::new(()),
            receiving: tokio::sync::Mutex::new(()),
            partial: Arc::new(tokio::sync::Mutex::new(partial)),
            dir,
            incoming,
        })
    }

    /// The newest whole checkpoint.
    pub fn current(&self) -> Option<Arc<Saved>> {
        self.current.lock().clone()
    }

    /// Durably deletes the current checkpoint. Call it only before consensus starts.
    pub fn delete_current(&self) -> io::Result<()> {
        let Some(saved) = self.current.lock().take() else { return Ok(()) };
        // Without this file, a start after a crash deletes the rest.
        fs::remove_file(saved.dir.dir.join(META))?;
        files::sync(&saved.dir.dir)?;
        files::remove(&saved.dir.dir)
    }

    /// Takes a checkpoint that consensus does not learn of, and that is deleted with its last user.
    pub fn take_temporary(&self, database: &Database, families: &[Family]) -> Result<Arc<Saved>, StoreError> {
        let _one_at_a_time = self.taking.lock();
        let path = self.incoming.join(format!("t-{:010}", self.next.fetch_add(1, Ordering::Relaxed)));
        fs::create_dir_all(&path).map_err(|error| failed("make", &path, &error))?;
        let dir = DeleteOnDrop::new(path);
        dir.doom();

        database.checkpoint(&dir.dir.join(DATABASE))?;
        let applied = database.peek_checkpoint(&dir.dir.join(DATABASE), families)?;
        Ok(Arc::new(Saved { dir, applied }))
    }

    /// The free space of the disk.
    pub fn free_bytes(&self) -> io::Result<u64> {
        files::free_bytes(&self.dir)
    }

    /// Fails unless a checkpoint of this size fits on the disk.
    pub fn require_space(&self, bytes: u64) -> io::Result<()> {
        let free = self.free_bytes()?;
        if free >= bytes {
            return Ok(());
        }
        let reason = format!("the checkpoint needs {bytes} bytes, but {free} are free; free space on the index's disk");
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Starts to delete the files of a transfer that a node with `applied` entries no longer needs.
    pub fn discard_obsolete(&self, applied: u64, tasks: &Tasks) {
        let Ok(mut partial) = Arc::clone(&self.partial).try_lock_owned() else { return };
        if !partial.is_obsolete(applied) {
            return;
        }
        let blocking = tasks.clone();
        tasks.spawn("replica.discard", async move {
            if let Err(error) = on_disk(&blocking, move || partial.discard()).await {
                tracing::warn!(%error, "the files of a checkpoint transfer were not deleted");
            }
        });
    }

    /// Takes a checkpoint of `database`, which may be written to meanwhile. What the checkpoint has applied is therefore read from its own files.
    pub fn take(&self, database: &Database, families: &[Family]) -> Result<Arc<Saved>, StoreError> {
        let _one_at_a_time = self.taking.lock();
        let name = format!("c-{:010}", self.next.fetch_add(1, Ordering::Relaxed));
        let dir = self.dir.join(&name);
        let tmp = self.dir.join(format!("{name}.tmp"));
        fs::create_dir_all(&tmp).map_err(|error| failed("make", &tmp, &error))?;
        // Deleted again when a step below fails.
        let unfinished = DeleteOnDrop::new(tmp.clone());
        unfinished.doom();
        database.checkpoint(&tmp.join(DATABASE))?;
        let applied = database.peek_checkpoint(&tmp.join(DATABASE), families)?;
        seal(&tmp, &applied)
            .and_then(|()| {
                FailPoint::CheckpointMade.pass();
                files::publish(&tmp, &dir)
            })
            .map_err(|error| failed("keep", &dir, &error))?;
        unfinished.spare();
        let saved = Arc::new(Saved { dir: DeleteOnDrop::new(dir), applied });
        let mut current = self.current.lock();
        if let Some(newer) = current.as_ref().filter(|current| current.position() > saved.position()) {
            // A checkpoint of a later state was installed meanwhile.
            saved.dir.doom();
            return Ok(Arc::clone(newer));
        }
        if let Some(old) = current.replace(Arc::clone(&saved)) {
            old.dir.doom();
        }
        tracing::info!(applied = ?saved.applied.last, "a checkpoint was taken");
        Ok(saved)
    }
}

fn seal(dir: &Path, applied: &AppliedState) -> io::Result<()> {
    let meta = postcard::to_extend(applied, vec![META_V1]).map_err(io::Error::other)?;
    fs::write(dir.join(META), meta)?;
    files::sync_tree(dir)
}

/// Loads a checkpoint; `None` if it cannot be read. That loses nothing: the state is in `state/`, and another checkpoint will be taken.
fn load(dir: &Path) -> Option<Saved> {
    let meta = fs::read(dir.join(META)).ok()?;
    let (&META_V1, meta) = meta.split_first()? else { return None };
    Some(Saved { dir: DeleteOnDrop::new(dir.to_owned()), applied: postcard::from_bytes(meta).ok()? })
}

fn number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("c-")?.parse().ok()
}

fn failed(what: &str, path: &Path, error: &io::Error) -> StoreError {
    StoreError::Store(format!("cannot {what} {}: {error}", path.display()))
}

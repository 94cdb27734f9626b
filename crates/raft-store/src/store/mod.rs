//! Stores the replicated state in RocksDB, and tracks the current database, its applied position and its durable
//! position.
//!
//! ```text
//! state/CURRENT        the name of the current generation; replaced by rename, then the directory is synced
//! state/g-0000000001/  one RocksDB database; every installed checkpoint creates the next generation
//! ```
//!
//! RocksDB's write-ahead log (WAL) is enabled but not synced, because the Raft log makes commands durable. Each apply
//! batch, including all column families and the applied log id, is a single WAL record. A killed process therefore
//! loses nothing, and a power failure loses only a suffix of complete batches, because recovery stops at the first
//! incomplete record (`PointInTime`).
//!
//! No flushed family is ahead of the others after recovery. With more than one family, RocksDB syncs every closed WAL
//! before it writes a flushed file, and a flushed memtable contains only data from closed WALs. If this ever fails to
//! hold, opening reports corruption ("SST file is ahead of WALs") and the node stops instead of diverging.
//!
//! Lost batches are applied again from the Raft log, which is purged only up to the position that
//! [`Store::make_durable`] or a checkpoint has put on stable storage: `purged <= durable applied <= applied <=
//! committed`.
//!
//! The files of a replaced database are deleted when its last [`View`] is dropped. This module must not depend on
//! consensus beyond log ids, or on the meaning of the stored data.

mod blob_gc;
mod damage_marker;
pub(crate) mod deleted_runs;
mod engine;
mod exact_views;
pub(crate) mod files;
mod memory;
mod options;
mod overlay;
mod rocks;
mod row_cache;
mod time_copy;
pub(crate) mod verify;
mod view;

pub(crate) use damage_marker::DamageMarker;
pub use engine::StoreMemoryUsage;
pub(crate) use engine::{Database, OpenMode, WriteStallPolicy};
pub(crate) use exact_views::RowPage;
pub(crate) use overlay::{Overlay, OwnedOverlay};
pub(crate) use time_copy::PendingTime;
pub use view::{SharedState, View};

use crate::{
    format_version,
    limits::CHECKPOINT_VERIFY_STEP_BYTES,
    machine::{StateColumnFamily, StateObserver, StoreError},
    medium::StorageMedium,
    memory::MemoryDisk,
    resources::ResourceLimits,
    types::{LogId, StoredMembership, position_after},
};
use bulkhead_service::{durable_dir, fail_point::FailPoint};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

const CURRENT_FILE: &str = "CURRENT";

/// The replicated state as stored on one node.
pub(crate) struct Store {
    dir: PathBuf,
    families: &'static [StateColumnFamily],
    cache_bytes: usize,
    resources: ResourceLimits,
    medium: StorageMedium,
    current_database: RwLock<Arc<Database>>,
    /// The log position (a number of entries) up to which the state survives a power failure.
    durable_position: AtomicU64,
    /// Held while `durable_position` changes.
    durability_lock: Mutex<()>,
    applied_position: watch::Sender<u64>,
    /// The group's format version, as applied on this node.
    format_version: AtomicU8,
    pub mutation_digests: Mutex<crate::mutation_digests::MutationDigests>,
    pub observers: RwLock<Vec<Arc<dyn StateObserver>>>,
    pub pending_time: PendingTime,
    view_requests: exact_views::ViewRequests,
    is_stalled: AtomicBool,
    reclaim_count: AtomicU64,
}

/// The last log id, the membership and the format version that a database has applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedState {
    pub last_log_id: Option<LogId>,
    pub membership: StoredMembership,
    /// The Raft group's format version. See [`crate::format_version`].
    pub format_version: u8,
}

impl Default for AppliedState {
    fn default() -> Self {
        Self {
            last_log_id: None,
            membership: StoredMembership::default(),
            format_version: format_version::BASE_FORMAT_VERSION,
        }
    }
}

impl Store {
    /// Opens the current generation (database directory) below `dir`. In an empty directory, creates the first
    /// generation if `open_mode` allows it. Deletes all other generations, which a crash left behind while a checkpoint
    /// was being installed.
    pub fn open(
        dir: PathBuf,
        families: &'static [StateColumnFamily],
        cache_bytes: usize,
        resources: ResourceLimits,
        medium: StorageMedium,
        open_mode: OpenMode,
    ) -> Result<Self, StoreError> {
        durable_dir::create_durably(&dir).map_err(|error| io_error("make", &dir, &error))?;
        let name = current_generation_name(&dir)?;
        for entry in files::list_dir(&dir).map_err(|error| io_error("list", &dir, &error))? {
            if entry.is_dir() && entry.file_name().is_some_and(|file_name| file_name != name.as_str()) {
                fs::remove_dir_all(&entry).map_err(|error| io_error("delete", &entry, &error))?;
            }
        }

        let database = Database::open(dir.join(&name), families, cache_bytes, resources, &medium, open_mode)?;
        database.sync()?;
        // RocksDB has created the directory of the first generation. Its directory entry must be durable too, or a
        // power failure would lose all of its contents.
        files::sync(&dir).map_err(|error| io_error("sync", &dir, &error))?;

        let applied_state = database.applied_state()?;
        let applied_position = position_after(applied_state.last_log_id.as_ref());
        Ok(Self {
            mutation_digests: Mutex::default(),
            observers: RwLock::default(),
            pending_time: PendingTime::default(),
            view_requests: Mutex::default(),
            is_stalled: AtomicBool::new(false),
            reclaim_count: AtomicU64::new(0),
            dir,
            families,
            cache_bytes,
            resources,
            medium,
            current_database: RwLock::new(Arc::new(database)),
            durable_position: AtomicU64::new(applied_position),
            durability_lock: Mutex::new(()),
            applied_position: watch::Sender::new(applied_position),
            format_version: AtomicU8::new(applied_state.format_version),
        })
    }

    /// The current database.
    pub fn database(&self) -> Arc<Database> {
        Arc::clone(&self.current_database.read())
    }

    /// Describes the damage that was found in the current database, if any.
    pub fn damage_reason(&self) -> Option<String> {
        self.database().damage_marker()?.reason().map(str::to_owned)
    }

    /// Whether the next entry cannot be applied because it needs damaged rows. Only a rebuild helps.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::SeqCst)
    }

    /// Calls [`Database::reclaim_large_values`], and counts the calls that have made a file obsolete.
    pub fn reclaim_large_values(&self, bytes_min: u64) -> Result<bool, StoreError> {
        let has_freed = self.database().reclaim_large_values(bytes_min)?;
        self.reclaim_count.fetch_add(has_freed.into(), Ordering::Relaxed);
        Ok(has_freed)
    }

    pub fn reclaim_count(&self) -> u64 {
        self.reclaim_count.load(Ordering::Relaxed)
    }

    /// Records that a command could not read the state.
    pub fn record_failed_command(&self) {
        self.is_stalled.store(self.damage_reason().is_some(), Ordering::SeqCst);
    }

    /// Whether the store in `dir`, which is not open, is known to be damaged.
    pub fn is_damaged(dir: &Path) -> Result<bool, StoreError> {
        Ok(DamageMarker::load(&dir.join(current_generation_name(dir)?))?.reason().is_some())
    }

    /// Makes a verified checkpoint the current generation of the store in `dir`, which is not open.
    pub fn replace_closed_database(dir: &Path, checkpoint: &Path) -> Result<(), StoreError> {
        let name = next_generation_name(&current_generation_name(dir)?)?;
        files::link_or_copy_database(checkpoint, &dir.join(&name))
            .and_then(|()| files::replace_atomically(&dir.join(CURRENT_FILE), name.as_bytes()))
            .map_err(|error| io_error("install a checkpoint in", dir, &error))
    }

    fn temporary_medium(&self) -> StorageMedium {
        match self.medium {
            StorageMedium::Files => StorageMedium::Files,
            StorageMedium::Memory(_) => StorageMedium::Memory(MemoryDisk::default()),
        }
    }

    /// Opens a separate store in `dir`, with the contents of `checkpoint` or else empty. The caller deletes `dir`.
    pub fn open_temporary_store(&self, dir: PathBuf, checkpoint: Option<&Path>) -> Result<Self, StoreError> {
        fs::create_dir_all(&dir).map_err(|error| io_error("make", &dir, &error))?;
        let mut open_mode = OpenMode::CreateIfMissing;
        if let Some(checkpoint) = checkpoint {
            Self::replace_closed_database(&dir, checkpoint)?;
            // The marker disables compactions, because one that reads damage would make all writes fail.
            DamageMarker::load(&dir.join(current_generation_name(&dir)?))?.mark_damaged("a copy of a damaged index");
            open_mode = OpenMode::MustExist;
        }
        Self::open(dir, self.families, CHECKPOINT_VERIFY_STEP_BYTES, self.resources, self.temporary_medium(), open_mode)
    }

    /// Creates an empty database with this store's families in `dir`. Dropping the database deletes its files.
    pub fn create_temporary_database(&self, dir: PathBuf) -> Result<Database, StoreError> {
        let medium = self.temporary_medium();
        let cache_bytes = CHECKPOINT_VERIFY_STEP_BYTES;
        let database =
            Database::open(dir, self.families, cache_bytes, self.resources, &medium, OpenMode::CreateIfMissing)?;
        database.mark_for_deletion();
        Ok(database)
    }

    /// Allows compactions, which are disabled in a database that was damaged when it was opened.
    pub fn enable_compactions(&self) -> Result<(), StoreError> {
        match &*self.database() {
            Database::Rocks(rocks) => rocks.enable_compactions(self.families),
            Database::Memory(_) => Ok(()),
        }
    }

    /// Returns an immutable view of the current state.
    pub fn view(&self) -> View {
        View::new(&self.database())
    }

    /// The column families, in the order in which the state machine declares them.
    pub fn families(&self) -> &'static [StateColumnFamily] {
        self.families
    }

    /// Returns the group's format version as applied on this node. It may lag behind the group's actual version, but
    /// never exceeds it.
    pub fn format_version(&self) -> u8 {
        self.format_version.load(Ordering::Acquire)
    }

    /// Records that the group's format version was raised.
    pub fn record_format_version(&self, to: u8) {
        self.format_version.fetch_max(to, Ordering::AcqRel);
    }

    /// The number of entries that a view taken after this call includes at least.
    pub fn applied_position(&self) -> u64 {
        *self.applied_position.borrow()
    }

    /// Subscribes to the applied position.
    pub fn watch_applied_position(&self) -> watch::Receiver<u64> {
        self.applied_position.subscribe()
    }

    /// Notifies readers that commands up to `last_applied` are in the database.
    pub fn publish_applied(&self, last_applied: &LogId) {
        self.applied_position.send_replace(position_after(Some(last_applied)));
        self.send_requested_views();
    }

    /// Ensures that everything up to `up_to` survives a power failure.
    ///
    /// # Errors
    /// Fails if that entry has not been applied yet, or the sync fails.
    pub fn make_durable(&self, up_to: &LogId) -> Result<(), StoreError> {
        let required_position = position_after(Some(up_to));
        let is_durable = || required_position <= self.durable_position.load(Ordering::Acquire);
        // Checked before locking, because the lock may be held for the duration of a disk sync.
        if is_durable() {
            return Ok(());
        }

        let _guard = self.durability_lock.lock();
        if is_durable() {
            return Ok(());
        }

        let database = self.database();
        let applied_position = position_after(database.applied_state()?.last_log_id.as_ref());
        database.sync()?;
        self.durable_position.fetch_max(applied_position, Ordering::AcqRel);
        if is_durable() {
            return Ok(());
        }
        Err(StoreError::Store(format!(
            "entry {up_to} is to be purged, but only {applied_position} entries are applied"
        )))
    }

    /// Installs a checkpoint: copies it to a new generation, checks that its last applied entry is
    /// `expected_last_applied`, and makes it the current generation. Returns the new database. The old one is deleted
    /// when its last reader is dropped.
    pub fn install_checkpoint(
        &self,
        checkpoint: &Path,
        expected_last_applied: Option<&LogId>,
    ) -> Result<Arc<Database>, StoreError> {
        let name = next_generation_name(&current_generation_name(&self.dir)?)?;
        let dir = self.dir.join(&name);
        let database = files::link_or_copy_database(checkpoint, &dir)
            .map_err(|error| io_error("copy a checkpoint to", &dir, &error))
            .and_then(|()| {
                Database::open(
                    dir.clone(),
                    self.families,
                    self.cache_bytes,
                    self.resources,
                    &self.medium,
                    OpenMode::MustExist,
                )
            })?;

        let AppliedState { last_log_id: last_applied, format_version: version, .. } = database.applied_state()?;
        if last_applied.as_ref() != expected_last_applied {
            database.mark_for_deletion();
            return Err(StoreError::Corrupt {
                subject: "a checkpoint",
                reason: format!("it holds {last_applied:?}, not {expected_last_applied:?} as announced"),
            });
        }

        database.sync()?;
        FailPoint::GenerationLinked.hit();
        files::replace_atomically(&self.dir.join(CURRENT_FILE), name.as_bytes())
            .map_err(|error| io_error("point to", &dir, &error))?;
        FailPoint::GenerationSwitched.hit();

        let database = Arc::new(database);
        let old = std::mem::replace(&mut *self.current_database.write(), Arc::clone(&database));
        old.mark_for_deletion();
        self.observers.read().iter().for_each(|observer| observer.on_state_replaced());

        let applied_position = position_after(expected_last_applied);
        let guard = self.durability_lock.lock();
        self.durable_position.store(applied_position, Ordering::Release);
        drop(guard);
        self.record_format_version(version);
        self.applied_position.send_replace(applied_position);
        Ok(database)
    }
}

/// Returns the generation name that is stored in [`CURRENT_FILE`]. A new store writes that file before it creates its
/// first generation, so a directory with generations but without the file is damaged, not new.
fn current_generation_name(dir: &Path) -> Result<String, StoreError> {
    let path = dir.join(CURRENT_FILE);
    match fs::read_to_string(&path) {
        Ok(name) if generation_number(&name).is_some() => Ok(name),
        Ok(name) => Err(StoreError::Corrupt {
            subject: "the state's CURRENT",
            reason: format!("{name:?} is not a generation name"),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let children = files::list_dir(dir).map_err(|error| io_error("list", dir, &error))?;
            if children.iter().any(|path| path.is_dir()) {
                let reason = format!("{} is missing, although state directories exist", path.display());
                return Err(StoreError::Corrupt { subject: "the state's CURRENT", reason });
            }
            let name = generation_name(1);
            files::replace_atomically(&path, name.as_bytes()).map_err(|error| io_error("write", &path, &error))?;
            Ok(name)
        }
        Err(error) => Err(io_error("read", &path, &error)),
    }
}

fn generation_name(number: u64) -> String {
    format!("g-{number:010}")
}

fn generation_number(name: &str) -> Option<u64> {
    name.strip_prefix("g-")?.parse().ok()
}

fn next_generation_name(name: &str) -> Result<String, StoreError> {
    let number =
        generation_number(name).ok_or_else(|| StoreError::Store(format!("{name:?} is not a generation name")))?;
    Ok(generation_name(number + 1))
}

fn io_error(action: &str, path: &Path, error: &io::Error) -> StoreError {
    StoreError::Store(format!("cannot {action} {}: {error}", path.display()))
}

#[cfg(test)]
mod golden;
#[cfg(test)]
pub(crate) mod tests;

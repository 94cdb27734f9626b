//! The state on RocksDB: which database is the current one, what it has applied, and how durable that is.
//!
//! ```text
//! state/CURRENT        the name of the current generation; replaced by rename, then the directory is synced
//! state/g-0000000001/  one RocksDB; every installed checkpoint makes the next generation
//! ```
//! Durability. RocksDB's own log is on but not synced, because the Raft log makes commands durable. Each apply batch, over all families and with the applied
//! log id, is one record of one RocksDB log. So a killed process loses nothing, and a power failure loses a suffix of whole batches: recovery stops at the
//! first record that is not whole (`PointInTime`). No flushed family is ahead of the others after that. With more than one family, RocksDB syncs every closed
//! log before it writes a flushed file, and a flushed memtable holds only what is in closed logs. Should that ever fail, opening reports corruption ("SST
//! file is ahead of WALs") and this node stops instead of diverging. Lost batches are applied again from the Raft log, which is purged only up to what
//! [`Store::harden`] or a checkpoint has put on stable storage: `purged <= durable applied <= applied <= committed`.
//!
//! The files of a replaced database are deleted with the last [`View`] of it.
//! Must not know consensus beyond log ids, nor what is stored.

mod damage;
mod database;
mod engine;
pub(crate) mod files;
mod garbage;
mod memory;
mod options;
mod overlay;
pub(crate) mod verify;
mod view;

pub(crate) use damage::DamageRecord;
pub use engine::StoreMemory;
pub(crate) use engine::{Database, Make, Stall};
pub(crate) use overlay::{Overlay, OwnedOverlay};
pub use view::{SharedState, View};

use crate::{
    machine::{Family, Observer, StoreError},
    medium::Medium,
    resources::Resources,
    types::{LogId, StoredMembership, position},
    version,
};
use bulkhead_service::{directory, fail_point::FailPoint};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

const CURRENT: &str = "CURRENT";

/// The state of one node.
pub(crate) struct Store {
    dir: PathBuf,
    families: &'static [Family],
    cache_bytes: usize,
    resources: Resources,
    medium: Medium,
    current: RwLock<Arc<Database>>,
    /// The position up to which the state survives a power failure.
    hardened: AtomicU64,
    /// Held while `hardened` changes.
    hardening: Mutex<()>,
    applied: watch::Sender<u64>,
    /// The group's format version, as far as it is applied here.
    version: AtomicU8,
    pub digests: Mutex<crate::digests::Digests>,
    pub observers: RwLock<Vec<Arc<dyn Observer>>>,
}

/// What a database has applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedState {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
    /// See [`crate::version`].
    pub version: u8,
}

impl Default for AppliedState {
    fn default() -> Self {
        Self { last: None, membership: StoredMembership::default(), version: version::BASE }
    }
}

impl Store {
    /// Opens the current generation below `dir`. In an empty directory, makes the first one if
    /// `may` allows it. Deletes all other generations: a crash during an installation left them.
    pub fn open(
        dir: PathBuf,
        families: &'static [Family],
        cache_bytes: usize,
        resources: Resources,
        medium: Medium,
        may: Make,
    ) -> Result<Self, StoreError> {
        directory::make(&dir).map_err(|error| failed("make", &dir, &error))?;
        let name = current_name(&dir)?;
        for entry in files::children(&dir).map_err(|error| failed("list", &dir, &error))? {
            if entry.is_dir() && entry.file_name().is_some_and(|found| found != name.as_str()) {
                fs::remove_dir_all(&entry).map_err(|error| failed("delete", &entry, &error))?;
            }
        }
        let database = Database::open(dir.join(&name), families, cache_bytes, resources, &medium, may)?;
        database.sync()?;
        // RocksDB made the directory of the first generation. Its name must be durable too, or everything in it is lost.
        files::sync(&dir).map_err(|error| failed("sync", &dir, &error))?;
        let found = database.applied()?;
        let at = position(found.last.as_ref());
        Ok(Self {
            digests: Mutex::default(),
            observers: RwLock::default(),
            dir,
            families,
            cache_bytes,
            resources,
            medium,
            current: RwLock::new(Arc::new(database)),
            hardened: AtomicU64::new(at),
            hardening: Mutex::new(()),
            applied: watch::Sender::new(at),
            version: AtomicU8::new(found.version),
        })
    }

    /// The current database.
    pub fn database(&self) -> Arc<Database> {
        Arc::clone(&self.current.read())
    }

    /// The damage that was found in the current database.
    pub fn damage(&self) -> Option<String> {
        self.database().damage()?.reason().map(str::to_owned)
    }

    /// Whether the store in `dir`, which is not open, is known to be damaged.
    pub fn is_damaged(dir: &Path) -> Result<bool, StoreError> {
        Ok(DamageRecord::load(&dir.join(current_name(dir)?))?.reason().is_some())
    }

    /// Makes a verified checkpoint the current generation of the store in `dir`, which is not open.
    pub fn replace_closed(dir: &Path, checkpoint: &Path) -> Result<(), StoreError> {
        let name = next_name(&current_name(dir)?)?;
        files::link(checkpoint, &dir.join(&name))
            .and_then(|()| files::replace(&dir.join(CURRENT), name.as_bytes()))
            .map_err(|error| failed("install a checkpoint in", dir, &error))
    }

    /// An immutable state, as of now.
    pub fn view(&self) -> View {
        View::of(&self.database())
    }

    /// The column families, in the machine's order.
    pub fn families(&self) -> &'static [Family] {
        self.families
    }

    /// The group's format version, as applied on this node: never above the group's own.
    pub fn version(&self) -> u8 {
        self.version.load(Ordering::Acquire)
    }

    /// Records that the group's version was raised.
    pub fn raised(&self, to: u8) {
        self.version.fetch_max(to, Ordering::AcqRel);
    }

    /// Subscribes to the applied position.
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Tells readers that commands up to `last` are in the database.
    pub fn announce(&self, last: &LogId) {
        self.applied.send_replace(position(Some(last)));
    }

    /// Makes sure that everything up to `upto` survives a power failure.
    ///
    /// # Errors
    /// When it has not been applied yet, or the sync fails.
    pub fn harden(&self, upto: &LogId) -> Result<(), StoreError> {
        let wanted = position(Some(upto));
        let is_hard = || wanted <= self.hardened.load(Ordering::Acquire);
        // Checked before locking, because the lock may be held for as long as the disk takes.
        if is_hard() {
            return Ok(());
        }
        let _hardening = self.hardening.lock();
        if is_hard() {
            return Ok(());
        }
        let database = self.database();
        let applied = position(database.applied()?.last.as_ref());
        database.sync()?;
        self.hardened.fetch_max(applied, Ordering::AcqRel);
        if is_hard() {
            return Ok(());
        }
        Err(StoreError::Store(format!("entry {upto} is to be purged, but only {applied} entries are applied")))
    }

    /// Installs a checkpoint: copies it to a new generation, opens and checks that, and makes it
    /// the current one. Returns the new database. The old one is deleted with its last reader.
    pub fn replace(&self, checkpoint: &Path, expected: Option<&LogId>) -> Result<Arc<Database>, StoreError> {
        let name = next_name(&current_name(&self.dir)?)?;
        let dir = self.dir.join(&name);
        let database = files::link(checkpoint, &dir)
            .map_err(|error| failed("copy a checkpoint to", &dir, &error))
            .and_then(|()| {
                Database::open(
                    dir.clone(),
                    self.families,
                    self.cache_bytes,
                    self.resources,
                    &self.medium,
                    Make::Nothing,
                )
            })?;
        let AppliedState { last: applied, version, .. } = database.applied()?;
        if applied.as_ref() != expected {
            database.doom();
            return Err(StoreError::Corrupt {
                what: "a checkpoint",
                why: format!("it holds {applied:?}, not {expected:?} as announced"),
            });
        }
        database.sync()?;
        FailPoint::GenerationLinked.pass();
        files::replace(&self.dir.join(CURRENT), name.as_bytes()).map_err(|error| failed("point to", &dir, &error))?;
        FailPoint::GenerationSwitched.pass();
        let database = Arc::new(database);
        let old = std::mem::replace(&mut *self.current.write(), Arc::clone(&database));
        old.doom();
        self.observers.read().iter().for_each(|observer| observer.replaced());
        let at = position(expected);
        let hardening = self.hardening.lock();
        self.hardened.store(at, Ordering::Release);
        drop(hardening);
        self.raised(version);
        self.applied.send_replace(at);
        Ok(database)
    }
}

/// The generation that `CURRENT` names. In an empty directory `CURRENT` is written before the first
/// generation is made. So a directory with generations but without `CURRENT` is damaged, not new.
fn current_name(dir: &Path) -> Result<String, StoreError> {
    let path = dir.join(CURRENT);
    match fs::read_to_string(&path) {
        Ok(name) if number(&name).is_some() => Ok(name),
        Ok(name) => {
            Err(StoreError::Corrupt { what: "the state's CURRENT", why: format!("{name:?} is not a generation name") })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let found = files::children(dir).map_err(|error| failed("list", dir, &error))?;
            if found.iter().any(|path| path.is_dir()) {
                let why = format!("{} is missing, although state directories exist", path.display());
                return Err(StoreError::Corrupt { what: "the state's CURRENT", why });
            }
            let name = generation(1);
            files::replace(&path, name.as_bytes()).map_err(|error| failed("write", &path, &error))?;
            Ok(name)
        }
        Err(error) => Err(failed("read", &path, &error)),
    }
}

fn generation(number: u64) -> String {
    format!("g-{number:010}")
}

fn number(name: &str) -> Option<u64> {
    name.strip_prefix("g-")?.parse().ok()
}

fn next_name(name: &str) -> Result<String, StoreError> {
    let number = number(name).ok_or_else(|| StoreError::Store(format!("{name:?} is not a generation name")))?;
    Ok(generation(number + 1))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> StoreError {
    StoreError::Store(format!("cannot {what} {}: {error}", path.display()))
}

#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;

//! A database in memory, for simulations. A crash loses part of what is not synced.
//!
//! ```text
//! dir/STATE   the whole state, if the directory is a checkpoint or began as one; immutable
//! dir/LIVE    the number of the disk's database that has the writes since then
//! ```

use super::{
    AppliedState, DamageRecord,
    database::{APPLIED, MEMBERSHIP, OWN, VERSION, decode, encode},
    engine::Make,
    files::DeleteOnDrop,
};
use crate::{
    machine::{Family, Mutation, Reader, StoreError},
    memory::{MemoryDisk, MemoryStore},
    types::{LogId, StoredMembership},
    version::BASE,
};
use parking_lot::RwLock;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

const STATE: &str = "STATE";
const LIVE: &str = "LIVE";
/// This crate's own family, after all of a machine's.
const OWN_FAMILY: Family = Family { index: u8::MAX, name: OWN, large_values: false };

/// An open database in memory.
pub(crate) struct MemoryDatabase {
    live: RwLock<Arc<MemoryStore>>,
    number: u64,
    disk: MemoryDisk,
    dir: DeleteOnDrop,
    /// `None` unless damage was injected, so that other simulated nodes spend no time on looking for it.
    pub damage: Option<DamageRecord>,
}

impl MemoryDatabase {
    /// Opens the database in `dir` as `disk` has kept it, or begins it with the checkpoint in `dir`. Makes a missing one if `may` allows that.
    pub fn open(dir: PathBuf, disk: &MemoryDisk, may: Make) -> Result<Self, StoreError> {
        let kept = fs::read_to_string(dir.join(LIVE)).ok().and_then(|text| text.parse().ok());
        let number = match kept {
            Some(number) => number,
            None if may == Make::Nothing && !Self::is_in(&dir) => {
                return Err(corrupt(format!("there is no database in {}", dir.display())));
            }
            None => {
                fs::create_dir_all(&dir).map_err(|error| failed(&dir, &error))?;
                let base = if Self::is_in(&dir) { load(&dir)? } else { MemoryStore::default() };
                let number = disk.begin(base);
                fs::write(dir.join(LIVE), number.to_string()).map_err(|error| failed(&dir, &error))?;
                number
            }
        };
        let live = disk.found(number).ok_or_else(|| corrupt(format!("database {number} is not on the disk")))?;
        let damage = live.verify().is_err().then(|| DamageRecord::load(&dir)).transpose()?;
        Ok(Self { live: RwLock::new(Arc::new(live)), number, disk: disk.clone(), dir: DeleteOnDrop::new(dir), damage })
    }

    /// Whether `dir` has a checkpoint of a database in memory.
    pub fn is_in(dir: &Path) -> bool {
        dir.join(STATE).exists()
    }

    /// What a checkpoint in `dir` has applied.
    pub fn peek(dir: &Path) -> Result<AppliedState, StoreError> {
        applied(&load(dir)?)
    }

    /// Fails if the checkpoint in `dir` is damaged.
    pub fn verify(dir: &Path) -> Result<(), StoreError> {
        load(dir)?.verify()
    }

    /// The state as it is now.
    pub fn now(&self) -> Arc<MemoryStore> {
        Arc::clone(&self.live.read())
    }

    pub fn doom(&self) {
        self.dir.doom();
    }

    pub fn applied(&self) -> Result<AppliedState, StoreError> {
        applied(&self.live.read())
    }

    pub fn sync(&self) {
        self.disk.sync_database(self.number);
    }

    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        let state = postcard::to_stdvec(&*self.now()).map_err(|error| corrupt(error.to_string()))?;
        fs::create_dir(dir).and_then(|()| fs::write(dir.join(STATE), state)).map_err(|error| failed(dir, &error))
    }

    pub fn commit(
        &self,
        mut batch: Vec<Mutation>,
        last: &LogId,
        membership: Option<&StoredMembership>,
        version: Option<u8>,
    ) -> Result<(), StoreError> {
        let own = |key: &[u8], value| Mutation::Put { family: OWN_FAMILY, key: key.to_vec(), value };
        batch.push(own(APPLIED, encode(last)?));
        if let Some(membership) = membership {
            batch.push(own(MEMBERSHIP, encode(membership)?));
        }
        if let Some(version) = version {
            batch.push(own(VERSION, encode(&version)?));
        }
        Arc::make_mut(&mut self.live.write()).write(batch.clone());
        self.disk.write(self.number, batch);
        Ok(())
    }
}

fn load(dir: &Path) -> Result<MemoryStore, StoreError> {
    let bytes = fs::read(dir.join(STATE)).map_err(|error| failed(dir, &error))?;
    postcard::from_bytes(&bytes).map_err(|error| corrupt(error.to_string()))
}

fn applied(store: &MemoryStore) -> Result<AppliedState, StoreError> {
    let last = store.get(OWN_FAMILY, APPLIED)?;
    let membership = store.get(OWN_FAMILY, MEMBERSHIP)?;
    let version = store.get(OWN_FAMILY, VERSION)?;
    Ok(AppliedState {
        last: last.map(|bytes| decode("the applied log id", &bytes)).transpose()?,
        membership: membership.map(|bytes| decode("the membership", &bytes)).transpose()?.unwrap_or_default(),
        version: version.map(|bytes| decode("the group's version", &bytes)).transpose()?.unwrap_or(BASE),
    })
}

fn corrupt(why: String) -> StoreError {
    StoreError::Corrupt { what: "a database in memory", why }
}

fn failed(dir: &Path, error: &io::Error) -> StoreError {
    StoreError::Store(format!("{}: {error}", dir.display()))
}

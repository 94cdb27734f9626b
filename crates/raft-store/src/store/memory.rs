//! An in-memory database for simulations. A simulated crash loses some of the unsynced writes.
//!
//! ```text
//! dir/STATE   the full state, if the directory is a checkpoint or was created from one; immutable
//! dir/LIVE    the number of the database on the simulated disk that holds all later writes
//! ```

use super::{
    AppliedState, DamageMarker,
    engine::OpenMode,
    files::DeletableDir,
    rocks::{APPLIED_LOG_ID_KEY, FORMAT_VERSION_KEY, INTERNAL_FAMILY, MEMBERSHIP_KEY, decode, encode},
};
use crate::{
    format_version::BASE_FORMAT_VERSION,
    machine::{Mutation, StateReader, StoreError},
    memory::{MemoryDisk, MemoryStore},
    types::{LogId, StoredMembership},
};
use parking_lot::RwLock;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

const STATE_FILE: &str = "STATE";
const DATABASE_NUMBER_FILE: &str = "LIVE";

/// An open database in memory.
pub(crate) struct MemoryDatabase {
    current_state: RwLock<Arc<MemoryStore>>,
    database_number: u64,
    disk: MemoryDisk,
    dir: DeletableDir,
    /// `None` unless damage was injected, so that undamaged simulated nodes spend no time checking for damage.
    pub damage_marker: Option<DamageMarker>,
}

impl MemoryDatabase {
    /// Opens the database in `dir` with the contents that `disk` has for it, or initializes it from the checkpoint in
    /// `dir`. Creates a missing database if `open_mode` allows that.
    pub fn open(dir: PathBuf, disk: &MemoryDisk, open_mode: OpenMode) -> Result<Self, StoreError> {
        let stored_number = fs::read_to_string(dir.join(DATABASE_NUMBER_FILE)).ok().and_then(|text| text.parse().ok());
        let database_number = match stored_number {
            Some(database_number) => database_number,
            None if open_mode == OpenMode::MustExist && !Self::has_checkpoint(&dir) => {
                return Err(corrupt(format!("there is no database in {}", dir.display())));
            }
            None => {
                fs::create_dir_all(&dir).map_err(|error| io_error(&dir, &error))?;
                let initial_contents =
                    if Self::has_checkpoint(&dir) { load_checkpoint(&dir)? } else { MemoryStore::default() };
                let database_number = disk.create_database(initial_contents);
                fs::write(dir.join(DATABASE_NUMBER_FILE), database_number.to_string())
                    .map_err(|error| io_error(&dir, &error))?;
                database_number
            }
        };

        let current_state = disk
            .read_database(database_number)
            .ok_or_else(|| corrupt(format!("database {database_number} is not on the disk")))?;
        let damage_marker = current_state.verify().is_err().then(|| DamageMarker::load(&dir)).transpose()?;
        Ok(Self {
            current_state: RwLock::new(Arc::new(current_state)),
            database_number,
            disk: disk.clone(),
            dir: DeletableDir::new(dir),
            damage_marker,
        })
    }

    /// Whether `dir` has a checkpoint of a database in memory.
    pub fn has_checkpoint(dir: &Path) -> bool {
        dir.join(STATE_FILE).exists()
    }

    /// Returns the applied state of the checkpoint in `dir`.
    pub fn checkpoint_applied_state(dir: &Path) -> Result<AppliedState, StoreError> {
        read_applied_state_from(&load_checkpoint(dir)?)
    }

    /// Fails if the checkpoint in `dir` is damaged.
    pub fn verify(dir: &Path) -> Result<(), StoreError> {
        load_checkpoint(dir)?.verify()
    }

    /// Returns an immutable snapshot of the current state.
    pub fn snapshot(&self) -> Arc<MemoryStore> {
        Arc::clone(&self.current_state.read())
    }

    pub fn mark_for_deletion(&self) {
        self.dir.mark_for_deletion();
    }

    pub fn applied_state(&self) -> Result<AppliedState, StoreError> {
        read_applied_state_from(&self.current_state.read())
    }

    pub fn sync(&self) {
        self.disk.sync_database(self.database_number);
    }

    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        let state = postcard::to_vec(&*self.snapshot()).map_err(|error| corrupt(error.to_string()))?;
        fs::create_dir(dir).and_then(|()| fs::write(dir.join(STATE_FILE), state)).map_err(|error| io_error(dir, &error))
    }

    pub fn commit(
        &self,
        mut batch: Vec<Mutation>,
        last_applied: &LogId,
        membership: Option<&StoredMembership>,
        format_version: Option<u8>,
    ) -> Result<(), StoreError> {
        let put_internal = |key: &[u8], value| Mutation::Put { family: INTERNAL_FAMILY, key: key.to_vec(), value };
        batch.push(put_internal(APPLIED_LOG_ID_KEY, encode(last_applied)?));
        if let Some(membership) = membership {
            batch.push(put_internal(MEMBERSHIP_KEY, encode(membership)?));
        }
        if let Some(format_version) = format_version {
            batch.push(put_internal(FORMAT_VERSION_KEY, encode(&format_version)?));
        }

        Arc::make_mut(&mut self.current_state.write()).write(batch.clone());
        self.disk.write_database(self.database_number, batch);
        Ok(())
    }
}

fn load_checkpoint(dir: &Path) -> Result<MemoryStore, StoreError> {
    let bytes = fs::read(dir.join(STATE_FILE)).map_err(|error| io_error(dir, &error))?;
    postcard::from_bytes(&bytes).map_err(|error| corrupt(format!("{error:?}")))
}

fn read_applied_state_from(store: &MemoryStore) -> Result<AppliedState, StoreError> {
    let last_applied = store.get(INTERNAL_FAMILY, APPLIED_LOG_ID_KEY)?;
    let membership = store.get(INTERNAL_FAMILY, MEMBERSHIP_KEY)?;
    let format_version = store.get(INTERNAL_FAMILY, FORMAT_VERSION_KEY)?;
    Ok(AppliedState {
        last_log_id: last_applied.map(|bytes| decode("the applied log id", &bytes)).transpose()?,
        membership: membership.map(|bytes| decode("the membership", &bytes)).transpose()?.unwrap_or_default(),
        format_version: format_version
            .map(|bytes| decode("the group's version", &bytes))
            .transpose()?
            .unwrap_or(BASE_FORMAT_VERSION),
    })
}

fn corrupt(reason: String) -> StoreError {
    StoreError::Corrupt { subject: "a database in memory", reason }
}

fn io_error(dir: &Path, error: &io::Error) -> StoreError {
    StoreError::Store(format!("{}: {error}", dir.display()))
}

//! Records that a database is damaged, with a marker file in its directory. The file disappears when the database is
//! replaced.

use super::{files, rocks::store_error};
use crate::machine::StoreError;
use bulkhead_model::error_text;
use rocksdb::ErrorKind;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

const DAMAGED_FILE: &str = "DAMAGED";

/// Whether an error reports corrupt data or a bad sector.
pub(super) fn is_damage(error: &rocksdb::Error) -> bool {
    let is_bad_sector = error.kind() == ErrorKind::IOError && error_text::is_rocksdb_eio(error.as_ref());
    is_bad_sector || error.kind() == ErrorKind::Corruption
}

pub(crate) struct DamageMarker {
    path: PathBuf,
    reason: OnceLock<String>,
    has_diverged: AtomicBool,
}

impl DamageMarker {
    /// Reads the marker file of the database in `dir`, if there is one.
    pub fn load(dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join(DAMAGED_FILE);
        let reason: OnceLock<String> = match fs::read(&path) {
            Ok(text) => String::from_utf8_lossy(&text).into_owned().into(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => OnceLock::new(),
            Err(error) => return Err(super::io_error("read", &path, &error)),
        };
        let has_diverged = reason.get().is_some_and(|reason| error_text::is_divergence(reason)).into();
        Ok(Self { path, reason, has_diverged })
    }

    /// Returns the description of the first damage that was found, if any.
    pub fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Records damage. The first call blocks until the marker file is durable.
    pub fn mark_damaged(&self, reason: &str) {
        self.reason.get_or_init(|| {
            tracing::error!(reason, "this node's copy of the index is damaged");
            if let Err(error) = files::replace_atomically(&self.path, reason.as_bytes()) {
                tracing::error!(%error, "cannot record the damage of the index on disk");
            }
            reason.to_owned()
        });
    }

    /// Whether rows may be wrong although their checksums are valid.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged.load(Ordering::SeqCst)
    }

    /// Records that the entries up to the log index `index` had another result than on most other nodes. In the marker
    /// file, this replaces any earlier damage.
    pub fn mark_diverged(&self, index: u64) {
        if self.has_diverged.swap(true, Ordering::SeqCst) {
            return;
        }

        let reason = format!("the entries up to {index} {}", error_text::DIVERGED_SUFFIX);
        self.mark_damaged(&reason);
        if self.reason() != Some(&reason)
            && let Err(error) = files::replace_atomically(&self.path, reason.as_bytes())
        {
            tracing::error!(%error, "cannot record the damage of the index on disk");
        }
    }

    /// Writes the marker file if [`Self::mark_damaged`] could not.
    pub fn persist(&self) -> io::Result<()> {
        match self.reason() {
            Some(reason) if !self.path.try_exists()? => files::replace_atomically(&self.path, reason.as_bytes()),
            Some(_) | None => Ok(()),
        }
    }

    /// Converts a RocksDB error to a [`StoreError`], and marks the database as damaged if the error reports damage.
    pub fn record_if_damage(&self, error: rocksdb::Error) -> StoreError {
        if is_damage(&error) {
            self.mark_damaged(error.as_ref());
        }
        store_error(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_is_remembered_even_if_other_damage_came_first() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let load = || DamageMarker::load(dir.path()).expect("readable");
        load().mark_damaged("block checksum mismatch");
        assert!(!load().has_diverged());

        load().mark_diverged(31);
        assert!(load().has_diverged());
        assert_eq!(load().reason(), Some("the entries up to 31 had a different result on most other nodes"));
    }
}

//! Reads and writes `disks.json` in the node's data directory. The file records the disks that an operator has added or
//! removed, relative to the list in the node's configuration file.
//!
//! The node never writes its configuration file, because the provisioner owns that file.

use bulkhead_service::durable;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

const FILE_NAME: &str = "disks.json";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SavedDiskChanges {
    added: BTreeSet<PathBuf>,
    #[serde(rename = "replaced")]
    removed: BTreeSet<PathBuf>,
}

impl SavedDiskChanges {
    /// Loads the saved changes. Returns no changes if the file does not exist.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn load(data_dir: &Path) -> io::Result<Self> {
        let file = data_dir.join(FILE_NAME);
        match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            result => result.map_err(|error| io::Error::other(format!("cannot read {}: {error}", file.display()))),
        }
    }

    pub(super) fn save(&self, data_dir: &Path) -> io::Result<()> {
        durable::replace(&data_dir.join(FILE_NAME), durable::PRIVATE_MODE, &serde_json::to_vec_pretty(self)?)
    }

    /// Returns the disk directories that result from applying the saved changes to the directories in the configuration
    /// file.
    pub fn apply_to(&self, configured_dirs: &[PathBuf]) -> Vec<PathBuf> {
        let unchanged_dirs =
            configured_dirs.iter().filter(|dir| !self.removed.contains(*dir) && !self.added.contains(*dir));
        unchanged_dirs.chain(&self.added).cloned().collect()
    }

    pub(super) fn without_disk(mut self, old_dir: PathBuf) -> Self {
        self.added.remove(&old_dir);
        self.removed.insert(old_dir);
        self
    }

    pub(super) fn with_disk(mut self, old_dir: Option<PathBuf>, new_dir: PathBuf) -> Self {
        if let Some(old_dir) = old_dir {
            self = self.without_disk(old_dir);
        }
        self.removed.remove(&new_dir);
        self.added.insert(new_dir);
        self
    }
}

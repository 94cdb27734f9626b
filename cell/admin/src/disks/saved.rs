//! `disks.json` in the node's data directory: the operator's changes to the disks in the configuration file.
//!
//! The configuration file belongs to the provisioner, so the node does not write it. Older builds ignore `disks.json`,
//! and still read the extents on added disks through their links.

use bulkhead_service::durable;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

const FILE: &str = "disks.json";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SavedDisks {
    added: BTreeSet<PathBuf>,
    replaced: BTreeSet<PathBuf>,
}

impl SavedDisks {
    /// # Errors
    /// When the file exists and cannot be read.
    pub fn load(data: &Path) -> io::Result<Self> {
        let file = data.join(FILE);
        match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => read.map_err(|error| io::Error::other(format!("cannot read {}: {error}", file.display()))),
        }
    }

    pub(super) fn save(&self, data: &Path) -> io::Result<()> {
        durable::replace(&data.join(FILE), durable::PRIVATE, &serde_json::to_vec_pretty(self)?)
    }

    /// The directories to use, given those in the configuration file.
    pub fn applied_to(&self, configured: &[PathBuf]) -> Vec<PathBuf> {
        let unchanged = configured.iter().filter(|dir| !self.replaced.contains(*dir) && !self.added.contains(*dir));
        unchanged.chain(&self.added).cloned().collect()
    }

    pub(super) fn without(mut self, old: PathBuf) -> Self {
        self.added.remove(&old);
        self.replaced.insert(old);
        self
    }

    pub(super) fn with(mut self, old: Option<PathBuf>, new: PathBuf) -> Self {
        if let Some(old) = old {
            self = self.without(old);
        }
        self.replaced.remove(&new);
        self.added.insert(new);
        self
    }
}

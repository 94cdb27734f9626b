//! Decides how a control plane node that has no database initializes one. The database is called the *directory*.
//!
//! Such a node does not start unless the operator has chosen a bootstrap mode. Missing data usually means an unmounted
//! volume, and starting with an empty database could give the existing fleet's bucket names to other accounts.

use crate::files::{create_private_dir, write_atomically};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub use bulkhead_api::CellNodeAddress;

/// How a node initializes its database. The mode is saved as a file in the node's data directory until the database
/// exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapMode {
    /// Creates an empty database for a new fleet.
    NewFleet,
    /// Joins the other nodes and copies the database from them.
    Join,
    /// Restores the database from the snapshot in the node's data directory.
    #[serde(rename = "copy")]
    FromSnapshot,
    /// Rebuilds the database from the cells. Cell nodes on this machine are discovered automatically, and the others
    /// must be listed in `nodes`.
    #[serde(rename = "cells")]
    FromCells { nodes: Vec<CellNodeAddress> },
}

/// An error in checking or saving a node's bootstrap mode.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{}", no_data_message(data_dir))]
    NoData { data_dir: PathBuf },
    #[error(
        "{} already contains control plane data. Start the control plane with that data, or move the data away first",
        data_dir.display()
    )]
    HasData { data_dir: PathBuf },
    #[error("{}: {reason}", file.display())]
    File { file: PathBuf, reason: io::Error },
}

fn no_data_message(data_dir: &Path) -> String {
    format!(
        "no control plane data found in {data}. Starting with an empty directory could reassign the bucket names of \
         an existing fleet.\n\
         - Check that the data volume is mounted.\n\
         - If the data is lost, run `bulkhead control-plane recover FILE`, or `bulkhead control-plane recover \
         --from-cells` if you have no snapshot.\n\
         - If other control plane nodes are still running, run `bulkhead control-plane replace-node`.\n\
         - To create a new fleet, start once with --new-fleet.",
        data = data_dir.display()
    )
}

/// Returns the path of the database inside a node's data directory.
pub fn database_path(data_dir: &Path) -> PathBuf {
    data_dir.join("directory")
}

/// Returns the path of the snapshot that a recovery reads.
pub fn snapshot_path(data_dir: &Path) -> PathBuf {
    data_dir.join("restore.copy")
}

fn mode_file(data_dir: &Path) -> PathBuf {
    data_dir.join("begin.json")
}

impl BootstrapMode {
    /// Loads the node's saved mode. Returns `None` if none is saved, which is also the case after the database has been
    /// initialized.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, BootstrapError> {
        let file = mode_file(data_dir);
        let text = match fs::read(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(reason) => return Err(BootstrapError::File { file, reason }),
        };
        serde_json::from_slice(&text).map(Some).map_err(|reason| BootstrapError::File { file, reason: reason.into() })
    }

    /// Checks that a node has either a database or a saved mode. Nothing is written.
    ///
    /// # Errors
    /// Fails with [`BootstrapError::NoData`], which lists the operator's options.
    pub fn check_can_start(data_dir: &Path) -> Result<(), BootstrapError> {
        if database_path(data_dir).is_dir() || Self::load(data_dir)?.is_some() {
            return Ok(());
        }
        Err(BootstrapError::NoData { data_dir: data_dir.into() })
    }

    /// Saves this mode for the node's next start.
    ///
    /// # Errors
    /// Fails if the node already has a database, or if the file cannot be written.
    pub fn save(&self, data_dir: &Path) -> Result<(), BootstrapError> {
        let database_dir = database_path(data_dir);
        if database_dir.try_exists().map_err(|reason| BootstrapError::File { file: database_dir, reason })? {
            return Err(BootstrapError::HasData { data_dir: data_dir.into() });
        }
        let file = mode_file(data_dir);
        let text = serde_json::to_string(self).expect("a bootstrap mode always serializes");
        let result = create_private_dir(data_dir).and_then(|()| write_atomically(&file, &text));
        result.map_err(|error| BootstrapError::File { file, reason: io::Error::other(error.to_string()) })
    }

    /// Removes the saved mode and the snapshot from which the database was to be restored. Idempotent.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn clear(data_dir: &Path) -> Result<(), BootstrapError> {
        for file in [mode_file(data_dir), snapshot_path(data_dir)] {
            match fs::remove_file(&file) {
                Err(reason) if reason.kind() != io::ErrorKind::NotFound => {
                    return Err(BootstrapError::File { file, reason });
                }
                Ok(()) | Err(_) => {}
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_without_data_starts_only_with_a_bootstrap_mode() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data_dir = dir.path().join("control-plane");
        let error =
            BootstrapMode::check_can_start(&data_dir).expect_err("the node has no data and no mode").to_string();
        for expected_hint in ["volume is mounted", "recover FILE", "--from-cells", "replace-node", "--new-fleet"] {
            assert!(error.contains(expected_hint), "{error}");
        }

        assert!(!data_dir.exists(), "a check writes nothing");
        BootstrapMode::NewFleet.save(&data_dir).expect("writable");
        BootstrapMode::check_can_start(&data_dir).expect("a node with a saved mode can start");
        assert_eq!(BootstrapMode::load(&data_dir).expect("readable"), Some(BootstrapMode::NewFleet));
        fs::create_dir(database_path(&data_dir)).expect("writable");
        for _ in 0..2 {
            BootstrapMode::clear(&data_dir).expect("removable");
        }

        BootstrapMode::check_can_start(&data_dir).expect("the database exists");
        let error = BootstrapMode::NewFleet
            .save(&data_dir)
            .expect_err("an existing database must not be overwritten")
            .to_string();
        assert!(error.contains("already contains control plane data"), "{error}");
    }
}

//! Decides how a control plane without data starts. It refuses to start unless the operator has chosen a mode: missing data usually means an
//! unmounted volume, and an empty directory would reassign the existing fleet's names.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::files::{private_dir, replace};
use bulkhead_model::CellId;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// How the directory of a node begins. Kept in the node's data directory until the directory is there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapMode {
    /// A new fleet.
    NewFleet,
    /// This node joins the others, and gets the directory from them.
    Join,
    /// From the copy beside this file.
    Copy,
    /// From what the cells hold. Cells whose nodes run on this machine are found, the others must be named.
    Cells { nodes: Vec<CellAt> },
}

/// A node of a cell, for a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CellAt {
    pub cell: CellId,
    /// Its admin address.
    pub admin: SocketAddr,
}

/// Why a node has no directory and none may be made.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{}", no_data(data))]
    NoData { data: PathBuf },
    #[error(
        "{} already contains control plane data. Start the control plane with that data, or move the data away first",
        data.display()
    )]
    HasData { data: PathBuf },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
}

fn no_data(data: &Path) -> String {
    format!(
        "no control plane data found in {data}. Starting with an empty directory could reassign the bucket names of \
         an existing fleet.\n\
         - Check that the data volume is mounted.\n\
         - If the data is lost, run `bulkhead control-plane recover FILE`, or `bulkhead control-plane recover \
         --from-cells` if you have no snapshot.\n\
         - If other control plane nodes are still running, run `bulkhead control-plane replace-node`.\n\
         - To create a new fleet, start once with --new-fleet.",
        data = data.display()
    )
}

/// The directory's own data, below a node's data directory.
pub fn directory(data: &Path) -> PathBuf {
    data.join("directory")
}

/// The copy that a recovery reads.
pub fn copy(data: &Path) -> PathBuf {
    data.join("restore.copy")
}

fn file(data: &Path) -> PathBuf {
    data.join("begin.json")
}

impl BootstrapMode {
    /// What was stated for a node, if its directory has not begun yet.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn of(data: &Path) -> Result<Option<Self>, BootstrapError> {
        let file = file(data);
        let text = match fs::read(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(why) => return Err(BootstrapError::File { file, why }),
        };
        serde_json::from_slice(&text).map(Some).map_err(|why| BootstrapError::File { file, why: why.into() })
    }

    /// Checks that a node has a directory, or may begin one. Nothing is written.
    ///
    /// # Errors
    /// [`BootstrapError::NoData`] says what can be done.
    pub fn check(data: &Path) -> Result<(), BootstrapError> {
        if directory(data).is_dir() || Self::of(data)?.is_some() {
            return Ok(());
        }
        Err(BootstrapError::NoData { data: data.into() })
    }

    /// States how the directory of a node begins.
    ///
    /// # Errors
    /// When the node has a directory, or the file cannot be written.
    pub fn state(&self, data: &Path) -> Result<(), BootstrapError> {
        let found = directory(data);
        if found.try_exists().map_err(|why| BootstrapError::File { file: found, why })? {
            return Err(BootstrapError::HasData { data: data.into() });
        }
        let file = file(data);
        let text = serde_json::to_string(self).expect("plain data with string keys");
        let written = private_dir(data).and_then(|()| replace(&file, &text));
        written.map_err(|error| BootstrapError::File { file, why: io::Error::other(error.to_string()) })
    }

    /// Forgets the statement, and the copy. May be repeated.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn done(data: &Path) -> Result<(), BootstrapError> {
        for file in [file(data), copy(data)] {
            match fs::remove_file(&file) {
                Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(BootstrapError::File { file, why }),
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
    fn a_node_without_data_starts_only_if_somebody_has_said_how() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = dir.path().join("control-plane");
        let refused = BootstrapMode::check(&data).expect_err("nothing is there").to_string();
        for help in ["volume is mounted", "recover FILE", "--from-cells", "replace-node", "--new-fleet"] {
            assert!(refused.contains(help), "{refused}");
        }
        assert!(!data.exists(), "a check writes nothing");
        BootstrapMode::NewFleet.state(&data).expect("writable");
        BootstrapMode::check(&data).expect("a new fleet");
        assert_eq!(BootstrapMode::of(&data).expect("readable"), Some(BootstrapMode::NewFleet));
        fs::create_dir(directory(&data)).expect("writable");
        for _ in 0..2 {
            BootstrapMode::done(&data).expect("removable");
        }
        BootstrapMode::check(&data).expect("it has a directory");
        let error = BootstrapMode::NewFleet.state(&data).expect_err("nothing is overwritten").to_string();
        assert!(error.contains("already contains control plane data"), "{error}");
    }
}

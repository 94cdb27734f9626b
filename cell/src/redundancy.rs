//! Prevents a node from starting if its blueprint's `[redundancy]` section differs from the one with which its index
//! was created.
//!
//! The index applies commands according to that section, so a change would make the replicas diverge. A change from or
//! to the standalone blueprint would also leave the data with fewer copies than the cell promises.

use bulkhead_model::erasure::ErasureConfig;
use bulkhead_service::durable;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Only nodes of erasure-coded cells have this file. An index without it belongs to a replicated cell.
const ERASURE_CONFIG_FILE: &str = "erasure.json";
/// Only the node of a standalone cell has this file.
const STANDALONE_FILE: &str = "one-copy";

/// Why the blueprint's redundancy was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum RedundancyError {
    #[error(
        "the redundancy of an existing cell cannot be changed; restore [redundancy.erasure] in this node's blueprint, \
         with scheme = \"{}\", after_seconds = {} and blob_bytes_min = {}",
        .recorded.scheme, .recorded.coding_delay_seconds, .recorded.blob_bytes_min
    )]
    WasErasureCoded { recorded: ErasureConfig },
    #[error(
        "the redundancy of an existing cell cannot be changed; restore [redundancy.replicate] in this node's blueprint \
         or, if the cell was created with erasure coding, copy {} from another of its nodes",
        .path.display()
    )]
    WasReplicated { path: PathBuf },
    #[error(
        "{} holds the data of a standalone server, which has only one copy; start it with `bulkhead server`, and use \
         `bulkhead cell replace` to move its accounts to an ordinary cell",
        .data_dir.display()
    )]
    WasStandalone { data_dir: PathBuf },
    #[error(
        "{} holds a node of an ordinary cell, which cannot become a standalone server; restore the node's blueprint, \
         or start the server in an empty directory",
        .data_dir.display()
    )]
    WasNotStandalone { data_dir: PathBuf },
    #[error("cannot check or record the node's redundancy in {}", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Checks that the node in `data_dir` is started as standalone if and only if it was created so. A new standalone node
/// records that instead. Must run before the index is opened.
pub(crate) fn ensure_standalone_unchanged(
    data_dir: &Path,
    index_dir: &Path,
    is_standalone: bool,
) -> Result<(), RedundancyError> {
    let path = data_dir.join(STANDALONE_FILE);
    let io_error = |source| RedundancyError::Io { path: path.clone(), source };
    match (path.try_exists().map_err(io_error)?, is_standalone) {
        (true, true) | (false, false) => Ok(()),
        (true, false) => Err(RedundancyError::WasStandalone { data_dir: data_dir.to_owned() }),
        (false, true) => {
            if has_files(index_dir).map_err(io_error)? {
                return Err(RedundancyError::WasNotStandalone { data_dir: data_dir.to_owned() });
            }
            record_standalone(data_dir)
        }
    }
}

/// Records that the node in `data_dir` belongs to a standalone server, unless that is already recorded.
///
/// # Errors
/// Fails if the record cannot be written.
pub fn record_standalone(data_dir: &Path) -> Result<(), RedundancyError> {
    let path = data_dir.join(STANDALONE_FILE);
    let io_error = |source| RedundancyError::Io { path: path.clone(), source };
    if path.try_exists().map_err(io_error)? {
        return Ok(());
    }

    let text = b"This node belongs to a standalone server. Do not delete this file.\n";
    fs::create_dir_all(data_dir).and_then(|()| durable::replace(&path, durable::DEFAULT_MODE, text)).map_err(io_error)
}

/// Compares `configured` with the erasure-coding configuration that is recorded in `data_dir`. A new erasure-coded node
/// records its configuration instead. Must run before the index is opened.
pub(crate) fn ensure_erasure_config_unchanged(
    data_dir: &Path,
    index_dir: &Path,
    configured: Option<ErasureConfig>,
) -> Result<(), RedundancyError> {
    let path = data_dir.join(ERASURE_CONFIG_FILE);
    let io_error = |source| RedundancyError::Io { path: path.clone(), source };
    match (read(&path).map_err(io_error)?, configured) {
        (Some(recorded), _) if Some(recorded) != configured => Err(RedundancyError::WasErasureCoded { recorded }),
        (None, Some(erasure)) => {
            if has_files(index_dir).map_err(io_error)? {
                return Err(RedundancyError::WasReplicated { path });
            }
            fs::create_dir_all(data_dir).and_then(|()| write(&path, erasure)).map_err(io_error)
        }
        _ => Ok(()),
    }
}

fn read(path: &Path) -> io::Result<Option<ErasureConfig>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

fn write(path: &Path, erasure: ErasureConfig) -> io::Result<()> {
    durable::replace(path, durable::DEFAULT_MODE, &serde_json::to_vec(&erasure)?)
}

fn has_files(dir: &Path) -> io::Result<bool> {
    Ok(dir.try_exists()? && fs::read_dir(dir)?.next().transpose()?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_become_or_stop_being_standalone() {
        for is_standalone in [false, true] {
            let dir = tempfile::tempdir().expect("a directory");
            let data_dir = dir.path().join("data");
            let index_dir = dir.path().join("data/index");
            ensure_standalone_unchanged(&data_dir, &index_dir, is_standalone).expect("a new node starts");
            fs::create_dir_all(index_dir.join("state")).expect("writable");

            assert!(ensure_standalone_unchanged(&data_dir, &index_dir, !is_standalone).is_err());
            ensure_standalone_unchanged(&data_dir, &index_dir, is_standalone).expect("the node restarts unchanged");
        }
    }

    #[test]
    fn changed_redundancy_is_rejected() {
        let erasure = ErasureConfig::default();
        let choices = [None, Some(erasure), Some(ErasureConfig { coding_delay_seconds: 1, ..erasure })];
        for initial in choices {
            let dir = tempfile::tempdir().expect("a directory");
            let data_dir = dir.path().join("data");
            let index_dir = dir.path().join("data/index");
            ensure_erasure_config_unchanged(&data_dir, &index_dir, initial).expect("a new node starts");
            ensure_erasure_config_unchanged(&data_dir, &index_dir, initial)
                .expect("an interrupted first start can be repeated");
            assert_eq!(data_dir.exists(), initial.is_some(), "only erasure-coded nodes write a record");
            fs::create_dir_all(index_dir.join("state")).expect("writable");

            for next in choices {
                assert_eq!(
                    ensure_erasure_config_unchanged(&data_dir, &index_dir, next).is_ok(),
                    next == initial,
                    "{initial:?} to {next:?}"
                );
            }
        }
    }
}

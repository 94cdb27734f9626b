//! Refuses to start a node whose blueprint has another `[redundancy]` section than the one its index was created with.
//!
//! The index applies commands according to that section, so a change would make the replicas diverge.

use bulkhead_model::erasure::Erasure;
use bulkhead_service::durable;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Only coded nodes have this file. An index without it is replicated.
const RECORD_FILE: &str = "erasure.json";

/// Why the blueprint's redundancy was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum RedundancyError {
    #[error(
        "the redundancy of an existing cell cannot be changed; restore [redundancy.erasure] in this node's blueprint, \
         with scheme = \"{}\", after_seconds = {} and blob_bytes_min = {}",
        .recorded.scheme, .recorded.after_seconds, .recorded.blob_bytes_min
    )]
    WasCoded { recorded: Erasure },
    #[error(
        "the redundancy of an existing cell cannot be changed; restore [redundancy.replicate] in this node's blueprint \
         or, if the cell was created with erasure coding, copy {} from another of its nodes",
        .path.display()
    )]
    WasReplicated { path: PathBuf },
    #[error("cannot check or record the node's redundancy in {}", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Compares `wanted` with the record in `data`, which a new coded node writes first. Must run before `index` is opened.
pub(crate) fn check_or_record(data: &Path, index: &Path, wanted: Option<Erasure>) -> Result<(), RedundancyError> {
    let path = data.join(RECORD_FILE);
    let failed = |source| RedundancyError::Io { path: path.clone(), source };
    match (read(&path).map_err(failed)?, wanted) {
        (Some(recorded), _) if Some(recorded) != wanted => Err(RedundancyError::WasCoded { recorded }),
        (None, Some(erasure)) => {
            if has_files(index).map_err(failed)? {
                return Err(RedundancyError::WasReplicated { path });
            }
            fs::create_dir_all(data).and_then(|()| write(&path, erasure)).map_err(failed)
        }
        _ => Ok(()),
    }
}

fn read(path: &Path) -> io::Result<Option<Erasure>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

fn write(path: &Path, erasure: Erasure) -> io::Result<()> {
    durable::replace(path, durable::ORDINARY, &serde_json::to_vec(&erasure)?)
}

fn has_files(dir: &Path) -> io::Result<bool> {
    Ok(dir.try_exists()? && fs::read_dir(dir)?.next().transpose()?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_redundancy_is_refused() {
        let erasure = Erasure::default();
        let choices = [None, Some(erasure), Some(Erasure { after_seconds: 1, ..erasure })];
        for first in choices {
            let dir = tempfile::tempdir().expect("a directory");
            let (data, index) = (dir.path().join("data"), dir.path().join("data/index"));
            check_or_record(&data, &index, first).expect("a new node starts");
            check_or_record(&data, &index, first).expect("an interrupted first start can be repeated");
            assert_eq!(data.exists(), first.is_some(), "only coded nodes write a record");
            fs::create_dir_all(index.join("state")).expect("writable");
            for next in choices {
                assert_eq!(check_or_record(&data, &index, next).is_ok(), next == first, "{first:?} to {next:?}");
            }
        }
    }
}

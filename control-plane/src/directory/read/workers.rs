//! Reads the records of transfer workers.

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{
    keys,
    record::workers::{StalledReplication, WorkerRecord},
};
use bulkhead_raft_store::{Reader, StoreError};

pub fn worker(view: &dyn Reader, name: &str) -> Result<Option<WorkerRecord>, StoreError> {
    get(view, keys::META, &keys::worker(name))
}

pub fn all(view: &dyn Reader) -> Result<Vec<(String, WorkerRecord)>, StoreError> {
    scan_prefix(view, keys::WORKERS, |key_suffix| parse_text_id("a transfer worker", key_suffix))
}

pub fn stalled_replication(view: &dyn Reader) -> Result<StalledReplication, StoreError> {
    Ok(get(view, keys::META, keys::STALLED_REPLICATION_KEY)?.unwrap_or_default())
}

//! Reads the records of transfer workers.

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{
    keys,
    record::workers::{StalledReplication, WorkerRecord},
};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn worker(view: &dyn StateReader, name: &str) -> Result<Option<WorkerRecord>, StoreError> {
    get(view, keys::META, &keys::worker(name))
}

pub fn all(view: &dyn StateReader) -> Result<Vec<(String, WorkerRecord)>, StoreError> {
    scan_prefix(view, keys::WORKER_PREFIX, |key_suffix| parse_text_id("a transfer worker", key_suffix))
}

pub fn stalled_replication(view: &dyn StateReader) -> Result<StalledReplication, StoreError> {
    Ok(get(view, keys::META, keys::STALLED_REPLICATION_KEY)?.unwrap_or_default())
}

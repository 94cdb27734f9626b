//! Reads the records of transfer workers.

use super::{get, text_id, within};
use crate::directory::{
    keys,
    record::workers::{StalledReplication, WorkerRecord},
};
use bulkhead_replica::{Reader, StoreError};

pub fn worker(view: &dyn Reader, name: &str) -> Result<Option<WorkerRecord>, StoreError> {
    get(view, keys::META, &keys::worker(name))
}

pub fn all(view: &dyn Reader) -> Result<Vec<(String, WorkerRecord)>, StoreError> {
    within(view, keys::WORKERS, |rest| text_id("a transfer worker", rest))
}

pub fn stalled_replication(view: &dyn Reader) -> Result<StalledReplication, StoreError> {
    Ok(get(view, keys::META, keys::STALLED_REPLICATION_KEY)?.unwrap_or_default())
}

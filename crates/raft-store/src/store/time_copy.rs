//! A copy of the node's trusted time in its database, so that the time cannot be lost without the data.
//!
//! The copy is in the internal family. It is not part of the replicated state, and earlier releases ignore it.

use super::{
    Database, Store,
    engine::Batch,
    rocks::{INTERNAL_FAMILY, decode, encode},
};
use crate::{
    machine::{StateReader as _, StoreError},
    trusted_time::SavedTime,
};
use parking_lot::Mutex;
use std::sync::Arc;

const TRUSTED_TIME_KEY: &[u8] = b"trusted time";

/// The time that is written with the next applied entry, because only the task that applies entries may write.
pub(crate) type PendingTime = Arc<Mutex<Option<SavedTime>>>;

impl Store {
    /// Moves the pending time into `batch`. If the batch is not written, the older copy stays until the next save.
    pub fn add_pending_time(&self, database: &Database, batch: &mut Batch) -> Result<(), StoreError> {
        let Some(SavedTime { time, tracked_since }) = self.pending_time.lock().take() else { return Ok(()) };
        database.put(batch, INTERNAL_FAMILY, TRUSTED_TIME_KEY, &encode(&(time, tracked_since))?)
    }

    pub fn trusted_time_copy(&self) -> Result<Option<SavedTime>, StoreError> {
        let Some(bytes) = self.view().get(INTERNAL_FAMILY, TRUSTED_TIME_KEY)? else { return Ok(None) };
        let (time, tracked_since) = decode("the trusted time", &bytes)?;
        Ok(Some(SavedTime { time, tracked_since }))
    }
}

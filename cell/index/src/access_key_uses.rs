//! Records when access keys were last used.
//!
//! Each node collects the keys that have signed its requests, and writes them to the index every few seconds. A use is
//! written only if it is much later than the last stored one, so a busy key costs one command per hour.

use super::{
    command::Command,
    identity::AccessKeyLastUse,
    index::{IndexHandle, RequestMetadata},
};
use bulkhead_cell_limits::{BUFFERED_KEY_USES_MAX, COMMIT_TIMEOUT, KEY_USE_RESOLUTION};
use bulkhead_model::{AccessKeyId, clock::is_far_ahead};
use bulkhead_raft_store::StoreError;
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};

/// Buffers the uses of access keys that have not been written to the index yet. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct AccessKeyUseBuffer(Arc<Mutex<HashMap<AccessKeyId, AccessKeyLastUse>>>);

impl AccessKeyUseBuffer {
    /// Records in memory that a key has signed a valid request. If the buffer is full, a key that is not in it yet is
    /// ignored until a later request.
    pub fn record_use(&self, key: &AccessKeyId, last_use: AccessKeyLastUse) {
        let mut uses = self.0.lock();
        if uses.len() < BUFFERED_KEY_USES_MAX || uses.contains_key(key) {
            uses.insert(key.clone(), last_use);
        }
    }

    /// Empties the buffer, and returns the command that stores its uses. Omits the keys whose last use in `index` is
    /// recent enough.
    fn drain_into_command(&self, index: &IndexHandle) -> Result<Option<Command>, StoreError> {
        let view = index.local_view();
        let mut uses = Vec::new();
        for (key, last_use) in std::mem::take(&mut *self.0.lock()) {
            // A stored use from a clock that was ahead counts as none.
            let stored_use =
                view.access_key_last_use(&key)?.filter(|stored| !is_far_ahead(stored.used_at, last_use.used_at));
            if stored_use.is_none_or(|stored_use| last_use.used_at >= stored_use.used_at.plus(KEY_USE_RESOLUTION)) {
                uses.push((key, last_use));
            }
        }

        Ok((!uses.is_empty()).then_some(Command::RecordAccessKeyUses { uses }))
    }

    /// Writes the buffered uses to the index. If that fails, they are discarded, because the key's next request records
    /// a use again.
    pub async fn flush(&self, index: &IndexHandle, env: &Env) {
        let command = match self.drain_into_command(index) {
            Ok(Some(command)) => command,
            Ok(None) => return,
            Err(error) => return tracing::error!(%error, "the last uses of access keys cannot be read"),
        };

        match index.execute(RequestMetadata::default(), command, env.clock.now() + COMMIT_TIMEOUT).await {
            Ok(Ok(_)) => {}
            Ok(Err(rejection)) => tracing::warn!(refusal = %rejection, "the last uses of access keys were refused"),
            Err(error) => tracing::info!(%error, "the last uses of access keys were not recorded"),
        }
    }
}

//! Records when access keys were last used.
//!
//! Each node keeps which keys have signed its requests, and records them every few seconds. A use is recorded only if it is much later than the last
//! recorded one, so a busy key costs a command an hour.

use super::{
    command::Command,
    identity::KeyUse,
    index::{IndexHandle, Origin},
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, KEY_USE_EVERY, KEY_USES_MAX};
use bulkhead_model::AccessKeyId;
use bulkhead_replica::StoreError;
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};

/// Uses that are not recorded yet. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct KeyUses(Arc<Mutex<HashMap<AccessKeyId, KeyUse>>>);

impl KeyUses {
    /// Notes that a key has signed a valid request. Without room for another key, it is noted with a later request.
    pub fn note(&self, key: &AccessKeyId, last: KeyUse) {
        let mut uses = self.0.lock();
        if uses.len() < KEY_USES_MAX || uses.contains_key(key) {
            uses.insert(key.clone(), last);
        }
    }

    /// The command that records these uses, unless those in `index` are recent enough. Forgets them.
    fn take(&self, index: &IndexHandle) -> Result<Option<Command>, StoreError> {
        let view = index.local();
        let mut uses = Vec::new();
        for (key, last) in std::mem::take(&mut *self.0.lock()) {
            let recorded = view.key_use(&key)?;
            if recorded.is_none_or(|recorded| last.time >= recorded.time.plus(KEY_USE_EVERY)) {
                uses.push((key, last));
            }
        }
        Ok((!uses.is_empty()).then_some(Command::NoteKeyUses { uses }))
    }

    /// Records the uses so far. Those that cannot be recorded are lost: the next request with the key is as good.
    pub async fn record(&self, index: &IndexHandle, env: &Env) {
        let command = match self.take(index) {
            Ok(Some(command)) => command,
            Ok(None) => return,
            Err(error) => return tracing::error!(%error, "the last uses of access keys cannot be read"),
        };
        match index.execute(Origin::default(), command, env.clock.now() + COMMIT_TIMEOUT).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => tracing::warn!(%refusal, "the last uses of access keys were refused"),
            Err(error) => tracing::info!(%error, "the last uses of access keys were not recorded"),
        }
    }
}

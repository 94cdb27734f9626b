//! Long polling: delays the response to a machine's report until its desired state changes. One of the waiting requests
//! polls the directory for changes on behalf of all the others.

use super::ProvisionError;
use crate::{
    directory::{
        Directory,
        change_tracking::{CachedTable, ChangeTracker},
        format, keys, read,
        record::{Cell, rollout::BuildRollout},
    },
    limits::hosts::DESIRED_STATE_CHECK_INTERVAL,
};
use bulkhead_api::CellState;
use bulkhead_hosting::limits::HEARTBEAT_INTERVAL;
use bulkhead_model::CellId;
use bulkhead_raft_store::StoreError;
use parking_lot::Mutex;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// Returns a hash that identifies a desired state, like an ETag. Machines only echo this tag, so they need not know
/// every field of the desired state.
pub fn desired_state_etag(desired_state: &impl Serialize) -> String {
    hex::encode(Sha256::digest(serde_json::to_vec(desired_state).expect("plain data with string keys")))
}

/// Delays the responses to machines' reports until a desired state may have changed. `S` holds the additional inputs,
/// supplied by the caller, on which the desired states of many machines depend.
pub struct LongPoll<S> {
    directory: Directory,
    rollout: Mutex<CachedTable<(), Arc<BuildRollout>>>,
    watcher: tokio::sync::Mutex<Watcher<S>>,
    changed: Notify,
}

struct Watcher<S> {
    certifying_cells: CachedTable<CellId, ()>,
    last_inputs: Option<DesiredStateInputs<S>>,
}

type DesiredStateInputs<S> = (S, Option<Arc<BuildRollout>>, Arc<BTreeMap<CellId, ()>>);

impl<S: PartialEq> LongPoll<S> {
    pub fn new(directory: Directory) -> Self {
        let rollout = CachedTable::new(
            ChangeTracker::new(keys::META, str::from_utf8(keys::ROLLOUT_KEY).expect("ASCII")),
            |_| Ok(()),
            |value| Ok(Some(Arc::new(BuildRollout { progress: String::new(), version: 0, ..format::decode(value)? }))),
        );

        let certifying_cells = CachedTable::new(
            ChangeTracker::new(keys::CELLS, ""),
            |key| read::parse_text_id("cell", key),
            |value| Ok((format::decode::<Cell>(value)?.state == CellState::Certifying).then_some(())),
        );

        let watcher = tokio::sync::Mutex::new(Watcher { certifying_cells, last_inputs: None });
        Self { directory, rollout: Mutex::new(rollout), watcher, changed: Notify::new() }
    }

    /// Returns the last rollout with its `progress` and `version` fields cleared, because they do not affect any
    /// desired state.
    pub fn rollout(&self) -> Result<Option<Arc<BuildRollout>>, StoreError> {
        Ok(self.rollout.lock().get(&self.directory)?.get(&()).cloned())
    }

    /// Waits until `is_unchanged` is false, for at most [`HEARTBEAT_INTERVAL`].
    pub async fn wait(
        &self,
        shared_inputs: impl Fn() -> Result<S, ProvisionError>,
        is_unchanged: impl Fn() -> Result<bool, ProvisionError>,
    ) -> Result<(), ProvisionError> {
        let wait_for_change = async {
            loop {
                let changed = self.changed.notified();
                if !is_unchanged()? {
                    return Ok(());
                }

                tokio::select! {
                    biased;
                    () = changed => {}
                    watch_result = self.watch(&shared_inputs) => watch_result?,
                }
            }
        };

        timeout(HEARTBEAT_INTERVAL, wait_for_change).await.unwrap_or(Ok(()))
    }

    /// Polls the inputs that all desired states share until they change, and then wakes all waiting requests.
    async fn watch(&self, shared_inputs: &impl Fn() -> Result<S, ProvisionError>) -> Result<(), ProvisionError> {
        let mut watcher = self.watcher.lock().await;
        loop {
            let inputs = (shared_inputs()?, self.rollout()?, watcher.certifying_cells.get(&self.directory)?);
            let previous_inputs = watcher.last_inputs.replace(inputs);
            if previous_inputs != watcher.last_inputs {
                self.changed.notify_waiters();
                return Ok(());
            }
            sleep(DESIRED_STATE_CHECK_INTERVAL).await;
        }
    }
}

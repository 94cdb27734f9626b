//! Delays the answer to a machine's report until its orders change. One waiting request watches the directory for all of them.

use super::ProvisionError;
use crate::{
    directory::{
        Directory,
        changes::{Cached, Tracker},
        format, keys, read,
        record::{Cell, rollout::BuildRollout},
    },
    limits::hosts::ORDERS_CHECK_INTERVAL,
};
use bulkhead_api::CellState;
use bulkhead_hosting::limits::HEARTBEAT;
use bulkhead_model::CellId;
use bulkhead_replica::StoreError;
use parking_lot::Mutex;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// Identifies orders. Machines only repeat the tag, so they need not know every field of the orders.
pub fn tag(orders: &impl Serialize) -> String {
    hex::encode(Sha256::digest(serde_json::to_vec(orders).expect("plain data with string keys")))
}

/// `S` is the state that the orders of many machines depend on, other than the directory's records.
pub struct LongPoll<S> {
    directory: Directory,
    rollout: Mutex<Cached<(), Arc<BuildRollout>>>,
    watcher: tokio::sync::Mutex<Watcher<S>>,
    changed: Notify,
}

struct Watcher<S> {
    certifying: Cached<CellId, ()>,
    last: Option<Inputs<S>>,
}

type Inputs<S> = (S, Option<Arc<BuildRollout>>, Arc<BTreeMap<CellId, ()>>);

impl<S: PartialEq> LongPoll<S> {
    pub fn new(directory: Directory) -> Self {
        let rollout = Cached::new(
            Tracker::new(keys::META, str::from_utf8(keys::ROLLOUT_KEY).expect("ASCII")),
            |_| Ok(()),
            |value| Ok(Some(Arc::new(BuildRollout { progress: String::new(), version: 0, ..format::decode(value)? }))),
        );
        let certifying = Cached::new(
            Tracker::new(keys::CELLS, ""),
            |key| read::text_id("cell", key),
            |value| Ok((format::decode::<Cell>(value)?.state == CellState::Certifying).then_some(())),
        );
        let watcher = tokio::sync::Mutex::new(Watcher { certifying, last: None });
        Self { directory, rollout: Mutex::new(rollout), watcher, changed: Notify::new() }
    }

    /// The last rollout, without its progress and version, which do not affect orders.
    pub fn rollout(&self) -> Result<Option<Arc<BuildRollout>>, StoreError> {
        Ok(self.rollout.lock().get(&self.directory)?.get(&()).cloned())
    }

    /// Waits until `is_unchanged` is false, for at most [`HEARTBEAT`].
    pub async fn wait(
        &self,
        shared: impl Fn() -> Result<S, ProvisionError>,
        is_unchanged: impl Fn() -> Result<bool, ProvisionError>,
    ) -> Result<(), ProvisionError> {
        let changed = async {
            loop {
                let changed = self.changed.notified();
                if !is_unchanged()? {
                    return Ok(());
                }
                tokio::select! {
                    biased;
                    () = changed => {}
                    watched = self.watch(&shared) => watched?,
                }
            }
        };
        timeout(HEARTBEAT, changed).await.unwrap_or(Ok(()))
    }

    /// Wakes all waiting requests at the next change.
    async fn watch(&self, shared: &impl Fn() -> Result<S, ProvisionError>) -> Result<(), ProvisionError> {
        let mut watcher = self.watcher.lock().await;
        loop {
            let inputs = (shared()?, self.rollout()?, watcher.certifying.get(&self.directory)?);
            let before = watcher.last.replace(inputs);
            if before != watcher.last {
                self.changed.notify_waiters();
                return Ok(());
            }
            sleep(ORDERS_CHECK_INTERVAL).await;
        }
    }
}

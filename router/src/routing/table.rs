//! The routing table in memory. It is read without a lock and replaced atomically. Requests can wait for a newer
//! version.

use arc_swap::ArcSwap;
use bulkhead_model::{
    AccountId, RoutingTable,
    routing::{AccountRoute, VersionedChange},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// The account and cell to which a request is routed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// The account whose cell serves the request: the bucket's owner, or the account that signed the request.
    pub account: AccountId,
    /// The account of the access key, if the table knows the key.
    pub signer: Option<AccountId>,
    pub route: AccountRoute,
}

/// The error for a table that is older than the router's current table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "version {offered} is older than {current}, so this router keeps its current table. Updates resume when a \
     recovered control plane has caught up with the cells"
)]
pub struct OlderTableError {
    pub current: u64,
    pub offered: u64,
}

/// A callback that is called with every new table before requests see it.
pub type OnPublish = Box<dyn Fn(&RoutingTable) + Send + Sync>;

/// The routing table that all requests of a router share.
pub struct SharedRoutingTable {
    current: ArcSwap<RoutingTable>,
    /// Counts the tables published so far. Waiters subscribe to it to be notified of each new table.
    publish_count: watch::Sender<u64>,
    /// Whether the last call to the control plane succeeded.
    is_up_to_date: AtomicBool,
    /// Whether the control plane reported that its own table may be missing some accounts.
    is_partial: AtomicBool,
    /// Notified to have the table's hash (digest) compared with the control plane's before the next regular comparison
    /// is due.
    digest_check_request: Notify,
    on_publish: OnPublish,
}

impl SharedRoutingTable {
    /// Starts from a saved table, or from an empty one.
    pub fn new(saved: RoutingTable, on_publish: OnPublish) -> Self {
        on_publish(&saved);
        Self {
            on_publish,
            current: ArcSwap::from_pointee(saved),
            publish_count: watch::Sender::new(0),
            is_up_to_date: AtomicBool::new(false),
            is_partial: AtomicBool::new(false),
            digest_check_request: Notify::new(),
        }
    }

    /// Returns the current table.
    pub fn snapshot(&self) -> Arc<RoutingTable> {
        self.current.load_full()
    }

    /// Replaces the whole table. A control-plane node that lags may send an older one.
    ///
    /// # Errors
    /// Fails if the new table is older than the current one, which then stays in use.
    pub fn replace(&self, table: RoutingTable) -> Result<(), OlderTableError> {
        let current = self.current.load();
        if table.version < current.version {
            return Err(OlderTableError { current: current.version, offered: table.version });
        }
        if table != **current {
            self.publish(table);
        }
        Ok(())
    }

    /// Applies changes from the control plane's feed of routing changes.
    pub fn apply_changes(&self, changes: Vec<VersionedChange>) {
        if changes.is_empty() {
            return;
        }
        let mut table = RoutingTable::clone(&self.current.load());
        table.apply_all(changes);
        self.publish(table);
    }

    /// Records whether the last call to the control plane succeeded. Until one has, a table that was loaded from disk
    /// may be outdated.
    pub fn set_up_to_date(&self, is_up_to_date: bool) {
        self.is_up_to_date.store(is_up_to_date, Ordering::Release);
    }

    pub fn set_partial(&self, is_partial: bool) {
        self.is_partial.store(is_partial, Ordering::Release);
    }

    pub fn is_partial(&self) -> bool {
        self.is_partial.load(Ordering::Acquire)
    }

    pub fn is_up_to_date(&self) -> bool {
        self.is_up_to_date.load(Ordering::Acquire)
    }

    /// Whether absence from the table proves that an access key or bucket does not exist.
    pub fn is_authoritative(&self) -> bool {
        self.is_up_to_date() && !self.is_partial()
    }

    fn publish(&self, table: RoutingTable) {
        metrics::gauge!("bulkhead_router_table_version").set(table.version as f64);
        metrics::gauge!("bulkhead_router_table_entries").set(table.len() as f64);
        (self.on_publish)(&table);
        self.current.store(Arc::new(table));
        self.publish_count.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that is notified of each new table.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.publish_count.subscribe()
    }

    /// Calls `lookup` on the table and on every newer one until it returns a value, for at most `timeout`.
    pub async fn wait_for<T>(
        &self,
        timeout: Duration,
        mut lookup: impl FnMut(&RoutingTable) -> Option<T>,
    ) -> Option<T> {
        let mut publish_count = self.watch();
        let wait = async {
            loop {
                if let Some(value) = lookup(&self.snapshot()) {
                    return Some(value);
                }
                publish_count.changed().await.ok()?;
            }
        };

        tokio::time::timeout(timeout, wait).await.ok().flatten()
    }

    /// Requests a comparison with the control plane's table, which is fetched if it differs.
    pub fn request_digest_check(&self) {
        self.digest_check_request.notify_one();
    }

    pub(super) async fn digest_check_requested(&self) {
        self.digest_check_request.notified().await;
    }
}

impl std::fmt::Debug for SharedRoutingTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedRoutingTable").field("version", &self.snapshot().version).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::routing::RoutingChange;

    fn bucket_change(version: u64, name: &str) -> VersionedChange {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        VersionedChange { version, change: RoutingChange::Bucket { bucket: name.into(), account } }
    }

    fn new_table(saved: RoutingTable) -> SharedRoutingTable {
        SharedRoutingTable::new(saved, Box::new(|_| {}))
    }

    #[test]
    fn older_table_never_replaces_newer() {
        let table = new_table(RoutingTable::default());
        table.apply_changes(vec![bucket_change(4, "new")]);
        let older = table.replace(RoutingTable { version: 3, ..RoutingTable::default() });
        assert_eq!(older, Err(OlderTableError { current: 4, offered: 3 }));
        assert!(table.snapshot().buckets.contains_key("new"));
    }

    #[test]
    fn same_version_table_repairs_differences() {
        let table = new_table(RoutingTable { version: 4, ..RoutingTable::default() });
        let mut correct_table = RoutingTable::default();
        correct_table.apply(bucket_change(4, "lost"));
        assert_eq!(table.replace(correct_table.clone()), Ok(()));
        assert_eq!(*table.snapshot(), correct_table);
    }

    #[tokio::test]
    async fn waiter_sees_awaited_change() {
        let table = new_table(RoutingTable::default());
        let waiter = table.wait_for(Duration::from_secs(10), |table| table.buckets.get("b"));
        let change = async {
            table.apply_changes(vec![bucket_change(1, "a")]);
            table.apply_changes(vec![bucket_change(2, "b")]);
        };
        let (account, ()) = tokio::join!(waiter, change);
        assert!(account.is_some());
    }

    #[tokio::test]
    async fn waiter_times_out() {
        let table = new_table(RoutingTable::default());
        let account = table.wait_for(Duration::from_millis(10), |table| table.buckets.get("b")).await;
        assert_eq!(account, None);
    }
}

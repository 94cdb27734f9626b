//! The routing table for routers: kept in memory, updated from the directory's changes, served as a snapshot and as a feed.
//!
//! Invariant: the table at version *v* is the same whether built from the records or from the changes that lead to *v*. A version never stands
//! for two tables, even if the directory goes back in time: see [`Publisher::begin_generation`].

use crate::{
    directory::{
        Directory, DirectoryError, command::DisasterCommand, format, read, record::fleet::Recovery, rules::cell,
    },
    limits::{CHANGES_KEPT, CHANGES_PER_ANSWER, FEED_CONFIRM, PUBLISH_INTERVAL},
};
use bulkhead_model::{
    RoutingTable,
    api::control_plane::{Changes, FEED_WAIT_SECONDS},
    routing::TableDigest,
};
use bulkhead_replica::{Reader, StoreError, View};
use bulkhead_service::jobs::Job;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::sync::{Notify, OnceCell, watch};

/// The routing table as one control-plane node publishes it.
pub struct Publisher {
    table: Mutex<Arc<RoutingTable>>,
    version: watch::Sender<u64>,
    /// Held while the table is refreshed.
    refreshing: Arc<tokio::sync::Mutex<()>>,
    /// The last digest that was computed, with the version of its table.
    digest: tokio::sync::Mutex<Option<(u64, String)>>,
    settings_version: watch::Sender<u64>,
    /// Set once this process has started a generation.
    generation: OnceCell<()>,
}

/// Keeps the published table current. Runs on every node.
pub struct Publish(pub Arc<Publisher>, pub Directory);

impl Job for Publish {
    const NAME: &'static str = "routing table";
    const RETRY_MAX: Duration = PUBLISH_INTERVAL;
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self(publisher, directory) = self;
        let view = directory.local_view();
        announce(&publisher.settings_version, read::generation(&view)?.published(read::settings_version(&view)?));
        // Nothing is published during a recovery, and building the table once costs far less than following each import.
        if read::fleet(&view)?.is_none_or(|fleet| fleet.recovery == Recovery::Done) {
            publisher.update(directory, &view).await?;
        }
        Ok(PUBLISH_INTERVAL)
    }

    fn woken_by(&self) -> Option<Arc<Notify>> {
        Some(self.1.on_change())
    }
}

impl Publisher {
    /// Starts with an empty table; [`Publish`] fills it.
    pub fn new() -> Self {
        Self {
            table: Mutex::default(),
            version: watch::Sender::new(0),
            refreshing: Arc::default(),
            digest: Default::default(),
            settings_version: watch::Sender::new(0),
            generation: OnceCell::new(),
        }
    }

    /// Starts a new generation of version numbers, once in the life of this process. Call it before a version is published.
    ///
    /// The directory can go back in time only while the process is stopped, and that cannot always be detected: a disk may have been restored from
    /// a snapshot. So every start counts as a possible restore. The cost is that each node builds the table again, and each router compares its digest.
    ///
    /// # Errors
    /// When the directory cannot be changed.
    pub async fn begin_generation(&self, directory: &Directory) -> Result<(), DirectoryError> {
        if self.generation.initialized() || directory.replica().version() < format::V12 {
            return Ok(());
        }
        // An import that is still to come would overwrite the generation.
        let fleet = read::fleet(&directory.view().await?)?;
        if fleet.is_none_or(|fleet| matches!(fleet.recovery, Recovery::Importing { .. })) {
            return Ok(());
        }
        let begin = || async { directory.propose(DisasterCommand::BeginGeneration).await.map(drop) };
        self.generation.get_or_try_init(begin).await.copied()
    }

    /// The current table.
    pub fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.table.lock())
    }

    /// Waits until the settings are published under a version above `known`.
    pub async fn settings_changed(&self, known: u64) {
        self.settings_version
            .subscribe()
            .wait_for(|version| *version > known)
            .await
            .map(drop)
            .expect("the publisher has the sender");
    }

    /// Brings the table up to a linearizable view: a stale node must not send a router an older table.
    ///
    /// # Errors
    /// When the directory cannot be read, or no leader confirms that this node is up to date.
    pub async fn confirm(self: &Arc<Self>, directory: &Directory) -> Result<(), DirectoryError> {
        let view = directory.view().await?;
        Ok(self.update(directory, &view).await?)
    }

    /// Brings the table at least up to `wanted`.
    async fn update(self: &Arc<Self>, directory: &Directory, wanted: &View) -> Result<(), StoreError> {
        if read::meta(wanted)?.routing_version <= *self.version.borrow() {
            return Ok(());
        }
        let turn = Arc::clone(&self.refreshing).lock_owned().await;
        let publisher = Arc::clone(self);
        let view = directory.local_view();
        let version = self.table().version;
        if super::read::changes(&view, version, 1)?.is_some() {
            return self.refresh(&view);
        }
        // The other thread keeps the turn, because it continues if this call is cancelled.
        directory.long_read(move || publisher.refresh(&view).map(|()| drop(turn))).await
    }

    /// Applies the directory's changes since the last call. Must not run twice at a time.
    fn refresh(&self, view: &dyn Reader) -> Result<(), StoreError> {
        loop {
            let version = self.table().version;
            match super::read::changes(view, version, CHANGES_PER_ANSWER)? {
                None => {
                    let table = Arc::new(snapshot(view)?);
                    *self.table.lock() = table;
                }
                Some(changes) if changes.is_empty() => {
                    announce(&self.version, version);
                    return Ok(());
                }
                Some(changes) => Arc::make_mut(&mut self.table.lock()).apply_all(changes),
            }
        }
    }

    /// The digest of the current table, for a router that has version `after`.
    ///
    /// # Errors
    /// As [`Publisher::confirm`].
    pub async fn digest(self: &Arc<Self>, directory: &Directory, after: u64) -> Result<TableDigest, DirectoryError> {
        self.confirm(directory).await?;
        let (version, digest) = {
            let wanted = self.table().version;
            let mut last = self.digest.lock().await;
            match last.clone().filter(|(version, _)| *version >= wanted) {
                Some(known) => known,
                None => {
                    let table = self.table();
                    let computed = directory.long_read(move || Ok((table.version, table.digest()))).await?;
                    last.insert(computed).clone()
                }
            }
        };
        let mut changes = super::read::kept_changes(&directory.local_view(), after, CHANGES_KEPT as usize)?;
        changes.retain(|change| change.version <= version);
        Ok(TableDigest { version, digest, changes })
    }

    /// The changes after a version. Waits up to [`FEED_WAIT_SECONDS`] if there are none yet. A version that is newer than the table, or too old for the kept
    /// changes, gets a reset.
    ///
    /// # Errors
    /// When the directory cannot be read, or no leader confirms that this node is up to date.
    pub async fn changes_after(self: &Arc<Self>, directory: &Directory, after: u64) -> Result<Changes, DirectoryError> {
        let reset = Changes { reset: true, ..Changes::default() };
        let mut version = self.version.subscribe();
        for _ in 0..Duration::from_secs(FEED_WAIT_SECONDS).as_millis() / FEED_CONFIRM.as_millis() {
            // The waiting router trusts its table to be current, so a node that is cut off must return an error.
            self.confirm(directory).await?;
            if *version.borrow() < after {
                return Ok(reset);
            }
            let news = tokio::time::timeout(FEED_CONFIRM, version.wait_for(|&version| version > after)).await;
            let Ok(Ok(published)) = news.map(|news| news.map(|version| *version)) else { continue };
            // The directory may be ahead of the published table; the feed must not be.
            return Ok(match super::read::changes(&directory.local_view(), after, CHANGES_PER_ANSWER)? {
                Some(mut changes) => {
                    changes.retain(|change| change.version <= published);
                    Changes { changes, ..Changes::default() }
                }
                None => reset,
            });
        }
        Ok(Changes::default())
    }
}

impl Default for Publisher {
    fn default() -> Self {
        Self::new()
    }
}

fn announce(to: &watch::Sender<u64>, version: u64) {
    to.send_if_modified(|seen| std::mem::replace(seen, version) != version);
}

/// Builds the table from the records.
fn snapshot(view: &dyn Reader) -> Result<RoutingTable, StoreError> {
    let mut table = RoutingTable {
        version: read::meta(view)?.routing_version,
        accounts: super::read::homes(view)?.into_iter().collect(),
        buckets: super::read::owners(view)?.into_iter().collect(),
        ..RoutingTable::default()
    };
    // Collected at once: single insertions would each rewrite a part of the table.
    let keys = super::read::active_keys(view)?.into_iter();
    table.keys = keys.filter(|(_, account)| table.accounts.contains_key(account)).collect();
    let restrictions = read::restrictions(view, None)?;
    for (id, cell) in read::cells(view)? {
        if cell::is_routed(&cell.state) {
            let routes = cell::routes(&id, cell.nodes, &restrictions);
            table.cells.insert(id, routes);
        }
    }
    Ok(table)
}

#[cfg(test)]
mod generation_tests;
#[cfg(test)]
mod tests;

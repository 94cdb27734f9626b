//! The routing table for routers. It is kept in memory, updated from the changes that the directory records, and served
//! both as a whole and as a list of changes.
//!
//! Invariant: the table at version *v* is the same whether it is built from the directory's records or from the changes
//! that lead to *v*. A version never identifies two different tables, even if the directory is restored to an earlier
//! state. See [`RoutingPublisher::ensure_generation_started`].

use crate::{
    directory::{
        Directory, DirectoryError, command::DisasterRecoveryCommand, read, record::fleet::RecoveryState, rules::cell,
    },
    limits::{
        ROUTING_CHANGES_KEPT, ROUTING_CHANGES_PER_RESPONSE, ROUTING_FRESHNESS_CHECK_INTERVAL, ROUTING_PUBLISH_INTERVAL,
    },
};
use bulkhead_model::{
    RoutingTable,
    api::control_plane::{ROUTING_LONG_POLL_SECONDS, RoutingChanges},
    routing::TableDigest,
};
use bulkhead_raft_store::{StateReader, StoreError, View};
use bulkhead_service::jobs::Job;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::sync::{Notify, OnceCell, watch};

/// The routing table as one control-plane node publishes it.
pub struct RoutingPublisher {
    table: Mutex<Arc<RoutingTable>>,
    version: watch::Sender<u64>,
    /// Held while the table is refreshed.
    refresh_lock: Arc<tokio::sync::Mutex<()>>,
    /// The hash of the table that was computed last, with the version of that table.
    digest: tokio::sync::Mutex<Option<(u64, String)>>,
    settings_version: watch::Sender<u64>,
    /// Set once this process has started a new generation of version numbers. See
    /// [`RoutingPublisher::ensure_generation_started`].
    generation_started: OnceCell<()>,
}

/// Keeps the published table current. Runs on every node.
pub struct RoutingTableJob(pub Arc<RoutingPublisher>, pub Directory);

impl Job for RoutingTableJob {
    const NAME: &'static str = "routing table";
    const RETRY_DELAY_MAX: Duration = ROUTING_PUBLISH_INTERVAL;
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self(publisher, directory) = self;
        let view = directory.local_view();
        publish_version(
            &publisher.settings_version,
            read::version_generation(&view)?.published_version(read::settings_version(&view)?),
        );

        // Skip updates during a recovery. Nothing is published then, and building the table once afterwards costs far
        // less than applying each import.
        if read::fleet(&view)?.is_none_or(|fleet| fleet.recovery == RecoveryState::NotRecovering) {
            publisher.update_to_at_least(directory, &view).await?;
        }
        Ok(ROUTING_PUBLISH_INTERVAL)
    }

    fn wake_signal(&self) -> Option<Arc<Notify>> {
        Some(self.1.change_signal())
    }
}

impl RoutingPublisher {
    /// Starts with an empty table, which [`RoutingTableJob`] fills.
    pub fn new() -> Self {
        Self {
            table: Mutex::default(),
            version: watch::Sender::new(0),
            refresh_lock: Arc::default(),
            digest: Default::default(),
            settings_version: watch::Sender::new(0),
            generation_started: OnceCell::new(),
        }
    }

    /// Starts a new *generation*, a range of version numbers above all earlier ones, once per process. Call it before a
    /// version is published.
    ///
    /// This keeps versions from being reused after the directory is restored to an earlier state. A restore can happen
    /// only while the process is stopped, but cannot always be detected, for example if a disk was restored from a
    /// snapshot. Every start therefore counts as a possible restore. The cost is that each control plane node builds
    /// the table again, and each router checks its own table against the hash from [`RoutingPublisher::digest`].
    ///
    /// # Errors
    /// Fails if the directory cannot be changed.
    pub async fn ensure_generation_started(&self, directory: &Directory) -> Result<(), DirectoryError> {
        if self.generation_started.initialized() {
            return Ok(());
        }

        // Do not start a generation before a snapshot import has finished, because the import would overwrite it.
        let fleet = read::fleet(&directory.linearizable_view().await?)?;
        if fleet.is_none_or(|fleet| matches!(fleet.recovery, RecoveryState::Importing { .. })) {
            return Ok(());
        }

        let begin = || async { directory.propose(DisasterRecoveryCommand::BeginVersionGeneration).await.map(drop) };
        self.generation_started.get_or_try_init(begin).await.copied()
    }

    /// The current table.
    pub fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.table.lock())
    }

    /// Waits until the version of the fleet's settings is above `known_version`.
    pub async fn wait_for_settings_change(&self, known_version: u64) {
        self.settings_version
            .subscribe()
            .wait_for(|version| *version > known_version)
            .await
            .map(drop)
            .expect("the publisher has the sender");
    }

    /// Updates the table to include every change that the leader has committed, because a node that lags behind must
    /// not send a router an older table.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or if no leader confirms that this node is up to date.
    pub async fn sync_with_leader(self: &Arc<Self>, directory: &Directory) -> Result<(), DirectoryError> {
        let view = directory.linearizable_view().await?;
        Ok(self.update_to_at_least(directory, &view).await?)
    }

    /// Updates the table to at least the version of `min_view`.
    async fn update_to_at_least(self: &Arc<Self>, directory: &Directory, min_view: &View) -> Result<(), StoreError> {
        if read::meta(min_view)?.routing_version <= *self.version.borrow() {
            return Ok(());
        }

        let guard = Arc::clone(&self.refresh_lock).lock_owned().await;
        let publisher = Arc::clone(self);
        let view = directory.local_view();
        let version = self.table().version;
        if super::read::routing_changes_after(&view, version, 1)?.is_some() {
            return self.refresh(&view);
        }

        // Move the lock guard to the blocking thread, because that thread keeps running if this call is cancelled.
        directory.read_blocking(move || publisher.refresh(&view).map(|()| drop(guard))).await
    }

    /// Applies the directory's changes since the last call. Must not run concurrently with itself.
    fn refresh(&self, view: &dyn StateReader) -> Result<(), StoreError> {
        loop {
            let version = self.table().version;
            match super::read::routing_changes_after(view, version, ROUTING_CHANGES_PER_RESPONSE)? {
                None => {
                    let table = Arc::new(build_table(view)?);
                    *self.table.lock() = table;
                }
                Some(changes) if changes.is_empty() => {
                    publish_version(&self.version, version);
                    return Ok(());
                }
                Some(changes) => Arc::make_mut(&mut self.table.lock()).apply_all(changes),
            }
        }
    }

    /// Returns the hash of the current table, together with the retained changes after version `after`. A router
    /// applies those changes to its own table and compares the hashes, so that it need not fetch the whole table.
    ///
    /// # Errors
    /// Fails like [`RoutingPublisher::sync_with_leader`].
    pub async fn digest(self: &Arc<Self>, directory: &Directory, after: u64) -> Result<TableDigest, DirectoryError> {
        self.sync_with_leader(directory).await?;
        let (version, digest) = {
            let min_version = self.table().version;
            let mut cached_digest = self.digest.lock().await;
            match cached_digest.clone().filter(|(version, _)| *version >= min_version) {
                Some(cached) => cached,
                None => {
                    let table = self.table();
                    let computed = directory.read_blocking(move || Ok((table.version, table.digest()))).await?;
                    cached_digest.insert(computed).clone()
                }
            }
        };

        let mut changes = super::read::retained_changes(&directory.local_view(), after, ROUTING_CHANGES_KEPT as usize)?;
        changes.retain(|change| change.version <= version);
        Ok(TableDigest { version, digest, changes })
    }

    /// Returns the changes after a version. Waits up to [`ROUTING_LONG_POLL_SECONDS`] if there are none yet. If the
    /// version is newer than the table, or older than the retained changes, the response tells the router to fetch the
    /// whole table.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or if no leader confirms that this node is up to date.
    pub async fn changes_after(
        self: &Arc<Self>,
        directory: &Directory,
        after: u64,
    ) -> Result<RoutingChanges, DirectoryError> {
        let full_table_response = RoutingChanges { needs_full_table: true, ..RoutingChanges::default() };
        let mut version = self.version.subscribe();
        for _ in
            0..Duration::from_secs(ROUTING_LONG_POLL_SECONDS).as_millis() / ROUTING_FRESHNESS_CHECK_INTERVAL.as_millis()
        {
            // Check with the leader periodically. A waiting router assumes that its table is current, so a node that is
            // cut off from the leader must return an error.
            self.sync_with_leader(directory).await?;
            if *version.borrow() < after {
                return Ok(full_table_response);
            }

            let result =
                tokio::time::timeout(ROUTING_FRESHNESS_CHECK_INTERVAL, version.wait_for(|&version| version > after))
                    .await;
            let Ok(Ok(published_version)) = result.map(|result| result.map(|version| *version)) else { continue };

            // Return only changes up to the published version, because the directory may be ahead of the published
            // table.
            return Ok(
                match super::read::routing_changes_after(&directory.local_view(), after, ROUTING_CHANGES_PER_RESPONSE)?
                {
                    Some(mut changes) => {
                        changes.retain(|change| change.version <= published_version);
                        RoutingChanges { changes, ..RoutingChanges::default() }
                    }
                    None => full_table_response,
                },
            );
        }

        Ok(RoutingChanges::default())
    }
}

impl Default for RoutingPublisher {
    fn default() -> Self {
        Self::new()
    }
}

fn publish_version(sender: &watch::Sender<u64>, version: u64) {
    sender.send_if_modified(|current| std::mem::replace(current, version) != version);
}

/// Builds the table from the records.
fn build_table(view: &dyn StateReader) -> Result<RoutingTable, StoreError> {
    let mut table = RoutingTable {
        version: read::meta(view)?.routing_version,
        accounts: super::read::account_routes(view)?.into_iter().collect(),
        buckets: super::read::bucket_owners(view)?.into_iter().collect(),
        ..RoutingTable::default()
    };

    // Collect all access keys at once, because each single insertion would rewrite a part of the table.
    let keys = super::read::active_keys(view)?.into_iter();
    let keys = keys.filter(|(_, account)| table.accounts.contains_key(account));
    let claims = read::key_claims::all(view)?.into_iter().map(|(routing_id, claim)| (routing_id, claim.account));
    table.keys = keys.chain(claims).collect();

    let restrictions = read::restrictions(view, None)?;
    for (id, cell) in read::cells(view)? {
        if cell::is_routed(&cell.state) {
            let routes = cell::node_routes(&id, cell.nodes, &restrictions);
            table.cells.insert(id, routes);
        }
    }

    Ok(table)
}

#[cfg(test)]
mod generation_tests;
#[cfg(test)]
mod tests;

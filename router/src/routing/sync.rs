//! Keeps the routing table up to date. The router follows the control plane's feed of routing changes. It also
//! regularly compares a hash (digest) of its table with the control plane's, and fetches the whole table if they
//! differ.
//!
//! While the control plane is down, the table in memory stays in use.

use super::{FleetMembership, FleetMembershipError, OlderTableError, SharedRoutingTable, saved_table};
use crate::limits;
use bulkhead_model::{
    RoutingTable,
    api::control_plane::{ROUTING_LONG_POLL_SECONDS, RoutingChanges},
    backoff,
    routing::{MalformedTable, TableDigest, binary},
};
use bulkhead_service::{
    Env,
    client::{self, ClientError, FailoverClient},
    env::UnfinishedTaskError,
    limits::RESPONSE_BYTES_MAX,
};
use http::Method;
use http_body_util::BodyExt as _;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The timeout of a request to the feed, which is a long poll that returns when there is a change. The extra seconds
/// allow for network delays.
const FEED_TIMEOUT: Duration = Duration::from_secs(ROUTING_LONG_POLL_SECONDS + 5);

/// The reason why a synchronisation step failed. The task backs off after each failure.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error("the control plane did not answer: {0}")]
    Call(#[from] ClientError),
    #[error("rejected the control plane's routing table: {0}")]
    OlderTable(#[from] OlderTableError),
    #[error("the control plane's routing table cannot be read: {0}")]
    Malformed(#[from] MalformedTable),
    #[error("ignoring the control plane: {0}")]
    Fleet(#[from] FleetMembershipError),
    #[error("cannot compute the digest of the routing table: {0}")]
    Digest(#[from] UnfinishedTaskError),
}

/// The task that keeps the routing table synchronised and saved.
#[derive(Debug, Clone)]
pub struct TableSync {
    pub env: Env,
    pub table: Arc<SharedRoutingTable>,
    pub control_plane: FailoverClient,
    /// Where the table is saved.
    pub data_dir: PathBuf,
    pub fleet_membership: Arc<FleetMembership>,
}

impl TableSync {
    /// Starts to follow the feed and to save the table.
    pub fn start(self) {
        self.env.clone().tasks.spawn("routing feed", self.clone().follow_feed());
        self.env.clone().tasks.spawn("routing save", self.save_on_change());
    }

    async fn follow_feed(self) {
        let stop_token = self.env.tasks.stop_token();
        let mut digest_check_at = self.env.clock.now();
        let mut failures = 0;
        while !stop_token.is_cancelled() {
            let Some(sync_result) = stop_token.run_until_cancelled(self.sync_once(&mut digest_check_at)).await else {
                return;
            };
            if !matches!(sync_result, Ok(false)) {
                self.table.set_up_to_date(sync_result.is_ok());
            }

            match sync_result {
                Ok(_) => failures = 0,
                Err(error) => {
                    // Clear `is_partial`, which records that the control plane's table may lack accounts, so that the
                    // next call omits the `partial` parameter. That call may reach a control-plane node whose build
                    // does not support it.
                    self.table.set_partial(false);
                    failures += 1;
                    metrics::counter!("bulkhead_router_table_sync_failures_total").increment(1);
                    tracing::warn!(%error, failures, version = self.table.snapshot().version, "could not update the routing table");

                    let pause_max =
                        backoff::exponential(limits::SYNC_BACKOFF_INITIAL, failures - 1, limits::SYNC_BACKOFF_MAX);
                    let pause = self.env.rng.jitter(pause_max);
                    if stop_token.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Compares the table's digest with the control plane's if that is due, and otherwise waits for the next changes.
    /// Returns whether this call brought the table up to date.
    async fn sync_once(&self, digest_check_at: &mut Instant) -> Result<bool, SyncError> {
        self.fleet_membership.check_may_call_control_plane()?;
        let now = self.env.clock.now();
        if now >= *digest_check_at {
            let table = tokio::time::timeout(limits::TABLE_FETCH_TIMEOUT, self.latest_table()).await;
            let table = table.map_err(|_| ClientError::TimedOut(limits::TABLE_FETCH_TIMEOUT))??;
            // Schedule the next digest check even if the table is rejected as older, so that the next call polls for
            // changes. Only that poll reports this router's table version to a recovered control plane, which needs it
            // to know which version to continue from.
            *digest_check_at = now + limits::DIGEST_CHECK_INTERVAL;
            self.table.replace(table)?;
            return Ok(true);
        }

        let partial_parameter = if self.table.is_partial() { "&partial=true" } else { "" };
        let path = format!("/v1/routing/changes?after={}{partial_parameter}", self.table.snapshot().version);
        let changes_poll = self.control_plane.call_json(Method::GET, &path, None::<&()>, FEED_TIMEOUT);

        // Leave a minimum interval since the last digest check, so that all the requests that are waiting for an
        // account's move trigger only one check.
        let earliest_digest_check_at =
            *digest_check_at - (limits::DIGEST_CHECK_INTERVAL - limits::MOVE_DIGEST_CHECK_DELAY);
        let digest_check_requested = async {
            tokio::time::sleep_until(earliest_digest_check_at).await;
            self.table.digest_check_requested().await;
        };

        tokio::select! {
            changes = changes_poll => {
                let changes: RoutingChanges = changes?;
                if changes.needs_full_table {
                    *digest_check_at = now;
                    self.table.set_up_to_date(false);
                }
                self.table.apply_changes(changes.changes);
                self.table.set_partial(changes.is_partial);
                return Ok(!changes.needs_full_table);
            }
            () = digest_check_requested => *digest_check_at = now,
            () = tokio::time::sleep_until(*digest_check_at) => {}
        }

        Ok(false)
    }

    /// Returns the control plane's current table. It is downloaded only if the local table, after applying the changes
    /// that are sent with the control plane's digest, does not match that digest.
    async fn latest_table(&self) -> Result<RoutingTable, SyncError> {
        let local_table = self.table.snapshot();
        if !local_table.is_empty() {
            let digest = self.fetch_digest(local_table.version).await?;
            if let Some(table) = self.env.tasks.run_blocking_work(move || digest.apply_and_verify(&local_table)).await?
            {
                return Ok(table);
            }
        }
        self.fetch_table().await
    }

    /// Fetches the digest of the control plane's table.
    async fn fetch_digest(&self, local_version: u64) -> Result<TableDigest, SyncError> {
        let path = format!("/v1/routing/digest?after={local_version}");
        let response =
            self.control_plane.get_streaming(&path, "application/json", limits::CONTROL_PLANE_TIMEOUT).await?;
        let (head, body) = response.into_parts();
        self.fleet_membership.check_response(&head.headers)?;
        let text = client::collect_body(body, RESPONSE_BYTES_MAX).await?;
        serde_json::from_slice(&text).map_err(|error| ClientError::MalformedResponse(error.to_string()).into())
    }

    /// Fetches the whole table and decodes it as it arrives. Unchanged parts are shared with the current table.
    async fn fetch_table(&self) -> Result<RoutingTable, SyncError> {
        let response = self
            .control_plane
            .get_streaming("/v1/routing", binary::CONTENT_TYPE, limits::CONTROL_PLANE_TIMEOUT)
            .await?;
        let (head, mut body) = response.into_parts();
        self.fleet_membership.check_response(&head.headers)?;

        let mut decoder = binary::Decoder::new(&self.table.snapshot());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| ClientError::ConnectionLost(error.to_string()))?;
            if let Ok(data) = frame.into_data() {
                decoder.push(&data)?;
            }
        }

        Ok(decoder.finish()?)
    }

    async fn save_on_change(self) {
        let stop_token = self.env.tasks.stop_token();
        let mut table_updates = self.table.watch();
        // A running save is never cancelled. Its thread would continue, and write the same file as the final save.
        while let Some(Ok(())) = stop_token.run_until_cancelled(table_updates.changed()).await {
            let started_at = self.env.clock.now();
            self.save_now().await;
            let elapsed = self.env.clock.now().saturating_duration_since(started_at);
            let pause = limits::TABLE_SAVE_INTERVAL_MIN.max(elapsed * limits::TABLE_SAVE_PAUSE_FACTOR);
            stop_token.run_until_cancelled(tokio::time::sleep(pause)).await;
        }

        self.save_now().await;
    }

    async fn save_now(&self) {
        let table = self.table.snapshot();
        let data_dir = self.data_dir.clone();
        match self.env.tasks.run_blocking_work(move || saved_table::save(&data_dir, &table)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "the routing table was not saved"),
            Err(error) => tracing::error!(%error, "saving the routing table panicked or was cancelled"),
        }
    }
}

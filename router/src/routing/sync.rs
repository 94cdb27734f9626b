//! Keeps the routing table up to date: follows the change feed, compares digests regularly, and fetches the whole table if
//! they differ.
//!
//! While the control plane is down, the table in memory stays in use.

use super::{FleetError, Older, OwnFleet, Table, saved};
use crate::limits;
use bulkhead_model::{
    RoutingTable,
    api::control_plane::{Changes, FEED_WAIT_SECONDS},
    routing::{Malformed, TableDigest, binary},
};
use bulkhead_service::{
    Env,
    client::{self, ClientError, Endpoints},
    env::BlockingError,
    limits::ANSWER_BYTES_MAX,
};
use http::{Method, StatusCode, header};
use http_body_util::BodyExt as _;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The feed holds a call until there is a change. The rest is for the network.
const FEED_TIMEOUT: Duration = Duration::from_secs(FEED_WAIT_SECONDS + 5);

/// Why a step failed. A pause follows each failure.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error("the control plane did not answer: {0}")]
    Call(#[from] ClientError),
    #[error("rejected the control plane's routing table: {0}")]
    Older(#[from] Older),
    #[error("the control plane's routing table cannot be read: {0}")]
    Malformed(#[from] Malformed),
    #[error("ignoring the control plane: {0}")]
    Fleet(#[from] FleetError),
    #[error("cannot compute the digest of the routing table: {0}")]
    Digest(#[from] BlockingError),
}

/// What synchronisation needs.
#[derive(Debug, Clone)]
pub struct Sync {
    pub env: Env,
    pub table: Arc<Table>,
    pub control_plane: Endpoints,
    /// Where the table is saved.
    pub data: PathBuf,
    pub fleet: Arc<OwnFleet>,
}

impl Sync {
    /// Starts to follow the feed and to save the table.
    pub fn start(self) {
        self.env.clone().tasks.spawn("routing feed", self.clone().follow());
        self.env.clone().tasks.spawn("routing save", self.save());
    }

    async fn follow(self) {
        let stopping = self.env.tasks.stopping();
        let mut refetch_at = self.env.clock.now();
        let mut failures = 0;
        while !stopping.is_cancelled() {
            let Some(step) = stopping.run_until_cancelled(self.step(&mut refetch_at)).await else { return };
            if !matches!(step, Ok(false)) {
                self.table.heard(step.is_ok());
            }
            match step {
                Ok(_) => failures = 0,
                Err(error) => {
                    // The next server may run a build that does not know this parameter.
                    self.table.set_partial(false);
                    failures += 1;
                    metrics::counter!("bulkhead_router_table_sync_failures_total").increment(1);
                    tracing::warn!(%error, failures, version = self.table.load().version, "could not update the routing table");
                    let pause = self.env.rng.jitter(backoff(failures));
                    if stopping.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Checks the whole table if that is due, else waits for the next changes. Returns whether the table is now current.
    async fn step(&self, refetch_at: &mut Instant) -> Result<bool, SyncError> {
        self.fleet.may_follow()?;
        let now = self.env.clock.now();
        if now >= *refetch_at {
            let table = tokio::time::timeout(limits::TABLE_TIMEOUT, self.current()).await;
            let table = table.map_err(|_| ClientError::TimedOut(limits::TABLE_TIMEOUT))??;
            // Also if the table is refused: only the feed tells a restored control plane which version to go on from.
            *refetch_at = now + limits::REFETCH_EVERY;
            self.table.replace(table)?;
            return Ok(true);
        }
        let partial = if self.table.is_partial() { "&partial=true" } else { "" };
        let path = format!("/v1/routing/changes?after={}{partial}", self.table.load().version);
        let feed = self.control_plane.json(Method::GET, &path, None::<&()>, FEED_TIMEOUT);
        // Many held requests share one check.
        let earliest = *refetch_at - (limits::REFETCH_EVERY - limits::MOVED_REFETCH_AFTER);
        let asked = async {
            tokio::time::sleep_until(earliest).await;
            self.table.refetch_asked().await;
        };
        tokio::select! {
            changes = feed => {
                let changes: Changes = changes?;
                if changes.reset {
                    *refetch_at = now;
                    self.table.heard(false);
                }
                self.table.apply(changes.changes);
                self.table.set_partial(changes.is_partial);
                return Ok(!changes.reset);
            }
            () = asked => *refetch_at = now,
            () = tokio::time::sleep_until(*refetch_at) => {}
        }
        Ok(false)
    }

    /// The control plane's table. Fetches it only if it cannot be reproduced from this one.
    async fn current(&self) -> Result<RoutingTable, SyncError> {
        let own = self.table.load();
        if !own.is_empty()
            && let Some(digest) = self.digest(own.version).await?
            && let Some(table) = self.env.tasks.blocking(move || digest.reproduce(&own)).await?
        {
            return Ok(table);
        }
        self.fetch().await
    }

    /// `None` if the control plane runs a build without digests.
    async fn digest(&self, after: u64) -> Result<Option<TableDigest>, SyncError> {
        let path = format!("/v1/routing/digest?after={after}");
        let (head, body) = match self.control_plane.open(&path, "application/json", limits::CONTROL_PLANE_TIMEOUT).await
        {
            Err(ClientError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Ok(None),
            answer => answer?.into_parts(),
        };
        self.fleet.check(&head.headers)?;
        let text = client::whole(body, ANSWER_BYTES_MAX).await?;
        serde_json::from_slice(&text).map(Some).map_err(|error| ClientError::Malformed(error.to_string()).into())
    }

    /// Fetches the whole table and decodes it as it arrives. Unchanged parts are shared with the current table. A control plane
    /// of an older build answers JSON.
    async fn fetch(&self) -> Result<RoutingTable, SyncError> {
        let answer =
            self.control_plane.open("/v1/routing", binary::CONTENT_TYPE, limits::CONTROL_PLANE_TIMEOUT).await?;
        let (head, mut body) = answer.into_parts();
        self.fleet.check(&head.headers)?;
        if head.headers.get(header::CONTENT_TYPE).is_none_or(|kind| kind.as_bytes() != binary::CONTENT_TYPE.as_bytes())
        {
            let text = client::whole(body, ANSWER_BYTES_MAX).await?;
            return serde_json::from_slice(&text).map_err(|error| ClientError::Malformed(error.to_string()).into());
        }
        let mut decoder = binary::Decoder::new(&self.table.load());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| ClientError::Lost(error.to_string()))?;
            if let Ok(data) = frame.into_data() {
                decoder.push(&data)?;
            }
        }
        Ok(decoder.finish()?)
    }

    async fn save(self) {
        let stopping = self.env.tasks.stopping();
        let mut published = self.table.watch();
        let changes = async {
            while published.changed().await.is_ok() {
                let began = self.env.clock.now();
                self.save_now().await;
                let took = self.env.clock.now().saturating_duration_since(began);
                tokio::time::sleep(limits::SAVE_EVERY.max(took * limits::SAVE_ONE_IN)).await;
            }
        };
        stopping.run_until_cancelled(changes).await;
        self.save_now().await;
    }

    async fn save_now(&self) {
        let table = self.table.load();
        let data = self.data.clone();
        match self.env.tasks.blocking(move || saved::save(&data, &table)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "the routing table was not saved"),
            Err(error) => tracing::error!(%error, "saving the routing table panicked or was cancelled"),
        }
    }
}

fn backoff(failures: u32) -> Duration {
    let doubled = limits::SYNC_BACKOFF_FIRST.saturating_mul(1 << failures.clamp(1, 16).saturating_sub(1));
    doubled.min(limits::SYNC_BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_and_is_bounded() {
        assert_eq!(backoff(1), limits::SYNC_BACKOFF_FIRST);
        assert_eq!(backoff(2), limits::SYNC_BACKOFF_FIRST * 2);
        assert_eq!(backoff(u32::MAX), limits::SYNC_BACKOFF_MAX);
    }
}

//! Replicates the object versions that one account has queued for bucket replication. Runs on a transfer worker until
//! it is stopped.
//!
//! Keeps no durable state. A version stays in its cell's queue until every destination has it, so it may be delivered
//! twice.

use super::stalls::{Stalls, Step};
use crate::{
    limits::standbys::{
        CONCURRENT_QUEUES, CONCURRENT_VERSIONS, CONSECUTIVE_FAILURES_MAX, FAILED_QUEUE_PAUSE_MAX,
        PENDING_QUEUE_PAUSE_MAX, QUEUE_PAUSE_INITIAL, QUEUE_POLL_INTERVAL, UNROUTED_DESTINATIONS_MAX,
    },
    task::{Task, TaskContext, TaskError},
};
use bulkhead_model::error_text::TransferErrorCode;
use bulkhead_transfer::{
    CellClient,
    call::{Call, TransferFailure},
    replication::{self, QueuedVersion, ReplicationOutcome, ReplicationQueue, VersionReplicationOutcome},
    response::FailureWithCode,
};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream, stream::FuturesUnordered};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// The task that replicates an account's queued versions. The job's first cell client calls the account's cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicate {
    /// How to reach each destination bucket, by its name.
    pub routes: BTreeMap<String, Route>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// The positions of two clients in the job's list of cell clients. `target` calls the destination bucket's cell.
    /// `source` calls the account's cell, which encrypts each replica's secrets for the target cell.
    #[serde(rename = "Links")]
    Available { source: usize, target: usize },
    /// Every delivery fails with this error.
    #[serde(rename = "Closed")]
    Unavailable(TransferFailure),
}

/// The counts of replication attempts. They are cumulative since the task started, so a lost report does not affect the
/// totals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationReport {
    /// A random number that changes when the task is restarted, which resets the counts.
    #[serde(rename = "run")]
    pub run_id: u64,
    pub completed: u64,
    pub failed: u64,
    pub postponed: u64,
    /// The destination buckets of queued versions that are missing from [`Replicate::routes`].
    #[serde(rename = "unknown")]
    pub unrouted_buckets: BTreeSet<String>,
    /// Why the last attempt to list the account's queues failed, or else why a queue is making no progress.
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
    /// The error code of `last_error`, if listing the queues failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<TransferErrorCode>,
}

impl ReplicationReport {
    /// Returns the number of attempts made since the `earlier` report, by result.
    pub fn attempts_since(&self, earlier: &Self) -> [(&'static str, u64); 3] {
        let delta = |current: u64, previous| {
            if self.run_id == earlier.run_id { current.saturating_sub(previous) } else { current }
        };
        [
            ("completed", delta(self.completed, earlier.completed)),
            ("failed", delta(self.failed, earlier.failed)),
            ("postponed", delta(self.postponed, earlier.postponed)),
        ]
    }
}

impl Task for Replicate {
    const KIND: &'static str = "replicate";
    const RUNS_WITHOUT_LEADER: bool = true;
    type Report = ReplicationReport;

    fn run(
        self,
        task_context: TaskContext<ReplicationReport>,
    ) -> BoxFuture<'static, Result<ReplicationReport, TaskError>> {
        Box::pin(async move {
            let has_all_cell_clients = self.routes.values().all(|route| match route {
                Route::Available { source, target } => *source.max(target) < task_context.cell_clients.len(),
                Route::Unavailable(_) => true,
            });

            if !has_all_cell_clients || task_context.cell_clients.is_empty() {
                return Err(TaskError::Declined("the job lacks a cell".into()));
            }

            let report =
                Mutex::new(ReplicationReport { run_id: task_context.env.rng.u64(), ..ReplicationReport::default() });
            Replicator { routes: self.routes, task_context, report, stalls: Mutex::default() }.process_queues().await
        })
    }
}

/// The progress of one pass over a replication queue, from its first version to its last.
struct QueuePass {
    cursor: Bytes,
    /// When the queue's next page is due.
    due_at: Instant,
    /// The pause after this pass, if it leaves versions in the queue.
    pause: Duration,
    has_remaining_versions: bool,
    /// The number of consecutive transient failures of each destination bucket. After [`CONSECUTIVE_FAILURES_MAX`], the
    /// destination is skipped for the rest of the pass.
    consecutive_failures: BTreeMap<String, usize>,
}

impl QueuePass {
    fn new(due_at: Instant, pause: Duration) -> Self {
        Self {
            cursor: Bytes::new(),
            due_at,
            pause,
            has_remaining_versions: false,
            consecutive_failures: BTreeMap::new(),
        }
    }
}

/// One page of a queue, read once through each source cell client and keyed by that client's index. Each client returns
/// the page with its secrets encrypted for a different destination cell.
type PagesBySource = BTreeMap<usize, Result<Vec<QueuedVersion>, TransferFailure>>;

struct Replicator {
    routes: BTreeMap<String, Route>,
    task_context: TaskContext<ReplicationReport>,
    report: Mutex<ReplicationReport>,
    stalls: Mutex<Stalls>,
}

impl Replicator {
    fn account_cell_client(&self) -> &CellClient {
        &self.task_context.cell_clients[0]
    }

    /// Processes the queues one page at a time, most overdue first.
    async fn process_queues(&self) -> ! {
        let mut waiting_passes = BTreeMap::<ReplicationQueue, QueuePass>::new();
        let mut active_queues = BTreeSet::new();
        let mut running_passes = FuturesUnordered::new();
        let mut listings = FuturesUnordered::new();
        let mut list_interval = interval(QUEUE_POLL_INTERVAL);
        list_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut is_first_listing = true;
        loop {
            let now = self.task_context.env.clock.now();
            let mut due_queues: Vec<_> = waiting_passes
                .iter()
                .filter(|(_, pass)| pass.due_at <= now)
                .map(|(queue, pass)| (pass.due_at, *queue))
                .collect();

            due_queues.sort_unstable();
            for (_, queue) in due_queues.into_iter().take(CONCURRENT_QUEUES - running_passes.len()) {
                let Some(pass) = waiting_passes.remove(&queue) else { continue };
                active_queues.insert(queue);
                running_passes.push(async move { (queue, self.advance(queue, pass).await) }.boxed());
            }

            tokio::select! {
                Some((queue, pass)) = running_passes.next() => {
                    active_queues.remove(&queue);
                    waiting_passes.extend(pass.map(|pass| (queue, pass)));
                }
                Some(listing) = listings.next() => {
                    self.report_listing(&listing, std::mem::take(&mut is_first_listing));
                    let Ok(listing): Result<Vec<ReplicationQueue>, FailureWithCode> = listing else {
                        waiting_passes.clear();
                        continue;
                    };
                    waiting_passes.retain(|queue, _| listing.contains(queue));
                    for queue in listing.into_iter().filter(|queue| !active_queues.contains(queue)) {
                        waiting_passes.entry(queue).or_insert_with(|| QueuePass::new(now, QUEUE_PAUSE_INITIAL));
                    }
                }
                _ = list_interval.tick() => if listings.is_empty() {
                    listings.push(self.account_cell_client().call_with_error_code::<Vec<ReplicationQueue>>(&Call::ListReplicationQueues).boxed());
                }
            }
        }
    }

    /// Reports a change in the result of listing the queues, or in whether one of them is stalled. Also reports the
    /// first success, which shows the control plane that an idle job is healthy.
    fn report_listing(&self, listing: &Result<Vec<ReplicationQueue>, FailureWithCode>, is_first_listing: bool) {
        let last_error = match listing {
            Ok(queues) => self.stalls.lock().first_failure_among(queues),
            Err(failure) => Some(failure.to_string()),
        };
        let code = listing.as_ref().err().map(|failure| failure.code);

        let mut report = self.report.lock();
        if is_first_listing || report.last_error != last_error || report.code != code {
            report.last_error = last_error;
            report.code = code;
            (self.task_context.report_progress)(report.clone());
        }
    }

    /// Processes the next page of a queue. Returns the state from which to continue, or `None` if the queue is empty.
    async fn advance(&self, queue: ReplicationQueue, mut pass: QueuePass) -> Option<QueuePass> {
        let result = self.process_page(queue, &mut pass).await;
        self.stalls.lock().record_page(queue, &result);
        let has_more = result.unwrap_or_else(|failure| {
            tracing::warn!(account = %queue.account, %failure, "replication failed and will be retried");
            pass.has_remaining_versions = true;
            false
        });

        let now = self.task_context.env.clock.now();
        let max_pause = if queue.is_failed_queue { FAILED_QUEUE_PAUSE_MAX } else { PENDING_QUEUE_PAUSE_MAX };
        if has_more {
            return Some(QueuePass { due_at: now, ..pass });
        }
        pass.has_remaining_versions.then(|| QueuePass::new(now + pass.pause, (pass.pause * 2).min(max_pause)))
    }

    /// Replicates one page of a queue. Returns false at the end of the queue.
    async fn process_page(&self, queue: ReplicationQueue, pass: &mut QueuePass) -> Result<bool, TransferFailure> {
        let account_cell_client = self.account_cell_client().independent_clone();
        let read_call = Call::ReadQueue { queue, after: pass.cursor.clone() };
        let versions: Vec<QueuedVersion> = account_cell_client.call(&read_call).await?;
        let Some(last_position) = versions.last().map(|version| version.position.clone()) else {
            return Ok(false);
        };
        let mut pages = PagesBySource::from([(0, Ok(versions.clone()))]);
        for source in self.other_source_indexes(&versions) {
            pages.insert(source, self.task_context.cell_clients[source].call(&read_call).await);
        }

        let consecutive_failures = Mutex::new(std::mem::take(&mut pass.consecutive_failures));
        let version_count = versions.len();
        let receipts = Mutex::default();
        let replicate_version =
            |version| self.replicate(queue, version, &pages, &consecutive_failures, &receipts).boxed();
        let results: Vec<_> =
            stream::iter(versions).map(replicate_version).buffer_unordered(CONCURRENT_VERSIONS).collect().await;
        let outcomes = self.count_results(queue, results);
        pass.cursor = last_position;
        pass.consecutive_failures = consecutive_failures.into_inner();
        pass.has_remaining_versions = pass.has_remaining_versions || outcomes.len() < version_count;
        if !outcomes.is_empty() {
            let receipts = receipts.into_inner();
            let call = Call::RecordReplicationOutcomes { bucket: queue.bucket_id, versions: outcomes, receipts };
            account_cell_client.call::<()>(&call).await?;
        }
        Ok(true)
    }

    /// Returns the positions in the job's list of cell clients, other than 0, through which these versions must also be
    /// read, so that their secrets are encrypted for each destination's cell.
    fn other_source_indexes(&self, versions: &[QueuedVersion]) -> BTreeSet<usize> {
        let replicas = versions.iter().flat_map(|version| version.replicas.iter().flatten());
        let sources = replicas.filter_map(|(bucket, _)| match self.routes.get(bucket)? {
            Route::Available { source: 0, .. } | Route::Unavailable(_) => None,
            Route::Available { source, .. } => Some(*source),
        });
        sources.collect()
    }

    /// Counts and reports the results of a page's attempts. Returns the versions whose replication status must be
    /// updated.
    fn count_results(
        &self,
        queue: ReplicationQueue,
        results: Vec<(VersionReplicationOutcome, Option<TransferFailure>)>,
    ) -> Vec<VersionReplicationOutcome> {
        let mut outcomes = Vec::new();
        let mut last_failure = None;
        let mut report = self.report.lock();
        for (version, failure) in results {
            let (outcome, counter) = match &failure {
                None => (Some(version.outcome), &mut report.completed),
                Some(TransferFailure::Permanent(_)) => {
                    ((!queue.is_failed_queue).then_some(ReplicationOutcome::Failed), &mut report.failed)
                }
                Some(TransferFailure::Transient(_)) => (None, &mut report.postponed),
            };

            *counter += 1;
            outcomes.extend(outcome.map(|outcome| VersionReplicationOutcome { outcome, ..version }));
            last_failure = failure.or(last_failure);
        }

        if let Some(failure) = last_failure {
            tracing::warn!(account = %queue.account, %failure, "some versions failed to replicate and will be retried");
        }

        (self.task_context.report_progress)(report.clone());
        outcomes
    }

    /// Delivers a version to every destination, even if some fail. A permanent failure takes precedence over a
    /// transient one.
    async fn replicate(
        &self,
        queue: ReplicationQueue,
        version: QueuedVersion,
        pages: &PagesBySource,
        consecutive_failures: &Mutex<BTreeMap<String, usize>>,
        receipts: &Mutex<BTreeSet<u128>>,
    ) -> (VersionReplicationOutcome, Option<TransferFailure>) {
        let outcome = if version.replicas.as_ref().is_ok_and(Vec::is_empty) {
            ReplicationOutcome::Dropped
        } else {
            ReplicationOutcome::Completed
        };
        let mut failure = version.replicas.as_ref().err().cloned();
        if let Some(failure) = &failure {
            self.stalls.lock().record(queue, Step::PrepareReplicas, Some(failure));
        }

        for (bucket, _) in version.replicas.clone().unwrap_or_default() {
            let delivery = async {
                if consecutive_failures.lock().get(&bucket) >= Some(&CONSECUTIVE_FAILURES_MAX) {
                    return Err(TransferFailure::Transient(format!(
                        "bucket {bucket} is temporarily not accepting replicas"
                    )));
                }

                let (source, target) = self.route(&bucket)?;
                let replica = find_replica(&pages[&source], &version, &bucket)?;
                replication::deliver_replica(
                    &self.task_context.cell_clients[source],
                    &self.task_context.cell_clients[target],
                    replica,
                    &self.task_context.throttle,
                )
                .await
            };

            let result = delivery.await;
            self.stalls.lock().record(queue, Step::Deliver(bucket.clone()), result.as_ref().err());
            match result {
                Ok(receipt) => {
                    consecutive_failures.lock().remove(&bucket);
                    receipts.lock().extend(receipt);
                }
                Err(TransferFailure::Permanent(reason)) => {
                    failure = Some(TransferFailure::Permanent(format!("bucket {bucket}: {reason}")))
                }
                Err(transient) => {
                    *consecutive_failures.lock().entry(bucket).or_default() += 1;
                    failure = failure.or(Some(transient));
                }
            }
        }

        (
            VersionReplicationOutcome { position: version.position, attributes_hash: version.attributes_hash, outcome },
            failure,
        )
    }

    fn route(&self, bucket: &str) -> Result<(usize, usize), TransferFailure> {
        match self.routes.get(bucket) {
            Some(Route::Available { source, target }) => Ok((*source, *target)),
            Some(Route::Unavailable(failure)) => Err(failure.clone()),
            None => {
                let mut report = self.report.lock();
                if report.unrouted_buckets.len() < UNROUTED_DESTINATIONS_MAX {
                    report.unrouted_buckets.insert(bucket.to_owned());
                }
                Err(TransferFailure::Transient(format!("the control plane has not located bucket {bucket} yet")))
            }
        }
    }
}

/// Finds the encoded replica of `version` for `bucket` in the page. Its `attributes_hash` (a hash of its tags and
/// locks) must match, because the version will be marked as replicated with exactly those attributes.
fn find_replica(
    page: &Result<Vec<QueuedVersion>, TransferFailure>,
    version: &QueuedVersion,
    bucket: &str,
) -> Result<Bytes, TransferFailure> {
    let page = page.as_ref().map_err(|failure| TransferFailure::Transient(failure.to_string()))?;
    let matching_version = page
        .iter()
        .find(|other| other.position == version.position && other.attributes_hash == version.attributes_hash);
    let replica = matching_version.and_then(|matching_version| {
        matching_version.replicas.iter().flatten().find(|(destination, _)| destination == bucket)
    });
    replica
        .map(|(_, replica)| replica.clone())
        .ok_or_else(|| TransferFailure::Transient("the queue changed while it was read".into()))
}

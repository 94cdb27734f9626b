//! Replicates the queued versions of one account. Runs on a transfer worker until it is stopped.
//!
//! Keeps no durable state. A version stays in its cell's queue until every destination has it, so it may be delivered twice.

use crate::{
    limits::standbys::{
        FAILED_PAUSE_MAX, PENDING_PAUSE_MAX, QUEUE_PAUSE_FIRST, QUEUES_AT_ONCE, QUEUES_LOOK, REPLICAS_AT_ONCE,
        SILENCES_MAX, UNLISTED_DESTINATIONS_MAX,
    },
    task::{Run, Task, TaskError},
};
use bulkhead_model::error_text::ErrorCode;
use bulkhead_moves::{
    Link,
    call::{Call, Failure},
    replication::{self, Outcome, Queue, Queued, Settled},
    response::CodedFailure,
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

/// The first link of the job leads to the account's cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicate {
    /// By the name of the destination bucket.
    pub routes: BTreeMap<String, Route>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// Positions among the job's links. The link `source` seals secrets to the cell of `target`.
    Links { source: usize, target: usize },
    /// Every delivery fails in this way.
    Closed(Failure),
}

/// Counts attempts since the task started, so a lost report loses nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicated {
    /// Changes when the task is started again.
    pub run: u64,
    pub completed: u64,
    pub failed: u64,
    pub postponed: u64,
    /// Destination buckets that have no route.
    pub unknown: BTreeSet<String>,
    /// Why the last attempt to list the account's queues failed.
    pub trouble: Option<String>,
    /// The cause of that failure. Older workers do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ErrorCode>,
}

impl Replicated {
    /// Why the last attempt to list the account's queues failed, if it did.
    pub fn error_code(&self) -> Option<ErrorCode> {
        self.code.or_else(|| self.trouble.as_deref().map(ErrorCode::from_text))
    }

    /// The attempts that an `earlier` report did not count, by result.
    pub fn since(&self, earlier: &Self) -> [(&'static str, u64); 3] {
        let new = |now: u64, before| if self.run == earlier.run { now.saturating_sub(before) } else { now };
        [
            ("completed", new(self.completed, earlier.completed)),
            ("failed", new(self.failed, earlier.failed)),
            ("postponed", new(self.postponed, earlier.postponed)),
        ]
    }
}

impl Task for Replicate {
    const KIND: &'static str = "replicate";
    const RUNS_UNATTENDED: bool = true;
    type Report = Replicated;

    fn run(self, run: Run<Replicated>) -> BoxFuture<'static, Result<Replicated, TaskError>> {
        Box::pin(async move {
            let is_complete = self.routes.values().all(|route| match route {
                Route::Links { source, target } => *source.max(target) < run.links.len(),
                Route::Closed(_) => true,
            });
            if !is_complete || run.links.is_empty() {
                return Err(TaskError::Declined("the job lacks a cell".into()));
            }
            let report = Mutex::new(Replicated { run: run.env.rng.u64(), ..Replicated::default() });
            Replicator { routes: self.routes, run, report }.all_queues().await
        })
    }
}

/// How far the work on a queue is.
struct Pass {
    after: Bytes,
    /// When its next page is due.
    due: Instant,
    /// The pause after this pass, if it leaves versions in the queue.
    pause: Duration,
    has_left_some: bool,
    /// Consecutive timeouts per destination. After [`SILENCES_MAX`], the destination is skipped for the rest of the pass.
    silent: BTreeMap<String, usize>,
}

impl Pass {
    fn new(due: Instant, pause: Duration) -> Self {
        Self { after: Bytes::new(), due, pause, has_left_some: false, silent: BTreeMap::new() }
    }
}

/// One page of a queue, as read through each source link that its destinations need.
type SealedPages = BTreeMap<usize, Result<Vec<Queued>, Failure>>;

struct Replicator {
    routes: BTreeMap<String, Route>,
    run: Run<Replicated>,
    report: Mutex<Replicated>,
}

impl Replicator {
    fn cell(&self) -> &Link {
        &self.run.links[0]
    }

    /// Processes the queues one page at a time, most overdue first.
    async fn all_queues(&self) -> ! {
        let mut waiting = BTreeMap::<Queue, Pass>::new();
        let mut begun = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        let mut asking = FuturesUnordered::new();
        let mut look = interval(QUEUES_LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_first = true;
        loop {
            let now = self.run.env.clock.now();
            let mut due: Vec<_> =
                waiting.iter().filter(|(_, pass)| pass.due <= now).map(|(queue, pass)| (pass.due, *queue)).collect();
            due.sort_unstable();
            for (_, queue) in due.into_iter().take(QUEUES_AT_ONCE - running.len()) {
                let Some(pass) = waiting.remove(&queue) else { continue };
                begun.insert(queue);
                running.push(async move { (queue, self.advance(queue, pass).await) }.boxed());
            }
            tokio::select! {
                Some((queue, pass)) = running.next() => {
                    begun.remove(&queue);
                    waiting.extend(pass.map(|pass| (queue, pass)));
                }
                Some(found) = asking.next() => {
                    self.report_listing(&found, std::mem::take(&mut is_first));
                    let Ok(mut found): Result<Vec<Queue>, CodedFailure> = found else {
                        waiting.clear();
                        continue;
                    };
                    // Older builds list the queues of all accounts.
                    found.retain(|queue| queue.account == self.cell().account);
                    waiting.retain(|queue, _| found.contains(queue));
                    for queue in found.into_iter().filter(|queue| !begun.contains(queue)) {
                        waiting.entry(queue).or_insert_with(|| Pass::new(now, QUEUE_PAUSE_FIRST));
                    }
                }
                _ = look.tick() => if asking.is_empty() {
                    asking.push(self.cell().call_with_code::<Vec<Queue>>(&Call::Queues).boxed());
                }
            }
        }
    }

    /// Also reports the first success, which tells the control plane that an idle job works.
    fn report_listing(&self, found: &Result<Vec<Queue>, CodedFailure>, is_first: bool) {
        let trouble = found.as_ref().err().map(CodedFailure::to_string);
        let mut report = self.report.lock();
        if is_first || report.trouble != trouble {
            report.trouble = trouble;
            report.code = found.as_ref().err().map(|failure| failure.code);
            (self.run.report)(report.clone());
        }
    }

    /// Works on the next page of a queue. Returns how to continue; `None` if the queue is empty.
    async fn advance(&self, queue: Queue, mut pass: Pass) -> Option<Pass> {
        let has_more = self.page(queue, &mut pass).await.unwrap_or_else(|failure| {
            tracing::warn!(account = %queue.account, %failure, "replication failed and will be retried");
            pass.has_left_some = true;
            false
        });
        let now = self.run.env.clock.now();
        let most = if queue.has_failed { FAILED_PAUSE_MAX } else { PENDING_PAUSE_MAX };
        if has_more {
            return Some(Pass { due: now, ..pass });
        }
        pass.has_left_some.then(|| Pass::new(now + pass.pause, (pass.pause * 2).min(most)))
    }

    /// Returns false at the end of the queue.
    async fn page(&self, queue: Queue, pass: &mut Pass) -> Result<bool, Failure> {
        let cell = self.cell().fork();
        let read = Call::Queued { queue, after: pass.after.clone() };
        let versions: Vec<Queued> = cell.call(&read).await?;
        let Some(last) = versions.last().map(|last| last.place.clone()) else { return Ok(false) };
        let mut pages = SealedPages::from([(0, Ok(versions.clone()))]);
        for source in self.other_sources(&versions) {
            pages.insert(source, self.run.links[source].call(&read).await);
        }
        let silent = Mutex::new(std::mem::take(&mut pass.silent));
        let count = versions.len();
        let one = |version| self.replicate(version, &pages, &silent).boxed();
        let ended: Vec<_> = stream::iter(versions).map(one).buffer_unordered(REPLICAS_AT_ONCE).collect().await;
        let settled = self.count(queue, ended);
        pass.after = last;
        pass.silent = silent.into_inner();
        pass.has_left_some = pass.has_left_some || settled.len() < count;
        if !settled.is_empty() {
            cell.call::<()>(&Call::Settle { bucket: queue.bucket, versions: settled }).await?;
        }
        Ok(true)
    }

    /// The source links, other than the first, that the destinations of these versions need.
    fn other_sources(&self, versions: &[Queued]) -> BTreeSet<usize> {
        let replicas = versions.iter().flat_map(|version| version.replicas.iter().flatten());
        let sources = replicas.filter_map(|(bucket, _)| match self.routes.get(bucket)? {
            Route::Links { source: 0, .. } | Route::Closed(_) => None,
            Route::Links { source, .. } => Some(*source),
        });
        sources.collect()
    }

    /// Reports the attempts of a page. Returns the versions whose status changes.
    fn count(&self, queue: Queue, ended: Vec<(Settled, Option<Failure>)>) -> Vec<Settled> {
        let mut settled = Vec::new();
        let mut last_failure = None;
        let mut report = self.report.lock();
        for (version, failure) in ended {
            let (outcome, counter) = match &failure {
                None => (Some(version.outcome), &mut report.completed),
                Some(Failure::Permanent(_)) => {
                    (Some(Outcome::Failed).filter(|_| !queue.has_failed), &mut report.failed)
                }
                Some(Failure::Transient(_)) => (None, &mut report.postponed),
            };
            *counter += 1;
            settled.extend(outcome.map(|outcome| Settled { outcome, ..version }));
            last_failure = failure.or(last_failure);
        }
        if let Some(failure) = last_failure {
            tracing::warn!(account = %queue.account, %failure, "some versions failed to replicate and will be retried");
        }
        (self.run.report)(report.clone());
        settled
    }

    /// Delivers a version to every destination, even if some fail. A permanent failure takes precedence over a transient one.
    async fn replicate(
        &self,
        version: Queued,
        pages: &SealedPages,
        silent: &Mutex<BTreeMap<String, usize>>,
    ) -> (Settled, Option<Failure>) {
        let outcome =
            if version.replicas.as_ref().is_ok_and(Vec::is_empty) { Outcome::Dropped } else { Outcome::Completed };
        let mut failure = version.replicas.as_ref().err().cloned();
        for (bucket, _) in version.replicas.clone().unwrap_or_default() {
            let delivered = async {
                if silent.lock().get(&bucket) >= Some(&SILENCES_MAX) {
                    return Err(Failure::Transient(format!("bucket {bucket} is temporarily not accepting replicas")));
                }
                let (source, target) = self.route(&bucket)?;
                let replica = sealed_replica(&pages[&source], &version, &bucket)?;
                replication::deliver(&self.run.links[source], &self.run.links[target], replica, &self.run.pace).await
            };
            match delivered.await {
                Ok(()) => drop(silent.lock().remove(&bucket)),
                Err(Failure::Permanent(why)) => failure = Some(Failure::Permanent(format!("bucket {bucket}: {why}"))),
                Err(transient) => {
                    *silent.lock().entry(bucket).or_default() += 1;
                    failure = failure.or(Some(transient));
                }
            }
        }
        (Settled { place: version.place, revision: version.revision, outcome }, failure)
    }

    fn route(&self, bucket: &str) -> Result<(usize, usize), Failure> {
        match self.routes.get(bucket) {
            Some(Route::Links { source, target }) => Ok((*source, *target)),
            Some(Route::Closed(failure)) => Err(failure.clone()),
            None => {
                let mut report = self.report.lock();
                if report.unknown.len() < UNLISTED_DESTINATIONS_MAX {
                    report.unknown.insert(bucket.to_owned());
                }
                Err(Failure::Transient(format!("the control plane has not located bucket {bucket} yet")))
            }
        }
    }
}

/// Finds the replica of exactly this revision, because the revision is what will be marked as completed.
fn sealed_replica(page: &Result<Vec<Queued>, Failure>, version: &Queued, bucket: &str) -> Result<Bytes, Failure> {
    let page = page.as_ref().map_err(|failure| Failure::Transient(failure.to_string()))?;
    let same = page.iter().find(|other| other.place == version.place && other.revision == version.revision);
    let replica = same.and_then(|same| same.replicas.iter().flatten().find(|(to, _)| to == bucket));
    replica
        .map(|(_, replica)| replica.clone())
        .ok_or_else(|| Failure::Transient("the queue changed while it was read".into()))
}

//! Replicates pending versions to their destination buckets. Runs only on the leader.
//!
//! Keeps no durable state. A version stays in its cell's queue until every destination has it, so it may be delivered twice.

use crate::{
    cell_client::CellError,
    context::{Context, workers::Pool},
    directory::{DirectoryError, read, rules::cell},
    limits::standbys::{
        FAILED_PAUSE_MAX, PENDING_PAUSE_MAX, QUEUE_PAUSE_FIRST, QUEUES_AT_ONCE, QUEUES_LOOK, REPLICAS_AT_ONCE,
        SILENCES_MAX,
    },
    transfers::moves::plan::pace,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::{
    Link,
    call::{Call, Failure},
    replication::{self, Outcome, Queue, Queued, Settled},
};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream, stream::FuturesUnordered};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// The controller of replication. Each cell has a worker, so that no cell waits for another.
pub struct Replicators;

impl Pool for Replicators {
    const NAME: &'static str = "replication";
    const RUNS_ON_HOLD: bool = true;
    type Work = CellId;
    type Error = CellError;

    fn due(&mut self, cx: &Context, _: &BTreeSet<CellId>) -> Result<Vec<CellId>, DirectoryError> {
        let cells = read::cells(&cx.directory.local_view())?.into_iter();
        Ok(cells.filter(|(_, record)| cell::is_routed(&record.state)).map(|(id, _)| id).collect())
    }

    fn worker(&self, cx: Context, work: CellId) -> BoxFuture<'static, Result<(), CellError>> {
        Box::pin(async move {
            one_cell(&cx, &work).boxed().await?;
            tokio::time::sleep(QUEUES_LOOK).await;
            Ok(())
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

/// Processes a cell's queues one page at a time, most overdue first, until the cell's membership changes.
async fn one_cell(cx: &Context, id: &CellId) -> Result<(), CellError> {
    let nodes = cx.cells.addresses(id)?;
    let Some(cell) = cx.cells.link(id, AccountId::PROBE).await? else { return Ok(()) };
    let (mut waiting, mut begun) = (BTreeMap::<Queue, Pass>::new(), BTreeSet::new());
    let (mut running, mut asking, mut look) = (FuturesUnordered::new(), FuturesUnordered::new(), interval(QUEUES_LOOK));
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while cx.cells.addresses(id)? == nodes {
        let now = cx.env.clock.now();
        let mut due: Vec<_> =
            waiting.iter().filter(|(_, pass)| pass.due <= now).map(|(queue, pass)| (pass.due, *queue)).collect();
        due.sort_unstable();
        for (_, queue) in due.into_iter().take(QUEUES_AT_ONCE - running.len()) {
            let (Some(pass), cell) = (waiting.remove(&queue), cell.fork()) else { continue };
            begun.insert(queue);
            running.push(async move { (queue, advance(cx, &cell, queue, pass).await) }.boxed());
        }
        tokio::select! {
            Some((queue, pass)) = running.next() => {
                begun.remove(&queue);
                waiting.extend(pass.map(|pass| (queue, pass)));
            }
            Some(found) = asking.next() => {
                // A cell that is down, or of an older build, has nothing to send. `health` names the former.
                let found: Vec<Queue> = Result::unwrap_or_default(found);
                waiting.retain(|queue, _| found.contains(queue));
                for queue in found.into_iter().filter(|queue| !begun.contains(queue)) {
                    waiting.entry(queue).or_insert_with(|| Pass::new(now, QUEUE_PAUSE_FIRST));
                }
            }
            _ = look.tick() => if asking.is_empty() {
                asking.push(cell.call::<Vec<Queue>>(&Call::Queues).boxed());
            }
        }
    }
    Ok(())
}

impl Pass {
    fn new(due: Instant, pause: Duration) -> Self {
        Self { after: Bytes::new(), due, pause, has_left_some: false, silent: BTreeMap::new() }
    }
}

/// Works on the next page of a queue. Returns how to continue; `None` if the queue is empty.
async fn advance(cx: &Context, cell: &Link, queue: Queue, mut pass: Pass) -> Option<Pass> {
    let has_more = page(cx, cell, queue, &mut pass).await.unwrap_or_else(|failure| {
        tracing::warn!(account = %queue.account, %failure, "replication failed and will be retried");
        pass.has_left_some = true;
        false
    });
    let (now, most) = (cx.env.clock.now(), if queue.has_failed { FAILED_PAUSE_MAX } else { PENDING_PAUSE_MAX });
    if has_more {
        return Some(Pass { due: now, ..pass });
    }
    pass.has_left_some.then(|| Pass::new(now + pass.pause, (pass.pause * 2).min(most)))
}

/// Returns false at the end of the queue.
async fn page(cx: &Context, cell: &Link, queue: Queue, pass: &mut Pass) -> Result<bool, Failure> {
    let versions: Vec<Queued> = cell.call(&Call::Queued { queue, after: pass.after.clone() }).await?;
    let Some(last) = versions.last().map(|last| last.place.clone()) else { return Ok(false) };
    let (silent, count) = (Mutex::new(std::mem::take(&mut pass.silent)), versions.len());
    let one = |version| replicate(cx, (cell, queue.account), version, &silent).boxed();
    let ended: Vec<_> = stream::iter(versions).map(one).buffer_unordered(REPLICAS_AT_ONCE).collect().await;
    let (mut settled, mut last_failure) = (Vec::new(), None);
    for (version, failure) in ended {
        let outcome = match &failure {
            None => Some(version.outcome),
            Some(Failure::Permanent(_)) => Some(Outcome::Failed).filter(|_| !queue.has_failed),
            Some(Failure::Transient(_)) => None,
        };
        let result = failure.as_ref().map_or("completed", |failure| {
            if matches!(failure, Failure::Permanent(_)) { "failed" } else { "postponed" }
        });
        metrics::counter!("bulkhead_replicas_total", "result" => result).increment(1);
        settled.extend(outcome.map(|outcome| Settled { outcome, ..version }));
        last_failure = failure.or(last_failure);
    }
    if let Some(failure) = last_failure {
        tracing::warn!(account = %queue.account, %failure, "some versions failed to replicate and will be retried");
    }
    (pass.after, pass.silent, pass.has_left_some) =
        (last, silent.into_inner(), pass.has_left_some || settled.len() < count);
    if !settled.is_empty() {
        cell.call::<()>(&Call::Settle { bucket: queue.bucket, versions: settled }).await?;
    }
    Ok(true)
}

/// Delivers a version to every destination, even if some fail. A permanent failure takes precedence over a transient one.
async fn replicate(
    cx: &Context,
    (cell, owner): (&Link, AccountId),
    Queued { place, revision, replicas }: Queued,
    silent: &Mutex<BTreeMap<String, usize>>,
) -> (Settled, Option<Failure>) {
    let outcome = if replicas.as_ref().is_ok_and(Vec::is_empty) { Outcome::Dropped } else { Outcome::Completed };
    let mut failure = replicas.as_ref().err().cloned();
    for (bucket, replica) in replicas.unwrap_or_default() {
        let delivered = async {
            if silent.lock().get(&bucket) >= Some(&SILENCES_MAX) {
                return Err(Failure::Transient(format!("bucket {bucket} is temporarily not accepting replicas")));
            }
            replication::deliver(cell, &destination(cx, owner, &bucket).await?, replica, &pace(cx)).await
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
    (Settled { place, revision, outcome }, failure)
}

/// The link to the owner of a bucket, if data of the account `source` may go there.
async fn destination(cx: &Context, source: AccountId, bucket: &str) -> Result<Link, Failure> {
    let find = || {
        let view = cx.directory.local_view();
        let Some(owner) = read::bucket(&view, bucket)?.map(|known| known.account) else {
            return Ok(Err("the bucket does not exist".into()));
        };
        let Some(home) = read::account(&view, owner)?.map(|known| known.cell) else {
            return Ok(Err("the bucket's owner was not found".into()));
        };
        let region = read::cell(&view, &home)?
            .map(|record| record.region(cx.provisioner.region()).to_owned())
            .unwrap_or_default();
        let Some(allowed) = read::account(&view, source)?.map(|known| known.regions) else {
            return Ok(Err("the source account's allowed regions are missing from the directory".into()));
        };
        if !allowed.is_empty() && !allowed.contains(&region) {
            return Ok(Err(format!("it is in {region}, which is not an allowed region for the account")));
        }
        Ok::<_, DirectoryError>(Ok((owner, home)))
    };
    let (owner, home) = find().map_err(|error| Failure::Transient(error.to_string()))?.map_err(Failure::Permanent)?;
    let link = cx.cells.link(&home, owner).await.map_err(|error| Failure::Transient(error.to_string()))?;
    link.ok_or_else(|| Failure::Permanent("the cell has been written off".into()).of(&home))
}

//! Runs one [replication job](bulkhead_worker::replication::task) for each account that has rules or queued
//! versions. Runs only on the leader.
//!
//! Invariant: a job's destinations are read after the source cell has revoked the tickets of all earlier jobs.

mod stalls;

use super::plan::{self, Destinations, Source};
use crate::{
    cell_client::CellError,
    context::{Context, workers::Pool},
    directory::{DirectoryError, changes::Tracker, keys, read, rules::cell},
    dispatch::Update,
};
use bulkhead_model::{AccountId, CellId, api::cell::ResendReplicas, error_text::ErrorCode};
use bulkhead_moves::{
    Link,
    call::Failure,
    replication::{self, Sources},
};
use bulkhead_worker::{
    limits::standbys::{QUEUES_LOOK, UNLISTED_DESTINATIONS_MAX},
    replication::task::Replicated,
};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{AbortHandle, BoxFuture, abortable, join_all, select_all},
    stream::FuturesUnordered,
};
use stalls::{JobHealth, RecordStalls, Stalls};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The job number in a cell that is too old to accept tickets, and so has none to revoke.
const JOB_WITHOUT_TICKETS: u64 = 0;

/// The controller of replication. No cell waits for another.
struct Replicators {
    stalls: Stalls,
    buckets: Tracker,
    /// Signals that a bucket was created or deleted.
    buckets_changed: watch::Sender<()>,
}

pub fn start(cx: &Context) {
    let stalls = Stalls::default();
    let buckets = Tracker::new(keys::BUCKETS, "");
    cx.control(RecordStalls { cx: cx.clone(), stalls: stalls.clone(), term_began: cx.env.clock.now() });
    cx.control_pool(Replicators { stalls, buckets, buckets_changed: watch::Sender::new(()) });
}

impl Pool for Replicators {
    const NAME: &'static str = "replication";
    const RUNS_ON_HOLD: bool = true;
    type Work = CellId;
    type Error = CellError;

    fn due(&mut self, cx: &Context, running: &BTreeSet<CellId>) -> Result<Vec<CellId>, DirectoryError> {
        if self.buckets.take_changed(&cx.directory) {
            self.buckets_changed.send_replace(());
        }
        let cells = cx.directory.local_cells()?;
        let new = cells.iter().filter(|(id, record)| cell::is_routed(&record.state) && !running.contains(*id));
        Ok(new.map(|(id, _)| id.clone()).collect())
    }

    fn worker(&self, cx: Context, work: CellId) -> BoxFuture<'static, Result<(), CellError>> {
        let stalls = self.stalls.clone();
        let buckets_changed = self.buckets_changed.subscribe();
        Box::pin(async move {
            one_cell(&cx, &work, &stalls, buckets_changed).boxed().await?;
            tokio::time::sleep(QUEUES_LOOK).await;
            Ok(())
        })
    }
}

/// Runs the jobs of a cell's accounts until the cell's membership changes.
async fn one_cell(
    cx: &Context,
    id: &CellId,
    stalls: &Stalls,
    buckets_changed: watch::Receiver<()>,
) -> Result<(), CellError> {
    let nodes = cx.cells.addresses(id)?;
    let Some(cell) = cx.cells.link(id, AccountId::PROBE).await? else { return Ok(()) };
    let mut begun = BTreeMap::<AccountId, (BTreeSet<String>, AbortHandle)>::new();
    let mut running = FuturesUnordered::new();
    let mut revision = replication::revision(&Sources::new());
    let mut next = changed_sources(cx, &cell, revision).boxed();
    while cx.cells.addresses(id)? == nodes {
        let changed = tokio::select! {
            Some(_) = running.next() => continue,
            changed = &mut next => changed,
        };
        if let Some(sources) = changed {
            revision = replication::revision(&sources);
            for (_, (_, job)) in begun.extract_if(.., |account, (buckets, _)| sources.get(account) != Some(&*buckets)) {
                job.abort();
            }
            for (account, buckets) in sources {
                begun.entry(account).or_insert_with(|| {
                    let job = one_account(cx, (id, account), stalls, buckets.clone(), buckets_changed.clone());
                    let (job, handle) = abortable(job.boxed());
                    running.push(job);
                    (buckets, handle)
                });
            }
        }
        let cell = &cell;
        next = cx.env.clock.pause(QUEUES_LOOK).then(move |()| changed_sources(cx, cell, revision)).boxed();
    }
    Ok(())
}

/// Lists a cell's replicating accounts, unless its summary has the `known` revision.
async fn changed_sources(cx: &Context, cell: &Link, known: u64) -> Option<Sources> {
    if cx.watch.report(&cell.cell).and_then(|report| report.replication_revision()) == Some(known) {
        return None;
    }
    // The jobs of a cell that is down continue, and `health` reports the cell.
    replication::sources(cell)
        .await
        .inspect_err(|failure| tracing::debug!(%failure, "cannot list replication rules"))
        .ok()
}

/// Keeps an account's job running, and replaces it when its destinations change.
async fn one_account(
    cx: &Context,
    (cell, account): (&CellId, AccountId),
    stalls: &Stalls,
    listed: BTreeSet<String>,
    mut buckets_changed: watch::Receiver<()>,
) {
    let health = stalls.of(cx, account, cell);
    let mut buckets = listed.clone();
    loop {
        let attempt = async {
            // A leader without a quorum could not replace the job that it revokes.
            cx.directory.view().await.map_err(transient)?;
            let job = begin_job(cx, cell, account).await?;
            // A deposed leader must not use the new number with its outdated directory.
            cx.directory.view().await.map_err(transient)?;
            let source = Source { cell, account, job };
            let destinations = plan::locate(cx, account, &buckets).map_err(transient)?;
            let resends = plan::resends(cx, &destinations).map_err(transient)?;
            tokio::select! {
                biased;
                changed = relocated(cx, account, &destinations, &resends, &mut buckets_changed).boxed() => {
                    changed.map(|()| BTreeSet::new()).map_err(transient)
                }
                Err(error) = resend(cx, source, resends.clone()).boxed() => Err(Failure::Transient(error.to_string())),
                unknown = retry(cx, source, &destinations, &health).boxed() => Ok(unknown),
            }
        };
        match attempt.boxed().await {
            Ok(unknown) if buckets.len() > listed.len() + UNLISTED_DESTINATIONS_MAX => buckets = &listed | &unknown,
            Ok(unknown) => buckets.extend(unknown),
            Err(failure) => {
                health.note(Some(&failure.to_string()));
                cx.env.clock.pause(QUEUES_LOOK).await;
            }
        }
    }
}

/// Revokes the tickets of the account's earlier jobs, and returns the number of the new job.
pub(super) async fn begin_job(cx: &Context, cell: &CellId, account: AccountId) -> Result<u64, Failure> {
    if let Some(job) = cx.cells.paired_link(cell, account, None).await?.begin_replication().await? {
        return Ok(job);
    }

    if cx.cells.accepts_tickets(cell).await.map_err(|error| Failure::Transient(error.to_string()))? {
        let reason = "a node cannot revoke the tickets of earlier replication jobs; upgrade the cell's nodes";
        return Err(Failure::Transient(reason.into()).of(cell));
    }
    Ok(JOB_WITHOUT_TICKETS)
}

/// Has the source queue the versions whose replicas may be lost. It skips losses that it has handled before.
async fn resend(cx: &Context, source: Source<'_>, resends: Vec<ResendReplicas>) -> Result<(), CellError> {
    for mut page in resends {
        while let Some(next) = cx.cells.resend(source.cell, source.account, &page).await? {
            page.after = Some(next);
        }
    }
    Ok(())
}

/// Keeps the job's number, so that an unreachable worker with the right destinations continues while no other can take over.
async fn retry(cx: &Context, source: Source<'_>, destinations: &Destinations, health: &JobHealth) -> BTreeSet<String> {
    loop {
        match supervise(cx, source, destinations, health).await {
            Ok(unknown) => return unknown,
            Err(failure) => health.note(Some(&failure.to_string())),
        }
        cx.env.clock.pause(QUEUES_LOOK).await;
    }
}

fn transient(error: DirectoryError) -> Failure {
    Failure::Transient(error.to_string())
}

/// Waits until the directory no longer agrees with `destinations` or `resends`, or the account's allowed regions change.
async fn relocated(
    cx: &Context,
    account: AccountId,
    destinations: &Destinations,
    resends: &[ResendReplicas],
    buckets_changed: &mut watch::Receiver<()>,
) -> Result<(), DirectoryError> {
    let buckets = destinations.keys().cloned().collect();
    let regions = || read::account(&cx.directory.local_view(), account).map(|known| known.map(|known| known.regions));
    let allowed = regions()?;
    loop {
        let mut watches: Vec<_> =
            plan::owners(cx, &buckets)?.into_iter().chain([account]).map(|id| cx.directory.watch(id)).collect();
        if plan::locate(cx, account, &buckets)? != *destinations
            || regions()? != allowed
            || plan::resends(cx, destinations)? != resends
        {
            return Ok(());
        }
        let any_account: Vec<_> = watches.iter_mut().map(|watch| watch.changed().boxed()).collect();
        // The pause limits the cost in a fleet that creates buckets all the time.
        let any_bucket = async {
            cx.env.clock.pause(QUEUES_LOOK).await;
            buckets_changed.changed().await
        };
        tokio::select! {
            _ = select_all(any_account) => {}
            Ok(()) = any_bucket => {}
        }
    }
}

/// Runs a job until a cell that was left out answers, its tickets are revoked, or the worker finds destinations that it does not know. Returns those destinations.
async fn supervise(
    cx: &Context,
    source: Source<'_>,
    destinations: &Destinations,
    health: &JobHealth,
) -> Result<BTreeSet<String>, Failure> {
    let cells = destinations.values().flatten().map(|(_, cell)| cell.clone()).collect();
    let left_out = unreachable(cx, source, &cells).await;
    let (accesses, task) = plan::job(source, destinations, &left_out);
    let mut job = cx.dispatcher.job(source.account, accesses, task);
    let mut counted = Replicated::default();
    let left_out: BTreeSet<_> = left_out.into_keys().collect();
    let mut has_returned = Box::pin(async {
        loop {
            cx.env.clock.pause(QUEUES_LOOK).await;
            if unreachable(cx, source, &left_out).await.len() < left_out.len() {
                break;
            }
        }
    });
    while counted.unknown.is_empty() {
        let (Update::Progress(report) | Update::Done(report)) = tokio::select! {
            () = &mut has_returned, if !left_out.is_empty() => break,
            update = job.next() => update?,
        };
        for (result, attempts) in report.since(&counted).into_iter().filter(|(_, attempts)| *attempts > 0) {
            metrics::counter!("bulkhead_replicas_total", "result" => result).increment(attempts);
        }
        counted = report;
        health.note(counted.trouble.as_deref());
        // A call that timed out, or one from a deposed leader, has reached the cell late.
        if counted.error_code() == Some(ErrorCode::TicketRevoked) {
            cx.env.clock.pause(QUEUES_LOOK).await;
            break;
        }
    }
    Ok(counted.unknown)
}

/// The cells for which no ticket can be issued. Any of them would keep the whole job from starting.
async fn unreachable(cx: &Context, source: Source<'_>, cells: &BTreeSet<CellId>) -> BTreeMap<CellId, Failure> {
    let probe = |cell: CellId| {
        let access = plan::sender(source, &cell);
        async move { Some((cell, cx.cells.ticket(&access, cx.env.clock.wall()).await.err()?)) }.boxed()
    };
    let probes: Vec<_> = cells.iter().cloned().map(probe).collect();
    join_all(probes).await.into_iter().flatten().collect()
}

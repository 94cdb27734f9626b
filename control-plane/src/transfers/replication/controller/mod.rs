//! Runs one [replication job](bulkhead_worker::replication::task) for each account that has rules or queued versions.
//! Runs only on the leader.
//!
//! A worker needs tickets (temporary permissions) to call cells. Invariant: a job's destinations are read after the
//! source cell has revoked the tickets of all earlier jobs, so that no worker continues with outdated destinations.

mod stalls;

use super::plan::{self, Destinations, ReplicationSource};
use crate::{
    cell_client::CellError,
    context::{Context, workers::WorkerPool},
    directory::{DirectoryError, changes::ChangeTracker, keys, read, rules::cell},
    dispatch::JobUpdate,
};
use bulkhead_model::{AccountId, CellId, api::cell::ResendReplicas, error_text::TransferErrorCode};
use bulkhead_transfer::{
    CellClient,
    call::TransferFailure,
    replication::{self, ReplicationSources},
};
use bulkhead_worker::{
    limits::standbys::{QUEUE_POLL_INTERVAL, UNROUTED_DESTINATIONS_MAX},
    replication::task::ReplicationReport,
};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{AbortHandle, BoxFuture, abortable, join_all, select_all},
    stream::FuturesUnordered,
};
use stalls::{JobHealth, StallRecorder, Stalls};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The job number that is used for a cell whose build does not support tickets, and which therefore has none to revoke.
const JOB_WITHOUT_TICKETS: u64 = 0;

/// The controller of replication. Each cell is handled independently of the others.
struct ReplicationController {
    stalls: Stalls,
    bucket_tracker: ChangeTracker,
    /// Signals that a bucket was created or deleted.
    buckets_changed: watch::Sender<()>,
}

pub fn start(cx: &Context) {
    let stalls = Stalls::default();
    let bucket_tracker = ChangeTracker::new(keys::BUCKETS, "");
    cx.start_controller(StallRecorder { cx: cx.clone(), stalls: stalls.clone(), term_started_at: cx.env.clock.now() });
    cx.start_pool_controller(ReplicationController { stalls, bucket_tracker, buckets_changed: watch::Sender::new(()) });
}

impl WorkerPool for ReplicationController {
    const NAME: &'static str = "replication";
    const RUNS_ON_HOLD: bool = true;
    type Work = CellId;
    type Error = CellError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<CellId>) -> Result<Vec<CellId>, DirectoryError> {
        if self.bucket_tracker.take_changed(&cx.directory) {
            self.buckets_changed.send_replace(());
        }
        let cells = cx.directory.local_cells()?;
        let new_cells = cells.iter().filter(|(id, record)| cell::is_routed(&record.state) && !running.contains(*id));
        Ok(new_cells.map(|(id, _)| id.clone()).collect())
    }

    fn worker(&self, cx: Context, cell: CellId) -> BoxFuture<'static, Result<(), CellError>> {
        let stalls = self.stalls.clone();
        let buckets_changed = self.buckets_changed.subscribe();
        Box::pin(async move {
            run_cell_jobs(&cx, &cell, &stalls, buckets_changed).boxed().await?;
            tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
            Ok(())
        })
    }
}

/// Runs the jobs of a cell's accounts until the cell's membership changes.
async fn run_cell_jobs(
    cx: &Context,
    id: &CellId,
    stalls: &Stalls,
    buckets_changed: watch::Receiver<()>,
) -> Result<(), CellError> {
    let nodes = cx.cell_admin.admin_addresses(id)?;
    let Some(cell_client) = cx.cell_admin.transfer_client(id, AccountId::PROBE).await? else { return Ok(()) };
    let mut jobs = BTreeMap::<AccountId, (BTreeSet<String>, AbortHandle)>::new();
    let mut running = FuturesUnordered::new();
    let mut revision = replication::sources_digest(&ReplicationSources::new());
    let mut next_sources = changed_sources(cx, &cell_client, revision).boxed();

    while cx.cell_admin.admin_addresses(id)? == nodes {
        let changed = tokio::select! {
            Some(_) = running.next() => continue,
            changed = &mut next_sources => changed,
        };

        if let Some(sources) = changed {
            revision = replication::sources_digest(&sources);
            for (_, (_, job)) in jobs.extract_if(.., |account, (buckets, _)| sources.get(account) != Some(&*buckets)) {
                job.abort();
            }

            for (account, buckets) in sources {
                jobs.entry(account).or_insert_with(|| {
                    let job = run_account_job(cx, (id, account), stalls, buckets.clone(), buckets_changed.clone());
                    let (job, handle) = abortable(job.boxed());
                    running.push(job);
                    (buckets, handle)
                });
            }
        }

        let cell_client = &cell_client;
        next_sources = cx
            .env
            .clock
            .sleep_coarse(QUEUE_POLL_INTERVAL)
            .then(move |()| changed_sources(cx, cell_client, revision))
            .boxed();
    }

    Ok(())
}

/// Lists a cell's replicating accounts, unless the cell's summary still has `known_revision`.
async fn changed_sources(cx: &Context, cell_client: &CellClient, known_revision: u64) -> Option<ReplicationSources> {
    if cx.cell_monitor.recent_report(&cell_client.cell).and_then(|report| report.replication_revision())
        == Some(known_revision)
    {
        return None;
    }
    // Ignore a failure. The jobs of a cell that is down keep running, and `bulkhead health` reports the cell.
    replication::list_sources(cell_client)
        .await
        .inspect_err(|failure| tracing::debug!(%failure, "cannot list replication rules"))
        .ok()
}

/// Keeps an account's job running, and replaces it when its destinations change.
async fn run_account_job(
    cx: &Context,
    (cell, account): (&CellId, AccountId),
    stalls: &Stalls,
    listed_buckets: BTreeSet<String>,
    mut buckets_changed: watch::Receiver<()>,
) {
    let health = stalls.job_health(cx, account, cell);
    let mut buckets = listed_buckets.clone();
    loop {
        let attempt = async {
            // Confirm leadership before revoking the old job, because a leader without a quorum could not replace it.
            cx.directory.linearizable_view().await.map_err(transient_failure)?;
            let job_number = begin_job(cx, cell, account).await?;

            // Confirm leadership again, so that a former leader does not use the new job number with its outdated
            // directory.
            cx.directory.linearizable_view().await.map_err(transient_failure)?;

            let source = ReplicationSource { cell, account, job_number };
            let destinations = plan::locate_destinations(cx, account, &buckets).map_err(transient_failure)?;
            let resends = plan::resend_requests(cx, &destinations).map_err(transient_failure)?;
            tokio::select! {
                biased;
                changed = wait_for_relocation(cx, account, &destinations, &resends, &mut buckets_changed).boxed() => {
                    changed.map(|()| BTreeSet::new()).map_err(transient_failure)
                }
                Err(error) = resend(cx, source, resends.clone()).boxed() => Err(TransferFailure::Transient(error.to_string())),
                unknown_buckets = supervise_with_retries(cx, source, &destinations, &health).boxed() => Ok(unknown_buckets),
            }
        };

        match attempt.boxed().await {
            Ok(unknown_buckets) if buckets.len() > listed_buckets.len() + UNROUTED_DESTINATIONS_MAX => {
                buckets = &listed_buckets | &unknown_buckets
            }
            Ok(unknown_buckets) => buckets.extend(unknown_buckets),
            Err(failure) => {
                health.record(Some(&failure.to_string()));
                cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            }
        }
    }
}

/// Revokes the tickets of the account's earlier jobs, and returns the number of the new job.
pub(super) async fn begin_job(cx: &Context, cell: &CellId, account: AccountId) -> Result<u64, TransferFailure> {
    if let Some(job_number) =
        cx.cell_admin.transfer_client_for_peer(cell, account, None).await?.begin_replication().await?
    {
        return Ok(job_number);
    }

    if cx.cell_admin.accepts_tickets(cell).await.map_err(|error| TransferFailure::Transient(error.to_string()))? {
        let reason = "a node cannot revoke the tickets of earlier replication jobs; upgrade the cell's nodes";
        return Err(TransferFailure::Transient(reason.into()).in_cell(cell));
    }
    Ok(JOB_WITHOUT_TICKETS)
}

/// Makes the source cell queue the versions whose replicas may be lost. The cell skips losses that it has already
/// handled.
async fn resend(cx: &Context, source: ReplicationSource<'_>, resends: Vec<ResendReplicas>) -> Result<(), CellError> {
    for mut page in resends {
        while let Some(cursor) = cx.cell_admin.resend(source.cell, source.account, &page).await? {
            page.after = Some(cursor);
        }
    }
    Ok(())
}

/// Retries the job under the same job number. This does not revoke any tickets, so an unreachable worker that has the
/// right destinations can continue for as long as no other worker can take over.
async fn supervise_with_retries(
    cx: &Context,
    source: ReplicationSource<'_>,
    destinations: &Destinations,
    health: &JobHealth,
) -> BTreeSet<String> {
    loop {
        match supervise(cx, source, destinations, health).await {
            Ok(unknown_buckets) => return unknown_buckets,
            Err(failure) => health.record(Some(&failure.to_string())),
        }
        cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
    }
}

fn transient_failure(error: DirectoryError) -> TransferFailure {
    TransferFailure::Transient(error.to_string())
}

/// Waits until the directory no longer agrees with `destinations` or `resends`, or the account's allowed regions
/// change.
async fn wait_for_relocation(
    cx: &Context,
    account: AccountId,
    destinations: &Destinations,
    resends: &[ResendReplicas],
    buckets_changed: &mut watch::Receiver<()>,
) -> Result<(), DirectoryError> {
    let buckets = destinations.keys().cloned().collect();
    let regions =
        || read::account(&cx.directory.local_view(), account).map(|record| record.map(|record| record.allowed_regions));
    let initial_regions = regions()?;
    loop {
        let mut watches: Vec<_> =
            plan::owners(cx, &buckets)?.into_iter().chain([account]).map(|id| cx.directory.watch_account(id)).collect();
        if plan::locate_destinations(cx, account, &buckets)? != *destinations
            || regions()? != initial_regions
            || plan::resend_requests(cx, destinations)? != resends
        {
            return Ok(());
        }

        let account_changes: Vec<_> = watches.iter_mut().map(|watch| watch.changed().boxed()).collect();
        // Pause first, to limit how often the destinations are looked up in a fleet that creates buckets constantly.
        let bucket_change = async {
            cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            buckets_changed.changed().await
        };

        tokio::select! {
            _ = select_all(account_changes) => {}
            Ok(()) = bucket_change => {}
        }
    }
}

/// Runs a job until a skipped cell responds again, the job's tickets are revoked, or the worker finds unknown
/// destination buckets. Returns those buckets.
async fn supervise(
    cx: &Context,
    source: ReplicationSource<'_>,
    destinations: &Destinations,
    health: &JobHealth,
) -> Result<BTreeSet<String>, TransferFailure> {
    let cells = destinations.values().flatten().map(|(_, cell)| cell.clone()).collect();
    let skipped_cells = unreachable_cells(cx, source, &cells).await;
    let (accesses, task) = plan::build_job(source, destinations, &skipped_cells);
    let mut job = cx.dispatcher.create_job(source.account, accesses, task);
    let mut last_report = ReplicationReport::default();
    let skipped_cells: BTreeSet<_> = skipped_cells.into_keys().collect();

    let mut skipped_cell_recovery = Box::pin(async {
        loop {
            cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            if unreachable_cells(cx, source, &skipped_cells).await.len() < skipped_cells.len() {
                break;
            }
        }
    });

    while last_report.unknown_buckets.is_empty() {
        let (JobUpdate::Progress(report) | JobUpdate::Done(report)) = tokio::select! {
            () = &mut skipped_cell_recovery, if !skipped_cells.is_empty() => break,
            update = job.next_update() => update?,
        };

        for (result, attempts) in report.attempts_since(&last_report).into_iter().filter(|(_, attempts)| *attempts > 0)
        {
            metrics::counter!("bulkhead_replicas_total", "result" => result).increment(attempts);
        }

        last_report = report;
        health.record(last_report.last_error.as_deref());
        // Start a new job if this one's tickets were revoked. That happens if a revocation reached the cell late:
        // either a call that timed out, or one from a former leader.
        if last_report.error_code() == Some(TransferErrorCode::TicketRevoked) {
            cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            break;
        }
    }

    Ok(last_report.unknown_buckets)
}

/// Returns the cells for which no ticket can be issued. Any of them would prevent the whole job from starting.
async fn unreachable_cells(
    cx: &Context,
    source: ReplicationSource<'_>,
    cells: &BTreeSet<CellId>,
) -> BTreeMap<CellId, TransferFailure> {
    let probe = |cell: CellId| {
        let access = plan::sender_access(source, &cell);
        async move { Some((cell, cx.cell_admin.issue_ticket(&access, cx.env.clock.wall_time()).await.err()?)) }.boxed()
    };
    let probes: Vec<_> = cells.iter().cloned().map(probe).collect();
    join_all(probes).await.into_iter().flatten().collect()
}

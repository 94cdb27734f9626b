//! Runs one [replication job](bulkhead_worker::replication::task) for each account that has replication rules or object
//! versions queued for replication. Runs only on the leader.
//!
//! A worker needs tickets (temporary permissions) to call cells. Invariant: a job's destination buckets are looked up
//! in the directory only after the source cell has revoked the tickets of all earlier jobs, so that no worker continues
//! with outdated destinations.

mod stalls;

use super::plan::{self, Destinations, ReplicationSource};
use crate::{
    cell_client::{CellError, transient_failure},
    context::{Context, task_pool::TaskPool},
    directory::{DirectoryError, change_tracking::ChangeTracker, keys, read, rules::cell},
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
use stalls::{JobHealth, StallRecorder, StalledJobs};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The controller of replication. Each cell is handled independently of the others.
struct ReplicationController {
    stalls: StalledJobs,
    bucket_tracker: ChangeTracker,
    /// Signals that a bucket was created or deleted.
    buckets_changed: watch::Sender<()>,
}

pub fn start(cx: &Context) {
    let stalls = StalledJobs::default();
    let bucket_tracker = ChangeTracker::new(keys::BUCKETS, "");
    cx.start_controller(StallRecorder { cx: cx.clone(), stalls: stalls.clone(), leader_since: cx.env.clock.now() });
    cx.start_pool_controller(ReplicationController { stalls, bucket_tracker, buckets_changed: watch::Sender::new(()) });
}

impl TaskPool for ReplicationController {
    const NAME: &'static str = "replication";
    const RUNS_ON_HOLD: bool = true;
    type Work = CellId;
    type Error = CellError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<CellId>) -> Result<Vec<CellId>, DirectoryError> {
        if self.bucket_tracker.take_has_changed(&cx.directory) {
            self.buckets_changed.send_replace(());
        }
        let cells = cx.directory.local_cells()?;
        let new_cells = cells.iter().filter(|(id, record)| cell::is_routed(&record.state) && !running.contains(*id));
        Ok(new_cells.map(|(id, _)| id.clone()).collect())
    }

    fn create_task(&self, cx: Context, cell: CellId) -> BoxFuture<'static, Result<(), CellError>> {
        let stalls = self.stalls.clone();
        let buckets_changed = self.buckets_changed.subscribe();
        Box::pin(async move {
            run_cell_jobs(&cx, &cell, &stalls, buckets_changed).boxed().await?;
            tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
            Ok(())
        })
    }
}

/// Runs the jobs of a cell's accounts until the cell's node addresses change.
async fn run_cell_jobs(
    cx: &Context,
    id: &CellId,
    stalls: &StalledJobs,
    buckets_changed: watch::Receiver<()>,
) -> Result<(), CellError> {
    let initial_addresses = cx.cell_admin.admin_addresses(id)?;
    let Some(cell_client) = cx.cell_admin.transfer_client(id, AccountId::PROBE).await? else { return Ok(()) };
    let mut jobs = BTreeMap::<AccountId, (BTreeSet<String>, AbortHandle)>::new();
    let mut running = FuturesUnordered::new();
    let mut sources_digest = replication::sources_digest(&ReplicationSources::new());
    let mut next_sources = fetch_sources_if_changed(cx, &cell_client, sources_digest).boxed();

    while cx.cell_admin.admin_addresses(id)? == initial_addresses {
        let changed_sources = tokio::select! {
            Some(_) = running.next() => continue,
            changed_sources = &mut next_sources => changed_sources,
        };

        if let Some(sources) = changed_sources {
            sources_digest = replication::sources_digest(&sources);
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
            .then(move |()| fetch_sources_if_changed(cx, cell_client, sources_digest))
            .boxed();
    }

    Ok(())
}

/// Lists a cell's replicating accounts and their destination buckets. Returns `None` if the call fails, or if the
/// cell's latest report shows that the digest of this list is still `known_digest`.
async fn fetch_sources_if_changed(
    cx: &Context,
    cell_client: &CellClient,
    known_digest: u64,
) -> Option<ReplicationSources> {
    if cx.cell_monitor.recent_report(&cell_client.cell).and_then(|report| report.replication_revision())
        == Some(known_digest)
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
    stalls: &StalledJobs,
    configured_destinations: BTreeSet<String>,
    mut buckets_changed: watch::Receiver<()>,
) {
    let health = stalls.job_health(cx, account, cell);
    let mut buckets = configured_destinations.clone();
    loop {
        let attempt = async {
            // Confirm leadership before revoking the old job, because a leader without a quorum could not replace it.
            cx.directory.linearizable_view().await.map_err(transient_failure)?;
            let cell_client = cx.cell_admin.transfer_client_for_peer(cell, account, None).await?;
            let job_number = cell_client.begin_replication().await?;

            // Confirm leadership again, so that a former leader does not start a job under the new job number with
            // destinations from its outdated directory.
            cx.directory.linearizable_view().await.map_err(transient_failure)?;

            let source = ReplicationSource { cell, account, job_number };
            let destinations = plan::locate_destinations(cx, account, &buckets).map_err(transient_failure)?;
            let resend_requests = plan::resend_requests(cx, &destinations).map_err(transient_failure)?;
            tokio::select! {
                biased;
                changed = wait_for_destination_change(cx, account, &destinations, &resend_requests, &mut buckets_changed).boxed() => {
                    changed.map(|()| BTreeSet::new()).map_err(transient_failure)
                }
                Err(error) = requeue_lost_replicas(cx, source, resend_requests.clone()).boxed() => Err(transient_failure(error)),
                unrouted_buckets = run_job_with_retries(cx, source, &destinations, &health).boxed() => Ok(unrouted_buckets),
            }
        };

        match attempt.boxed().await {
            Ok(unrouted_buckets) if buckets.len() > configured_destinations.len() + UNROUTED_DESTINATIONS_MAX => {
                buckets = &configured_destinations | &unrouted_buckets
            }
            Ok(unrouted_buckets) => buckets.extend(unrouted_buckets),
            Err(failure) => {
                health.record(Some(&failure.to_string()));
                cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            }
        }
    }
}

/// Makes the source cell queue again the object versions whose replicas a destination bucket may have lost. The cell
/// skips losses that it has already handled.
async fn requeue_lost_replicas(
    cx: &Context,
    source: ReplicationSource<'_>,
    resend_requests: Vec<ResendReplicas>,
) -> Result<(), CellError> {
    for mut request in resend_requests {
        while let Some(cursor) = cx.cell_admin.resend_replicas(source.cell, source.account, &request).await? {
            request.after = Some(cursor);
        }
    }
    Ok(())
}

/// Runs the job, and retries it under the same job number after a failure. Returns the buckets that the worker needed
/// but that are not in `destinations`. A retry does not revoke any tickets, so a worker that the control plane cannot
/// reach keeps replicating to the right destinations until another worker can take over.
async fn run_job_with_retries(
    cx: &Context,
    source: ReplicationSource<'_>,
    destinations: &Destinations,
    health: &JobHealth,
) -> BTreeSet<String> {
    loop {
        match run_and_monitor_job(cx, source, destinations, health).await {
            Ok(unrouted_buckets) => return unrouted_buckets,
            Err(failure) => health.record(Some(&failure.to_string())),
        }
        cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
    }
}

/// Waits until the directory no longer agrees with `destinations` or `resend_requests`, or the account's allowed
/// regions change.
async fn wait_for_destination_change(
    cx: &Context,
    account: AccountId,
    destinations: &Destinations,
    resend_requests: &[ResendReplicas],
    buckets_changed: &mut watch::Receiver<()>,
) -> Result<(), DirectoryError> {
    let buckets = destinations.keys().cloned().collect();
    let regions =
        || read::account(&cx.directory.local_view(), account).map(|record| record.map(|record| record.allowed_regions));
    let initial_regions = regions()?;
    loop {
        let mut watches: Vec<_> = plan::bucket_owners(cx, &buckets)?
            .into_iter()
            .chain([account])
            .map(|id| cx.directory.watch_account(id))
            .collect();
        if plan::locate_destinations(cx, account, &buckets)? != *destinations
            || regions()? != initial_regions
            || plan::resend_requests(cx, destinations)? != resend_requests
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

/// Runs a job until a destination cell that was skipped as unreachable responds again, the job's tickets are revoked,
/// or the worker finds versions for buckets that are not in `destinations`. Returns those buckets.
async fn run_and_monitor_job(
    cx: &Context,
    source: ReplicationSource<'_>,
    destinations: &Destinations,
    health: &JobHealth,
) -> Result<BTreeSet<String>, TransferFailure> {
    let cells = destinations.values().flatten().map(|(_, cell)| cell.clone()).collect();
    let skipped_cells = unreachable_cells(cx, source, &cells).await;
    let (accesses, task) = plan::build_job(source, destinations, &skipped_cells);
    let mut job = cx.transfer_dispatcher.create_job(source.account, accesses, task);
    let mut last_report = ReplicationReport::default();
    let skipped_cells: BTreeSet<_> = skipped_cells.into_keys().collect();

    let mut wait_for_skipped_cell = Box::pin(async {
        loop {
            cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            if unreachable_cells(cx, source, &skipped_cells).await.len() < skipped_cells.len() {
                break;
            }
        }
    });

    while last_report.unrouted_buckets.is_empty() {
        let (JobUpdate::Progress(report) | JobUpdate::Done(report)) = tokio::select! {
            () = &mut wait_for_skipped_cell, if !skipped_cells.is_empty() => break,
            update = job.next_update() => update?,
        };

        for (result, attempts) in report.attempts_since(&last_report).into_iter().filter(|(_, attempts)| *attempts > 0)
        {
            metrics::counter!("bulkhead_replicas_total", "result" => result).increment(attempts);
        }

        last_report = report;
        health.record(last_report.last_error.as_deref());
        // Start a new job if this one's tickets were revoked. That happens if a revocation reached the cell late,
        // because the call had timed out or came from a former leader.
        if last_report.code == Some(TransferErrorCode::TicketRevoked) {
            cx.env.clock.sleep_coarse(QUEUE_POLL_INTERVAL).await;
            break;
        }
    }

    Ok(last_report.unrouted_buckets)
}

/// Returns the cells for which no ticket can be issued. Any of them would prevent the whole job from starting.
async fn unreachable_cells(
    cx: &Context,
    source: ReplicationSource<'_>,
    cells: &BTreeSet<CellId>,
) -> BTreeMap<CellId, TransferFailure> {
    let try_issue_ticket = |cell: CellId| {
        let access = plan::sender_access(source, &cell);
        async move { Some((cell, cx.cell_admin.issue_ticket(&access, cx.env.clock.wall_time()).await.err()?)) }.boxed()
    };
    let ticket_attempts: Vec<_> = cells.iter().cloned().map(try_issue_ticket).collect();
    join_all(ticket_attempts).await.into_iter().flatten().collect()
}

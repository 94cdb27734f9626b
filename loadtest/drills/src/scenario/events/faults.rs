//! `events`: uploads objects while processes are killed and the account moves, then compares the uploads, their bucket
//! notification events and the stored objects.
//!
//! No upload is retried, because the event of a second attempt would hide the loss of the first. Uploads continue until
//! every fault has happened.

use super::{
    cluster_options, consumer::Consumers, create_notification_queues, is_transient, ledger::EventLedger, new_session,
    queue_depth, retry,
};
use crate::{
    faults::{Victims, outage},
    limits::{
        CONSUMERS_PER_QUEUE, EVENTS_MOVE_TIMEOUT, OBJECT_OPERATION_TIMEOUT, STATUS_POLL_INTERVAL, UPLOAD_PAUSE_MAX,
    },
    scenario::runner::{Fixture, Scenario},
    service_under_test::ServiceOptions,
};
use anyhow::{Context as _, ensure};
use bulkhead_api::MoveState;
use bulkhead_loadtest::{
    client::{ListQuery, PutRequest},
    clock,
    fleet::ProcessRole,
    limits::POLL_INTERVAL,
};
use bulkhead_model::CellId;
use clap::{Args, value_parser};
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::{cell::Cell, collections::BTreeSet, sync::Arc, time::Duration};

/// The key prefix whose events are consumed immediately.
const CONSUMED_IMMEDIATELY_PREFIX: &str = "live";
/// The key prefix whose events are consumed only at the end, so that their queue holds messages during every fault.
const BACKLOG_PREFIX: &str = "backlog";

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: ServiceOptions,
    /// Minimum number of acknowledged uploads
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(100..=1_000_000))]
    uploads: u32,
    /// Number of clients that upload
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..=256))]
    clients: u16,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill(Victims),
    KillConsumers,
    Move,
}

/// The faults to inject, spread evenly over the uploads.
const FAULTS: [Fault; 9] = [
    Fault::Kill(Victims::Follower),
    Fault::Kill(Victims::Leader),
    Fault::Kill(Victims::Routers),
    Fault::KillConsumers,
    Fault::Move,
    Fault::Kill(Victims::Leader),
    Fault::KillConsumers,
    Fault::Kill(Victims::Routers),
    Fault::Kill(Victims::AllNodes),
];

struct TestRun<'r> {
    options: &'r Options,
    fixture: &'r Fixture,
    ledger: Arc<Mutex<EventLedger>>,
    upload_attempts: Cell<u64>,
    /// The number of upload attempts when the account move started. `None` if no move is in progress.
    attempts_at_move_start: Cell<Option<u64>>,
    is_finished: Cell<bool>,
}

/// Runs the test on a temporary cluster.
///
/// # Errors
/// Fails if an event or an object is missing, a fault could not be injected, or progress stops.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    // Both cells store three copies of each upload, in their logs and indexes.
    let required_disk_bytes = u64::from(options.uploads) * (24 << 10);
    let scenario = Scenario::new("events", cluster_options(), 0).requiring_bytes(required_disk_bytes);
    scenario.run(&options.service, async |fixture| run_test(options, fixture).await).await
}

async fn run_test(options: &Options, fixture: &Fixture) -> anyhow::Result<()> {
    let [immediate_queue_url, backlog_queue_url] =
        create_notification_queues(fixture, [CONSUMED_IMMEDIATELY_PREFIX, BACKLOG_PREFIX]).await?;
    let test_run = TestRun {
        options,
        fixture,
        ledger: Arc::default(),
        upload_attempts: Cell::new(0),
        attempts_at_move_start: Cell::new(None),
        is_finished: Cell::new(false),
    };

    let mut consumers = Consumers::default();
    test_run.start_consumers(&mut consumers, &immediate_queue_url)?;
    let uploads = try_join_all((0..options.clients).map(|_| test_run.upload_until_finished()));
    futures::future::try_join(uploads, test_run.inject_faults(&mut consumers, &immediate_queue_url)).await?;
    test_run.start_consumers(&mut consumers, &backlog_queue_url)?;
    test_run.wait_until_empty(&backlog_queue_url).await?;
    test_run.wait_until_empty(&immediate_queue_url).await?;
    consumers.kill().await?;

    let mut session = new_session(&fixture.account.target);
    let query = ListQuery { bucket: &fixture.account.bucket, ..ListQuery::default() };
    let listed_objects = retry("listing the bucket", async || session.list_all(&query).await).await?.objects;
    let stored_objects: BTreeSet<_> =
        listed_objects.into_iter().map(|object| (object.key, object.etag.replace('"', ""))).collect();
    let ledger = test_run.ledger.lock();
    println!(
        "{} uploads acknowledged; failed uploads: {:?}",
        ledger.acknowledged_uploads.len(),
        ledger.upload_failures
    );

    println!(
        "{} objects, {} events, {} duplicate deliveries",
        stored_objects.len(),
        ledger.events.len(),
        ledger.duplicate_deliveries
    );

    let violations = ledger.violations(&stored_objects);
    ensure!(violations.is_empty(), "{}", violations.join("; "));
    println!("events passed");
    Ok(())
}

impl TestRun<'_> {
    async fn upload_until_finished(&self) -> anyhow::Result<()> {
        let mut session = new_session(&self.fixture.account.target);
        while !self.is_finished.get() {
            if let Some(pause) = self.upload_pause() {
                tokio::time::sleep(pause).await;
            }

            let number = self.upload_attempts.replace(self.upload_attempts.get() + 1);
            let key = format!(
                "{}-{number}",
                if number.is_multiple_of(10) { BACKLOG_PREFIX } else { CONSUMED_IMMEDIATELY_PREFIX }
            );
            // A few objects are too large for the index, and are stored as chunks.
            let bytes = if number.is_multiple_of(99) { 32 << 10 } else { 1 << 10 };
            let outcome =
                session.put(&PutRequest::with_generated_content(&self.fixture.account.bucket, &key, 1, bytes)).await;

            if let Some(failure) = outcome.failure_label().filter(|_| is_transient(&outcome)) {
                *self.ledger.lock().upload_failures.entry(failure).or_default() += 1;
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                let etag = outcome.require_ok("uploading")?.etag.replace('"', "");
                self.ledger.lock().acknowledged_uploads.insert((key, etag));
            }
        }

        Ok(())
    }

    /// Returns the pause before the next upload, if any. A move may never catch up while the clients saturate the
    /// machine. So if a move lasts for more uploads than are planned between two faults, the clients gradually slow
    /// down.
    fn upload_pause(&self) -> Option<Duration> {
        let uploads_between_faults = u64::from(self.options.uploads) / (FAULTS.len() as u64 + 1);
        let excess_uploads =
            self.upload_attempts.get().checked_sub(self.attempts_at_move_start.get()? + uploads_between_faults)?;
        Some(Duration::from_millis(excess_uploads * 1000 / uploads_between_faults).min(UPLOAD_PAUSE_MAX))
    }

    fn start_consumers(&self, consumers: &mut Consumers, queue_url: &str) -> anyhow::Result<()> {
        (0..CONSUMERS_PER_QUEUE).try_for_each(|_| {
            consumers.start(&self.fixture.account.target, &["--queue", queue_url], self.ledger.clone())
        })
    }

    async fn inject_faults(&self, consumers: &mut Consumers, queue_url: &str) -> anyhow::Result<()> {
        let mut cell = self.fixture.cell.clone();
        let total = self.options.uploads as usize;
        let started_at = clock::now();
        for (index, fault) in FAULTS.into_iter().enumerate() {
            self.wait_until_acknowledged(total * (index + 1) / (FAULTS.len() + 1)).await?;
            let (uploads, events) = self.upload_and_event_counts();
            let elapsed = clock::now() - started_at;
            let fault_report = match fault {
                Fault::Kill(servers) => self.kill_servers(servers, &cell).await,
                Fault::KillConsumers => self.kill_consumers(consumers, queue_url).await,
                Fault::Move => self.move_account(&mut cell).await,
            };

            let fault_report = fault_report.with_context(|| format!("{fault:?} after {uploads} uploads"))?;
            println!("{elapsed:.0?}, {uploads} uploads, {events} events: {fault_report}");
        }

        self.wait_until_acknowledged(total).await?;
        self.is_finished.set(true);
        Ok(())
    }

    /// The numbers of acknowledged uploads and of processed events.
    fn upload_and_event_counts(&self) -> (usize, usize) {
        let ledger = self.ledger.lock();
        (ledger.acknowledged_uploads.len(), ledger.events.len())
    }

    /// Waits until at least one new event has been processed, and more uploads have been acknowledged than could have
    /// been in flight at the start. This shows that new uploads succeed.
    async fn wait_for_progress(&self) -> anyhow::Result<()> {
        let before = self.upload_and_event_counts();
        let has_advanced = async || {
            let (uploads, events) = self.upload_and_event_counts();
            uploads > before.0 + usize::from(self.options.clients) && events > before.1
        };

        if !clock::wait_until(OBJECT_OPERATION_TIMEOUT, has_advanced).await {
            let after = self.upload_and_event_counts();
            let failures = &self.ledger.lock().upload_failures;
            anyhow::bail!(
                "uploads and events went from {before:?} to only {after:?} in {OBJECT_OPERATION_TIMEOUT:?}: \
                 {failures:?}"
            );
        }

        Ok(())
    }

    async fn wait_until_acknowledged(&self, uploads: usize) -> anyhow::Result<()> {
        self.wait_for_progress().await?;
        while self.upload_and_event_counts().0 < uploads {
            self.wait_for_progress().await?;
        }
        Ok(())
    }

    async fn wait_until_empty(&self, queue_url: &str) -> anyhow::Result<()> {
        let mut session = new_session(&self.fixture.account.target);
        let mut min_depth = usize::MAX;
        let mut last_progress_at = clock::now();
        loop {
            match queue_depth(&mut session, queue_url).await? {
                0 => return Ok(()),
                remaining if remaining < min_depth => (min_depth, last_progress_at) = (remaining, clock::now()),
                remaining => ensure!(
                    clock::now() - last_progress_at < OBJECT_OPERATION_TIMEOUT,
                    "{remaining} messages are stuck in {queue_url}"
                ),
            }

            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    async fn kill_servers(&self, servers: Victims, cell: &CellId) -> anyhow::Result<String> {
        let cluster = &self.fixture.cluster;
        let processes = servers.find(cluster, cell).await?;
        outage::kill(cluster, &processes).await?;
        if servers.is_one_node() {
            self.wait_for_progress().await?;
        }

        let names = outage::names(&processes);
        outage::restart(cluster, &names).await?;
        Ok(format!("killed {servers} ({})", names.join(", ")))
    }

    /// Kills and restarts the consumers. In between, starts one consumer that never deletes messages, and kills it once
    /// it has received a new event. Its events go to a separate ledger, so the test passes only if the queue delivers
    /// them again.
    async fn kill_consumers(&self, consumers: &mut Consumers, queue_url: &str) -> anyhow::Result<String> {
        consumers.kill().await?;
        let separate_ledger = Arc::<Mutex<EventLedger>>::default();
        consumers.start(&self.fixture.account.target, &["--queue", queue_url, "--keep"], separate_ledger.clone())?;

        let unprocessed_count = || separate_ledger.lock().events.difference(&self.ledger.lock().events).count();
        ensure!(
            clock::wait_until(OBJECT_OPERATION_TIMEOUT, async || unprocessed_count() > 0).await,
            "the consumer received no event"
        );

        consumers.kill().await?;
        let fault_report =
            format!("killed the consumers, one of them with {} unprocessed messages", unprocessed_count());
        self.start_consumers(consumers, queue_url)?;
        Ok(fault_report)
    }

    /// Moves the account out of `cell`, and sets `cell` to the destination.
    async fn move_account(&self, cell: &mut CellId) -> anyhow::Result<String> {
        let started_at = clock::now();
        let nodes = self.fixture.cluster.processes_with_role(ProcessRole::Cell, None).await?;
        let target_cell = nodes
            .into_iter()
            .filter_map(|process| process.cell)
            .find(|other| *other != *cell)
            .context("no second cell")?;

        self.fixture.account_command(&["move"], &["--to", target_cell.as_str(), "--wait=0"]).await?;
        self.attempts_at_move_start.set(Some(self.upload_attempts.get()));
        loop {
            let account_move = self.fixture.account_move(cell).await?.context("the move is not listed")?;
            let elapsed = clock::now() - started_at;
            if account_move.state == MoveState::Done {
                *cell = target_cell;
                self.attempts_at_move_start.set(None);
                return Ok(format!("moved the account from {} to {cell} in {elapsed:.0?}", account_move.from));
            }

            ensure!(
                account_move.state != MoveState::Failed && elapsed < EVENTS_MOVE_TIMEOUT,
                "the move did not finish: {account_move:?}"
            );
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}

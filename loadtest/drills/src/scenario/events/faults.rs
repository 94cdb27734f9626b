//! `events`: uploads objects while processes are killed and the account moves, then compares uploads, events and objects.
//!
//! No upload is retried, because the event of a second attempt would hide the loss of the first. Uploads continue until every fault has happened.

use super::{cluster_options, connect, consumer::Consumers, depth, is_transient, ledger::Ledger, retry, subscribe};
use crate::{
    faults::Victim,
    limits::{CONSUMERS, EVENTS_MOVE_TIMEOUT, LOOK, OBJECT_TIMEOUT, UPLOAD_PAUSE_MAX},
    scenario::stage::Stage,
    settings::Service,
};
use anyhow::{Context as _, ensure};
use bulkhead_api::{MoveState, Moves};
use bulkhead_loadtest::{
    client::{ListQuery, Put},
    clock,
    fleet::Role,
    limits::{POLL, RESTART_TIMEOUT},
};
use bulkhead_model::CellId;
use clap::{Args, value_parser};
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::{cell::Cell, collections::BTreeSet, sync::Arc, time::Duration};

/// The key prefix whose events are consumed at once.
const LIVE: &str = "live";
/// The key prefix whose events are consumed only at the end, so that every fault hits waiting messages.
const BACKLOG: &str = "backlog";

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: Service,
    /// Minimum number of acknowledged uploads
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(100..=1_000_000))]
    uploads: u32,
    /// Number of clients that upload
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..=256))]
    clients: u16,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill(Servers),
    KillConsumers,
    Move,
}

#[derive(Debug, Clone, Copy)]
enum Servers {
    Follower,
    Leader,
    AllNodes,
    Routers,
}

/// Spread evenly over the uploads.
const FAULTS: [Fault; 9] = [
    Fault::Kill(Servers::Follower),
    Fault::Kill(Servers::Leader),
    Fault::Kill(Servers::Routers),
    Fault::KillConsumers,
    Fault::Move,
    Fault::Kill(Servers::Leader),
    Fault::KillConsumers,
    Fault::Kill(Servers::Routers),
    Fault::Kill(Servers::AllNodes),
];

struct Run<'r> {
    options: &'r Options,
    stage: &'r Stage,
    ledger: Arc<Mutex<Ledger>>,
    attempts: Cell<u64>,
    /// While the account moves, the number of attempts before the move.
    moving_since: Cell<Option<u64>>,
    is_finished: Cell<bool>,
}

/// Runs the test on a private cluster.
///
/// # Errors
/// When an event or an object is missing, a fault did not happen, or progress stops.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    // Both cells store three copies of each upload, in their logs and indexes.
    let disk_bytes = u64::from(options.uploads) * (24 << 10);
    let mut stage = Stage::open(&options.service, cluster_options(), "events", 0, disk_bytes).await?;
    stage.play(async |stage| play(options, stage).await).await
}

async fn play(options: &Options, stage: &Stage) -> anyhow::Result<()> {
    let [live, backlog] = subscribe(stage, [LIVE, BACKLOG]).await?;
    let run = Run {
        options,
        stage,
        ledger: Arc::default(),
        attempts: Cell::new(0),
        moving_since: Cell::new(None),
        is_finished: Cell::new(false),
    };
    let mut consumers = Consumers::default();
    run.consume(&mut consumers, &live)?;
    let uploads = try_join_all((0..options.clients).map(|_| run.upload()));
    futures::future::try_join(uploads, run.inject_faults(&mut consumers, &live)).await?;
    run.consume(&mut consumers, &backlog)?;
    run.until_empty(&backlog).await?;
    run.until_empty(&live).await?;
    consumers.kill().await?;

    let mut session = connect(&stage.target);
    let query = ListQuery { bucket: &stage.bucket, ..ListQuery::default() };
    let listed = retry("listing the bucket", async || session.list(&query).await).await?.objects;
    let stored: BTreeSet<_> = listed.into_iter().map(|object| (object.key, object.etag.replace('"', ""))).collect();
    let ledger = run.ledger.lock();
    println!("{} uploads acknowledged; failed uploads: {:?}", ledger.acknowledged.len(), ledger.failures);
    println!("{} objects, {} events, {} duplicate deliveries", stored.len(), ledger.events.len(), ledger.duplicates);
    let violations = ledger.violations(&stored);
    ensure!(violations.is_empty(), "{}", violations.join("; "));
    println!("events passed");
    Ok(())
}

impl Run<'_> {
    async fn upload(&self) -> anyhow::Result<()> {
        let mut session = connect(&self.stage.target);
        while !self.is_finished.get() {
            if let Some(pause) = self.backoff() {
                tokio::time::sleep(pause).await;
            }
            let number = self.attempts.replace(self.attempts.get() + 1);
            let key = format!("{}-{number}", if number.is_multiple_of(10) { BACKLOG } else { LIVE });
            // A few objects are too large for the index, and are stored as chunks.
            let bytes = if number.is_multiple_of(99) { 32 << 10 } else { 1 << 10 };
            let outcome = session.put(&Put::generated(&self.stage.bucket, &key, 1, bytes)).await;
            if let Some(failure) = outcome.failure().filter(|_| is_transient(&outcome)) {
                *self.ledger.lock().failures.entry(failure).or_default() += 1;
                tokio::time::sleep(POLL).await;
            } else {
                let etag = outcome.required("uploading")?.etag.replace('"', "");
                self.ledger.lock().acknowledged.insert((key, etag));
            }
        }
        Ok(())
    }

    /// A move may not catch up while clients saturate the machine. Once it has lasted for its share of the uploads, the clients gradually slow down.
    fn backoff(&self) -> Option<Duration> {
        let share = u64::from(self.options.uploads) / (FAULTS.len() as u64 + 1);
        let excess = self.attempts.get().checked_sub(self.moving_since.get()? + share)?;
        Some(Duration::from_millis(excess * 1000 / share).min(UPLOAD_PAUSE_MAX))
    }

    fn consume(&self, consumers: &mut Consumers, queue: &str) -> anyhow::Result<()> {
        (0..CONSUMERS).try_for_each(|_| consumers.start(&self.stage.target, &["--queue", queue], self.ledger.clone()))
    }

    async fn inject_faults(&self, consumers: &mut Consumers, queue: &str) -> anyhow::Result<()> {
        let mut cell = self.stage.cell.clone();
        let total = self.options.uploads as usize;
        let begun = clock::now();
        for (index, fault) in FAULTS.into_iter().enumerate() {
            self.until_acknowledged(total * (index + 1) / (FAULTS.len() + 1)).await?;
            let (uploads, events) = self.progress();
            let at = clock::now() - begun;
            let report = match fault {
                Fault::Kill(servers) => self.kill_servers(servers, &cell).await,
                Fault::KillConsumers => self.kill_consumers(consumers, queue).await,
                Fault::Move => self.move_account(&mut cell).await,
            };
            let report = report.with_context(|| format!("{fault:?} after {uploads} uploads"))?;
            println!("{at:.0?}, {uploads} uploads, {events} events: {report}");
        }
        self.until_acknowledged(total).await?;
        self.is_finished.set(true);
        Ok(())
    }

    /// The numbers of acknowledged uploads and of processed events.
    fn progress(&self) -> (usize, usize) {
        let ledger = self.ledger.lock();
        (ledger.acknowledged.len(), ledger.events.len())
    }

    /// Waits for a new event, and for more acknowledgements than the uploads in flight can explain.
    async fn expect_progress(&self) -> anyhow::Result<()> {
        let before = self.progress();
        let has_advanced = async || {
            let (uploads, events) = self.progress();
            uploads > before.0 + usize::from(self.options.clients) && events > before.1
        };
        if !clock::wait_until(OBJECT_TIMEOUT, has_advanced).await {
            let after = self.progress();
            let failures = &self.ledger.lock().failures;
            anyhow::bail!(
                "uploads and events went from {before:?} to only {after:?} in {OBJECT_TIMEOUT:?}: {failures:?}"
            );
        }
        Ok(())
    }

    async fn until_acknowledged(&self, uploads: usize) -> anyhow::Result<()> {
        self.expect_progress().await?;
        while self.progress().0 < uploads {
            self.expect_progress().await?;
        }
        Ok(())
    }

    async fn until_empty(&self, queue: &str) -> anyhow::Result<()> {
        let mut session = connect(&self.stage.target);
        let mut fewest = usize::MAX;
        let mut since = clock::now();
        loop {
            match depth(&mut session, queue).await? {
                0 => return Ok(()),
                left if left < fewest => (fewest, since) = (left, clock::now()),
                left => ensure!(clock::now() - since < OBJECT_TIMEOUT, "{left} messages are stuck in {queue}"),
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn kill_servers(&self, servers: Servers, cell: &CellId) -> anyhow::Result<String> {
        let cluster = &self.stage.cluster;
        let nodes = cluster.of(Role::Cell, Some(cell)).await?;
        let leader = cluster.wait_for_leader(cell, RESTART_TIMEOUT).await?;
        let (what, rows) = match servers {
            Servers::Follower => {
                ("a follower", nodes.into_iter().filter(|row| row.name != leader.name).take(1).collect())
            }
            Servers::Leader => ("the leader", vec![leader]),
            Servers::AllNodes => ("all nodes", nodes),
            Servers::Routers => ("the routers", cluster.of(Role::Router, None).await?),
        };
        let victims = rows.iter().map(Victim::identify).collect::<Result<Vec<_>, _>>()?;
        let names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
        ensure!(!names.is_empty(), "the fleet has no such process");
        cluster.kill(&names).await?;
        try_join_all(victims.iter().map(|victim| victim.gone(RESTART_TIMEOUT))).await?;
        if matches!(servers, Servers::Follower | Servers::Leader) {
            self.expect_progress().await?;
        }
        cluster.start_all(&names).await?;
        cluster.expect_ready(RESTART_TIMEOUT, "not ready after the restart").await?;
        Ok(format!("killed {what} ({})", names.join(", ")))
    }

    /// Kills the consumers, and then one more that is known to hold unprocessed messages. Those count only if they are delivered again.
    async fn kill_consumers(&self, consumers: &mut Consumers, queue: &str) -> anyhow::Result<String> {
        consumers.kill().await?;
        let held = Arc::<Mutex<Ledger>>::default();
        consumers.start(&self.stage.target, &["--queue", queue, "--keep"], held.clone())?;
        let unprocessed = || held.lock().events.difference(&self.ledger.lock().events).count();
        ensure!(clock::wait_until(OBJECT_TIMEOUT, async || unprocessed() > 0).await, "the consumer received no event");
        consumers.kill().await?;
        let report = format!("killed the consumers, one of them with {} unprocessed messages", unprocessed());
        self.consume(consumers, queue)?;
        Ok(report)
    }

    /// Moves the account out of `cell`, and sets `cell` to the destination.
    async fn move_account(&self, cell: &mut CellId) -> anyhow::Result<String> {
        let Stage { cluster, account, .. } = self.stage;
        let begun = clock::now();
        let nodes = cluster.of(Role::Cell, None).await?;
        let to =
            nodes.into_iter().filter_map(|row| row.cell).find(|other| *other != *cell).context("no second cell")?;
        cluster.command(&["account", "move", &account.to_string(), "--to", to.as_str(), "--wait=0"]).await?;
        self.moving_since.set(Some(self.attempts.get()));
        loop {
            let all: Moves = serde_json::from_str(&cluster.command(&["account", "moves", "--json"]).await?)?;
            let own = all.moves.into_iter().find(|one| one.account_id == *account).context("the move is not listed")?;
            let took = clock::now() - begun;
            if own.state == MoveState::Done {
                *cell = to;
                self.moving_since.set(None);
                return Ok(format!("moved the account from {} to {cell} in {took:.0?}", own.from));
            }
            ensure!(own.state != MoveState::Failed && took < EVENTS_MOVE_TIMEOUT, "the move did not finish: {own:?}");
            tokio::time::sleep(LOOK).await;
        }
    }
}

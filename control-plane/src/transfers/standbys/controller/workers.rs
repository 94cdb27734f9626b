//! Runs a worker for every standby, and for every failover that is under way.

use super::{failovers, keep};
use crate::{
    cell_client::CellError,
    context::{Context, controller::Controller, workers::Workers},
    directory::{
        read,
        record::moves::{Phase, Purpose},
    },
    limits::RECONCILE_INTERVAL,
    transfers::moves,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::jobs::{Job, Progress};
use futures::FutureExt as _;
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Standby(AccountId, CellId),
    Failover(AccountId),
}

/// The controller of standbys and failovers.
pub struct Standbys {
    cx: Context,
    /// Bounds how many accounts are read in full at a time.
    inspections: Arc<Semaphore>,
    workers: Workers<Work>,
}

impl Standbys {
    pub fn new(cx: Context, inspections: Arc<Semaphore>) -> Self {
        Self { cx, inspections, workers: Workers::default() }
    }
}

impl Job for Standbys {
    const NAME: &'static str = "standbys";
    const RETRY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let due = due(&self.cx.directory.local_view());
        for work in due.iter().flatten() {
            self.workers.start(work.clone(), |work| run(self.cx.clone(), work, Arc::clone(&self.inspections)));
        }
        self.workers.run(&self.cx.env.clock, &self.cx.wake, RECONCILE_INTERVAL).await?;
        due.map(|_| Duration::ZERO).map_err(|error| error.to_string())
    }

    fn progress(&self) -> Progress {
        self.workers.progress()
    }
}

impl Controller for Standbys {
    const RUNS_ON_HOLD: bool = true;

    fn suspend(&mut self) {
        self.workers = Workers::default();
    }
}

fn due(view: &dyn Reader) -> Result<Vec<Work>, StoreError> {
    let failovers =
        moves::read::all_running(view)?.into_iter().filter(|(_, record)| record.purpose == Purpose::Failover);
    let mut due: Vec<Work> = failovers.map(|(account, _)| Work::Failover(account)).collect();
    let is_on_hold = read::is_on_hold(view)?;
    for ((account, cell), copy) in read::moves::all_copies(view)? {
        // While a recovery waits for cells, standbys only follow.
        let follows = matches!(copy.phase(), Some(Phase::Copying | Phase::Following));
        if copy.standby.is_some() && (!is_on_hold || follows && read::account(view, account)?.is_some()) {
            due.push(Work::Standby(account, cell));
        }
    }
    Ok(due)
}

async fn run(cx: Context, work: Work, inspections: Arc<Semaphore>) -> Result<(), CellError> {
    match &work {
        Work::Standby(account, cell) => keep(&cx, (*account, cell), &inspections).boxed().await,
        Work::Failover(account) => failovers::finish(&cx, *account).boxed().await,
    }
}

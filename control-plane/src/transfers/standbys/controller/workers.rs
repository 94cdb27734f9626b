//! Runs a future for every standby, and for every failover that is under way.

use super::{failovers, keep};
use crate::{
    cell_client::CellError,
    context::{Context, workers::Pool},
    directory::{
        DirectoryError,
        read::{self, moves::CopyId},
        record::moves::{Phase, Purpose},
    },
    limits::standbys::{COMPARISONS_AT_ONCE, COMPARISONS_PAUSE},
    transfers::{
        moves::{self, controller::jobs::DueCopies},
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::InSync;
use bulkhead_model::{AccountId, CellId, Epoch};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::Semaphore;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Standby(AccountId, CellId),
    Failover(AccountId),
    RecordComparisons,
}

/// Successful comparisons that the directory does not have yet, each with the epoch at which its copy began.
pub(super) type Comparisons = Mutex<BTreeMap<CopyId, (Epoch, InSync)>>;

/// The controller of standbys and failovers.
pub struct Standbys {
    /// Bounds how many accounts are read in full at a time.
    inspections: Arc<Semaphore>,
    copies: DueCopies,
    comparisons: Arc<Comparisons>,
}

impl Standbys {
    pub fn new(inspections: Arc<Semaphore>) -> Self {
        Self { inspections, copies: DueCopies::default(), comparisons: Arc::default() }
    }
}

impl Pool for Standbys {
    const NAME: &'static str = "standbys";
    const RUNS_ON_HOLD: bool = true;
    type Work = Work;
    type Error = CellError;

    fn due(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = &cx.directory.local_view();
        let failovers =
            moves::read::all_running(view)?.into_iter().filter(|(_, record)| record.purpose == Purpose::Failover);
        let mut due: Vec<Work> = failovers.map(|(account, _)| Work::Failover(account)).collect();
        let is_on_hold = read::is_on_hold(view)?;
        due.extend((!self.comparisons.lock().is_empty()).then_some(Work::RecordComparisons));
        let copies = self.copies.take(cx, |(account, cell)| running.contains(&Work::Standby(account, cell)))?;
        if is_on_hold {
            // The standbys that are skipped below must be found again.
            self.copies.reset();
        }
        for ((account, cell), copy) in copies {
            // While a recovery waits for cells, no standby is deleted or rebuilt.
            let is_kept = matches!(copy.phase(), Some(Phase::Copying | Phase::Following | Phase::Deposed));
            if copy.standby.is_some() && (!is_on_hold || is_kept && read::account(view, account)?.is_some()) {
                due.push(Work::Standby(account, cell));
            }
        }
        Ok(due)
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), CellError>> {
        let inspections = Arc::clone(&self.inspections);
        let comparisons = Arc::clone(&self.comparisons);
        match work {
            Work::Standby(account, cell) => self.copies.run((account, cell.clone()), async move {
                keep(&cx, (account, &cell), &inspections, &comparisons).boxed().await
            }),
            Work::Failover(account) => async move { failovers::finish(&cx, account).boxed().await }.boxed(),
            Work::RecordComparisons => async move { record(&cx, &comparisons).await }.boxed(),
        }
    }

    fn reset(&mut self) {
        self.copies.reset();
        self.comparisons.lock().clear();
    }
}

/// Writes the pending comparisons in batches. After a failure, the standbys look older until their next comparison.
async fn record(cx: &Context, comparisons: &Comparisons) -> Result<(), CellError> {
    let pending: Vec<_> = std::mem::take(&mut *comparisons.lock()).into_iter().collect();
    for batch in pending.chunks(COMPARISONS_AT_ONCE) {
        cx.directory.propose(StandbyCommand::NoteInSync { standbys: batch.to_vec() }).await?;
    }
    tokio::time::sleep(COMPARISONS_PAUSE).await;
    Ok(())
}

//! Runs a future for every standby, and for every failover that is in progress.

use super::{failovers, maintain_standby};
use crate::{
    cell_client::CellError,
    context::{Context, workers::WorkerPool},
    directory::{
        DirectoryError,
        read::{self, moves::CopyId},
        record::moves::{MovePurpose, StandbyPhase},
    },
    limits::standbys::{COMPARISONS_PAUSE, COMPARISONS_PER_COMMAND},
    transfers::{
        moves::{self, controller::jobs::DueCopies},
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::SyncPoint;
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

/// Successful digest comparisons that are not yet recorded in the directory, each with the epoch at which its copy
/// started.
pub(super) type PendingSyncPoints = Mutex<BTreeMap<CopyId, (Epoch, SyncPoint)>>;

/// The controller of standbys and failovers.
pub struct StandbyController {
    /// Bounds how many accounts are read in full at a time.
    inspection_permits: Arc<Semaphore>,
    copies: DueCopies,
    comparisons: Arc<PendingSyncPoints>,
}

impl StandbyController {
    pub fn new(inspection_permits: Arc<Semaphore>) -> Self {
        Self { inspection_permits, copies: DueCopies::default(), comparisons: Arc::default() }
    }
}

impl WorkerPool for StandbyController {
    const NAME: &'static str = "standbys";
    const RUNS_ON_HOLD: bool = true;
    type Work = Work;
    type Error = CellError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = &cx.directory.local_view();
        let failovers =
            moves::read::running_moves(view)?.into_iter().filter(|(_, record)| record.purpose == MovePurpose::Failover);
        let mut due: Vec<Work> = failovers.map(|(account, _)| Work::Failover(account)).collect();
        let is_on_hold = read::is_on_hold(view)?;
        due.extend((!self.comparisons.lock().is_empty()).then_some(Work::RecordComparisons));

        let copies = self.copies.take_idle(cx, |(account, cell)| running.contains(&Work::Standby(account, cell)))?;
        if is_on_hold {
            // Reset the tracker, so that the standbys that are skipped below are found again after the recovery.
            self.copies.mark_all_due();
        }

        for ((account, cell), copy) in copies {
            // While a recovery waits for cells, no standby is deleted or rebuilt.
            let is_in_use = matches!(
                copy.standby_phase(),
                Some(StandbyPhase::Copying | StandbyPhase::Following | StandbyPhase::Deposed)
            );
            if copy.standby.is_some() && (!is_on_hold || is_in_use && read::account(view, account)?.is_some()) {
                due.push(Work::Standby(account, cell));
            }
        }

        Ok(due)
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), CellError>> {
        let inspection_permits = Arc::clone(&self.inspection_permits);
        let comparisons = Arc::clone(&self.comparisons);
        match work {
            Work::Standby(account, cell) => self.copies.requeue_when_done((account, cell.clone()), async move {
                maintain_standby(&cx, (account, &cell), &inspection_permits, &comparisons).boxed().await
            }),
            Work::Failover(account) => async move { failovers::finish(&cx, account).boxed().await }.boxed(),
            Work::RecordComparisons => async move { record_comparisons(&cx, &comparisons).await }.boxed(),
        }
    }

    fn reset(&mut self) {
        self.copies.mark_all_due();
        self.comparisons.lock().clear();
    }
}

/// Writes the pending comparisons to the directory in batches. After a failure, the standbys' sync points stay outdated
/// until their next comparison.
async fn record_comparisons(cx: &Context, comparisons: &PendingSyncPoints) -> Result<(), CellError> {
    let pending: Vec<_> = std::mem::take(&mut *comparisons.lock()).into_iter().collect();
    for batch in pending.chunks(COMPARISONS_PER_COMMAND) {
        cx.directory.propose(StandbyCommand::NoteInSync { standbys: batch.to_vec() }).await?;
    }
    tokio::time::sleep(COMPARISONS_PAUSE).await;
    Ok(())
}

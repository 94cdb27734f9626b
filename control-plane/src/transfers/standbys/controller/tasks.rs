//! Runs a background task for every standby, and for every failover that is in progress.

use super::{failovers, maintain_standby};
use crate::{
    cell_client::CellError,
    context::{Context, task_pool::TaskPool},
    directory::{
        DirectoryError,
        read::{self, moves::CopyId},
        record::moves::{MovePurpose, StandbyPhase},
    },
    limits::standbys::{SYNC_POINT_BATCH_PAUSE, SYNC_POINTS_PER_COMMAND},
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
    RecordSyncPoints,
}

/// The sync points (results of successful digest comparisons) that are not yet recorded in the directory, each with the
/// epoch at which its copy started.
pub(super) type PendingSyncPoints = Mutex<BTreeMap<CopyId, (Epoch, SyncPoint)>>;

/// The controller of standbys and failovers.
pub struct StandbyController {
    /// Limits the number of accounts whose data is verified at the same time.
    verification_permits: Arc<Semaphore>,
    due_copies: DueCopies,
    pending_sync_points: Arc<PendingSyncPoints>,
}

impl StandbyController {
    pub fn new(verification_permits: Arc<Semaphore>) -> Self {
        Self { verification_permits, due_copies: DueCopies::default(), pending_sync_points: Arc::default() }
    }
}

impl TaskPool for StandbyController {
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
        due.extend((!self.pending_sync_points.lock().is_empty()).then_some(Work::RecordSyncPoints));

        let copies =
            self.due_copies.take_not_running(cx, |(account, cell)| running.contains(&Work::Standby(account, cell)))?;
        if is_on_hold {
            // Mark all copies as due again, so that the standbys that are skipped below are picked up when the hold
            // ends.
            self.due_copies.mark_all_due();
        }

        for ((account, cell), copy) in copies {
            // While the directory is on hold after a recovery, no standby is deleted or rebuilt.
            let may_run_during_hold = matches!(
                copy.standby_phase(),
                Some(StandbyPhase::Copying | StandbyPhase::Following | StandbyPhase::Deposed)
            );
            if copy.standby.is_some() && (!is_on_hold || may_run_during_hold && read::account(view, account)?.is_some())
            {
                due.push(Work::Standby(account, cell));
            }
        }

        Ok(due)
    }

    fn create_task(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), CellError>> {
        let verification_permits = Arc::clone(&self.verification_permits);
        let pending_sync_points = Arc::clone(&self.pending_sync_points);
        match work {
            Work::Standby(account, cell) => self.due_copies.requeue_when_done((account, cell.clone()), async move {
                maintain_standby(&cx, (account, &cell), &verification_permits, &pending_sync_points).boxed().await
            }),
            Work::Failover(account) => async move { failovers::finish(&cx, account).boxed().await }.boxed(),
            Work::RecordSyncPoints => async move { record_sync_points(&cx, &pending_sync_points).await }.boxed(),
        }
    }

    fn reset(&mut self) {
        self.due_copies.mark_all_due();
        self.pending_sync_points.lock().clear();
    }
}

/// Writes the pending sync points to the directory in batches. After a failure, the recorded sync points stay outdated
/// until the next digest comparison.
async fn record_sync_points(cx: &Context, pending_sync_points: &PendingSyncPoints) -> Result<(), CellError> {
    let pending: Vec<_> = std::mem::take(&mut *pending_sync_points.lock()).into_iter().collect();
    for batch in pending.chunks(SYNC_POINTS_PER_COMMAND) {
        cx.directory.propose(StandbyCommand::RecordSyncPoints { standbys: batch.to_vec() }).await?;
    }
    tokio::time::sleep(SYNC_POINT_BATCH_PAUSE).await;
    Ok(())
}

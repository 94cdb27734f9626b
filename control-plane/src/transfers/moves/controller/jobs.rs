//! Starts the jobs of moves, kept copies and standbys, and finds the copies that no controller is working on.

use crate::{
    cell_client::tickets::Access,
    context::Context,
    directory::{
        changes::{Change, Tracker},
        keys,
        read::{self, moves::CopyId},
        record::moves::CopyRecord,
    },
    dispatch::{Job, Update},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{
    CellClient, Move, ProgressStream, Workers,
    call::{self, Failure},
    copier::CopyAccount,
    ticket::Grant,
};
use bulkhead_worker::task::Task;
use futures::{StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

/// Creates a job that transfers data between two cells. Each cell is told its peer, so that it can encrypt secrets for
/// that peer.
pub fn job_between_cells<T: Task>(
    cx: &Context,
    account: AccountId,
    [from, to]: [(&CellId, Grant); 2],
    task: T,
) -> Job<T> {
    let source = Access { cell: from.0.clone(), account, grant: from.1, peer: Some(to.0.clone()) };
    let target = Access { cell: to.0.clone(), account, grant: to.1, peer: Some(from.0.clone()) };
    cx.dispatcher.job(account, vec![source, target], task)
}

/// Creates a job that sends transfer pages to the copy that started at `copy_epoch`.
///
/// The caller must first start the job's series (the range of page numbers that the copy accepts), and then check that
/// the directory still wants the job. Otherwise this job's series could supersede that of a concurrent failover.
pub fn export_job<T: Task>(
    cx: &Context,
    account: AccountId,
    (from, to): (&CellId, &CellId),
    copy_epoch: Epoch,
    task: T,
) -> Job<T> {
    let grants = [
        (from, Grant::Export { feed_consumer: call::feed_consumer_name(to) }),
        (to, Grant::Import { start_epoch: copy_epoch }),
    ];
    job_between_cells(cx, account, grants, task)
}

/// Waits for a job's next report, without distinguishing progress from the final report. Use it for jobs whose reports
/// themselves say whether the job has finished. Cancel-safe.
pub async fn next_report<T: Task>(job: &mut Job<T>) -> Result<T::Report, Failure> {
    let (Update::Progress(report) | Update::Done(report)) = job.next().await?;
    Ok(report)
}

/// A callback that switches an account's standbys from following the first cell to following the second.
pub type TransferStandbys =
    for<'a> fn(&'a Context, &'a CellClient, &'a CellClient) -> BoxFuture<'a, anyhow::Result<()>>;

pub(super) struct MoveWorkers {
    pub transfer_standbys: TransferStandbys,
    pub cx: Context,
    pub account: AccountId,
}

impl Workers for MoveWorkers {
    fn start(&self, state: &Move, task: CopyAccount) -> Result<ProgressStream, Failure> {
        let running_move = read::moves::running_move(&self.cx.directory.local_view(), self.account);
        if running_move
            .map_err(|error| Failure::Transient(error.to_string()))?
            .is_none_or(|record| record.state != *state)
        {
            return Err(Failure::Transient("the move has changed".into()));
        }

        let job = export_job(&self.cx, self.account, (&state.from, &state.to), state.start_epoch, task);
        Ok(stream::unfold(job, |mut job| async move { Some((next_report(&mut job).await, job)) }).boxed())
    }

    fn transfer_standbys<'a>(&'a self, source: &'a CellClient, target: &'a CellClient) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) = (self.transfer_standbys)(&self.cx, source, target).await {
                tracing::warn!(account = %self.account, %error, "a standby cannot follow the move and will be rebuilt");
            }
        })
    }

    fn paired_clients<'a>(
        &'a self,
        Move { from, to, .. }: &'a Move,
    ) -> BoxFuture<'a, Result<(CellClient, CellClient), Failure>> {
        Box::pin(async move {
            let source = self.cx.cells.paired_client(from, self.account, Some(to)).await?;
            Ok((source, self.cx.cells.paired_client(to, self.account, Some(from)).await?))
        })
    }
}

/// Finds the copies that need work, without a scan. A copy becomes due only when its record changes or the future that
/// works on it finishes.
pub struct DueCopies {
    tracker: Tracker,
    candidates: Arc<Mutex<BTreeSet<CopyId>>>,
}

impl Default for DueCopies {
    fn default() -> Self {
        Self { tracker: Tracker::new(keys::META, keys::COPIES), candidates: Arc::default() }
    }
}

impl DueCopies {
    /// Removes and returns the candidates that no future is working on.
    pub fn take(
        &mut self,
        cx: &Context,
        is_running: impl Fn(CopyId) -> bool,
    ) -> Result<Vec<(CopyId, CopyRecord)>, StoreError> {
        let mut candidates = self.candidates.lock();
        self.tracker.update(&cx.directory, |change| {
            if let Change::Row { key, .. } = change {
                candidates.extend(Some(read::moves::parse_copy_id(key)?).filter(|id| !is_running(id.clone())));
            }
            Ok(())
        })?;

        let view = cx.directory.local_view();
        let mut due = Vec::new();
        for id in candidates.iter().filter(|id| !is_running((*id).clone())) {
            due.extend(read::moves::copy(&view, id.0, &id.1)?.map(|record| (id.clone(), record)));
        }

        candidates.retain(|id| is_running(id.clone()));
        Ok(due)
    }

    /// Wraps `work`, so that the copy becomes a candidate again when `work` finishes.
    pub fn track<T>(&self, id: CopyId, work: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
        let candidates = Arc::clone(&self.candidates);
        let work = Box::pin(work);
        Box::pin(async move {
            let output = work.await;
            candidates.lock().insert(id);
            output
        })
    }

    /// Makes every copy a candidate.
    pub fn reset(&mut self) {
        self.tracker.reset();
    }
}

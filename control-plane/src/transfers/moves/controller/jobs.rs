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
use bulkhead_moves::{
    Link, Move, Reports, Workers,
    call::{self, Failure},
    copier::CopyAccount,
    ticket::Grant,
};
use bulkhead_replica::StoreError;
use bulkhead_worker::task::Task;
use futures::{StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

/// A job between two cells, which seal secrets to each other.
pub fn between<T: Task>(cx: &Context, account: AccountId, [from, to]: [(&CellId, Grant); 2], task: T) -> Job<T> {
    let source = Access { cell: from.0.clone(), account, grant: from.1, peer: Some(to.0.clone()) };
    let target = Access { cell: to.0.clone(), account, grant: to.1, peer: Some(from.0.clone()) };
    cx.dispatcher.job(account, vec![source, target], task)
}

/// A job that sends pages to the copy `began`.
///
/// Check the directory after beginning the job's series and before calling this. Otherwise the series could be newer than that of a failover.
pub fn to_copy<T: Task>(
    cx: &Context,
    account: AccountId,
    (from, to): (&CellId, &CellId),
    began: Epoch,
    task: T,
) -> Job<T> {
    let grants = [(from, Grant::Export { follower: call::follower(to) }), (to, Grant::Import { began })];
    between(cx, account, grants, task)
}

/// The next report of a job whose reports themselves show whether it has finished. Cancel-safe.
pub async fn report<T: Task>(job: &mut Job<T>) -> Result<T::Report, Failure> {
    let (Update::Progress(report) | Update::Done(report)) = job.next().await?;
    Ok(report)
}

/// Lets the standbys of an account follow it from the first cell to the second.
pub type TransferStandbys = for<'a> fn(&'a Context, &'a Link, &'a Link) -> BoxFuture<'a, anyhow::Result<()>>;

pub(super) struct MoveWorkers {
    pub transfer_standbys: TransferStandbys,
    pub cx: Context,
    pub account: AccountId,
}

impl Workers for MoveWorkers {
    fn start(&self, now: &Move, task: CopyAccount) -> Result<Reports, Failure> {
        let stored = read::moves::running(&self.cx.directory.local_view(), self.account);
        if stored.map_err(|error| Failure::Transient(error.to_string()))?.is_none_or(|record| record.state != *now) {
            return Err(Failure::Transient("the move has changed".into()));
        }
        let job = to_copy(&self.cx, self.account, (&now.from, &now.to), now.began, task);
        Ok(stream::unfold(job, |mut job| async move { Some((report(&mut job).await, job)) }).boxed())
    }

    fn transfer_standbys<'a>(&'a self, source: &'a Link, target: &'a Link) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) = (self.transfer_standbys)(&self.cx, source, target).await {
                tracing::warn!(account = %self.account, %error, "a standby cannot follow the move and will be rebuilt");
            }
        })
    }

    fn paired<'a>(&'a self, Move { from, to, .. }: &'a Move) -> BoxFuture<'a, Result<(Link, Link), Failure>> {
        Box::pin(async move {
            let source = self.cx.cells.paired_link(from, self.account, Some(to)).await?;
            Ok((source, self.cx.cells.paired_link(to, self.account, Some(from)).await?))
        })
    }
}

/// Finds a pool's due copies without a scan. A copy becomes due only when its record changes or its future ends.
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
    /// Returns each candidate once, when it is not running.
    pub fn take(
        &mut self,
        cx: &Context,
        is_running: impl Fn(CopyId) -> bool,
    ) -> Result<Vec<(CopyId, CopyRecord)>, StoreError> {
        let mut candidates = self.candidates.lock();
        self.tracker.update(&cx.directory, |change| {
            if let Change::Row { key, .. } = change {
                candidates.extend(Some(read::moves::copy_id(key)?).filter(|id| !is_running(id.clone())));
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

    /// Makes the copy a candidate again when its future ends.
    pub fn run<T>(&self, id: CopyId, work: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
        let candidates = Arc::clone(&self.candidates);
        let work = Box::pin(work);
        Box::pin(async move {
            let ended = work.await;
            candidates.lock().insert(id);
            ended
        })
    }

    /// Makes every copy a candidate.
    pub fn reset(&mut self) {
        self.tracker.reset();
    }
}

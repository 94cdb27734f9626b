//! Starts the jobs of moves, kept copies and standbys, and finds the copies that no controller is working on.

use crate::{
    context::Context,
    directory::{
        change_tracking::{ChangeTracker, TableChange},
        keys,
        read::{self, moves::CopyId},
        record::moves::CopyRecord,
    },
    dispatch::{Job, JobUpdate},
    transfers::moves::plan::jobs::create_job_between_cells,
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{
    CellClient, Move, ProgressStream, TransferWorkers,
    call::{self, TransferFailure},
    copier::CopyAccountJob,
    signed_digests::{DigestKey, DigestSigner},
    terms::JobTerms,
    ticket::TicketGrant,
};
use bulkhead_worker::task::Task;
use futures::{StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

/// Creates a job that sends pages of the account's data to the copy that started at `copy_epoch`. With
/// `digest_key`, both cells sign their digests.
///
/// The caller must first begin the job's import session, which makes the copy reject the pages of all earlier sessions,
/// and then check that the directory's record of the copy is unchanged. Otherwise this job's session could supersede
/// that of a concurrent failover.
pub fn create_export_job<T: Task>(
    cx: &Context,
    account: AccountId,
    (from, to): (&CellId, &CellId),
    copy_epoch: Epoch,
    digest_key: Option<DigestKey>,
    task: T,
) -> Job<T> {
    let grants = [
        (from, TicketGrant::Export { feed_consumer: call::feed_consumer_name(to) }),
        (to, TicketGrant::Import { start_epoch: copy_epoch }),
    ];
    let terms = [DigestSigner::Primary, DigestSigner::Standby]
        .map(|signer| digest_key.map(|key| JobTerms::SignedDigests(key, signer)));
    create_job_between_cells(cx, account, grants, terms, task)
}

/// Waits for a job's next report, without distinguishing progress from the final report. Use it for jobs whose reports
/// themselves say whether the job has finished. Cancel-safe.
pub async fn next_report<T: Task>(job: &mut Job<T>) -> Result<T::Report, TransferFailure> {
    let (JobUpdate::Progress(report) | JobUpdate::Done(report)) = job.next_update().await?;
    Ok(report)
}

/// A callback that switches an account's standbys from following the first cell to following the second.
pub type ChangeStandbySourceFn =
    for<'a> fn(&'a Context, &'a CellClient, &'a CellClient) -> BoxFuture<'a, anyhow::Result<()>>;

pub(super) struct MoveWorkers {
    pub change_standby_source: ChangeStandbySourceFn,
    pub cx: Context,
    pub account: AccountId,
}

impl TransferWorkers for MoveWorkers {
    fn start(&self, state: &Move, task: CopyAccountJob) -> Result<ProgressStream, TransferFailure> {
        let running_move = read::moves::running_move(&self.cx.directory.local_view(), self.account);
        if running_move
            .map_err(|error| TransferFailure::Transient(error.to_string()))?
            .is_none_or(|record| record.state != *state)
        {
            return Err(TransferFailure::Transient("the move has changed".into()));
        }

        let job = create_export_job(&self.cx, self.account, (&state.from, &state.to), state.start_epoch, None, task);
        Ok(stream::unfold(job, |mut job| async move { Some((next_report(&mut job).await, job)) }).boxed())
    }

    fn hand_over_standbys<'a>(&'a self, source: &'a CellClient, target: &'a CellClient) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) = (self.change_standby_source)(&self.cx, source, target).await {
                tracing::warn!(account = %self.account, %error, "a standby cannot follow the move and will be rebuilt");
            }
        })
    }

    fn clients_with_peer_keys<'a>(
        &'a self,
        Move { from, to, .. }: &'a Move,
    ) -> BoxFuture<'a, Result<(CellClient, CellClient), TransferFailure>> {
        Box::pin(async move {
            let source = self.cx.cell_admin.transfer_client_for_peer(from, self.account, Some(to)).await?;
            Ok((source, self.cx.cell_admin.transfer_client_for_peer(to, self.account, Some(from)).await?))
        })
    }
}

/// Finds the account copies that need work, without scanning all of them. A copy becomes due only when its directory
/// record changes or the future that works on it finishes.
pub struct DueCopies {
    tracker: ChangeTracker,
    due_ids: Arc<Mutex<BTreeSet<CopyId>>>,
}

impl Default for DueCopies {
    fn default() -> Self {
        Self { tracker: ChangeTracker::new(keys::META, keys::COPY_PREFIX), due_ids: Arc::default() }
    }
}

impl DueCopies {
    /// Removes and returns the due copies for which `is_running` returns false.
    pub fn take_not_running(
        &mut self,
        cx: &Context,
        is_running: impl Fn(CopyId) -> bool,
    ) -> Result<Vec<(CopyId, CopyRecord)>, StoreError> {
        let mut due_ids = self.due_ids.lock();
        self.tracker.visit_changes(&cx.directory, |change| {
            if let TableChange::Row { key, .. } = change {
                due_ids.extend(Some(read::moves::parse_copy_id(key)?).filter(|id| !is_running(id.clone())));
            }
            Ok(())
        })?;

        let view = cx.directory.local_view();
        let mut due = Vec::new();
        for id in due_ids.iter().filter(|id| !is_running((*id).clone())) {
            due.extend(read::moves::account_copy(&view, id.0, &id.1)?.map(|record| (id.clone(), record)));
        }

        due_ids.retain(|id| is_running(id.clone()));
        Ok(due)
    }

    /// Wraps `work`, so that the copy becomes due again when `work` finishes.
    pub fn requeue_when_done<T>(
        &self,
        id: CopyId,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let due_ids = Arc::clone(&self.due_ids);
        let work = Box::pin(work);
        Box::pin(async move {
            let output = work.await;
            due_ids.lock().insert(id);
            output
        })
    }

    /// Makes every copy due.
    pub fn mark_all_due(&mut self) {
        self.tracker.reset();
    }
}

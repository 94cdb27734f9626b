//! Keeps the copy that a move leaves in the source cell (the kept copy) up to date, and deletes it when it expires.
//!
//! A copy is deleted only after [`super::discard_proofs`] has proved that this loses no data.

use super::{discard_proofs::DeletionSafetyCheck, jobs};
use crate::{
    accounts::plan::{copy_failure::CopyFailure, lost_changes},
    cell_client::CellError,
    context::{Context, task_pool::FailureStreak},
    directory::{
        DirectoryError, read,
        record::moves::{CopyRecord, CopyState},
    },
    dispatch::Job,
    limits::COPY_EXPIRY_CHECK_INTERVAL,
    transfers::moves::{command::MoveCommand, plan::residency},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_transfer::{
    CellClient,
    call::{self, Call, TransferFailure},
    copy_deletion::{self, DiscardProof},
    import_session::ImportSession,
};
use bulkhead_worker::{limits::COPY_RETRY_PAUSE, moves::task::UpdateKeptCopy};
use futures::FutureExt as _;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The next action that a kept copy needs.
#[derive(Debug, PartialEq, Eq)]
enum CopyAction {
    KeepUpToDate,
    DiscardIfSafe,
    /// Wait for an operator to release the copy. The account was lost and restored after this copy was made, so the
    /// copy may have data that is missing from the account.
    AwaitOperatorRelease,
    /// Check whether the copy has changes that the account has lost. This applies to a copy that is no longer kept up
    /// to date.
    CheckForLostChanges,
    Nothing,
}

/// The current state of a copy according to the directory.
#[derive(PartialEq)]
struct ObservedCopy {
    record: CopyRecord,
    /// The account's cell.
    current_cell: Option<CellId>,
    action: CopyAction,
}

fn observe_copy(cx: &Context, account: AccountId, cell: &CellId) -> Result<Option<ObservedCopy>, DirectoryError> {
    let view = cx.directory.local_view();
    let Some(record) = read::moves::account_copy(&view, account, cell)?.filter(|copy| copy.standby.is_none()) else {
        return Ok(None);
    };
    let (current_cell, epoch) = read::account(&view, account)?.map(|entry| (entry.cell, entry.epoch)).unzip();

    let is_cell_out_of_service = |id| {
        Ok::<_, DirectoryError>(
            !read::cell(&view, id)?.is_some_and(|entry| crate::directory::rules::cell::should_run(&entry.state)),
        )
    };

    let is_due_for_deletion =
        record.expires_at <= cx.env.clock.expiry_time() || read::moves::drain(&view, cell)?.is_some();
    let action = match &current_cell {
        _ if record.state == CopyState::Unwanted || is_cell_out_of_service(cell)? => CopyAction::DiscardIfSafe,
        None => CopyAction::DiscardIfSafe,
        Some(current_cell) if is_cell_out_of_service(current_cell)? => CopyAction::DiscardIfSafe,
        Some(_) if read::moves::running_move(&view, account)?.is_some() => CopyAction::Nothing,
        Some(_) if is_due_for_deletion && epoch.is_some_and(|epoch| record.predates_account_loss(epoch)) => {
            CopyAction::AwaitOperatorRelease
        }
        Some(_) if is_due_for_deletion => CopyAction::DiscardIfSafe,
        Some(_) if record.state == CopyState::Following => CopyAction::KeepUpToDate,
        Some(_) => CopyAction::CheckForLostChanges,
    };

    Ok(Some(ObservedCopy { record, current_cell, action }))
}

/// Waits until a copy's record changes or the copy needs a different action.
async fn wait_for_change(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    observed: &ObservedCopy,
) -> Result<(), DirectoryError> {
    let mut account_watch = cx.directory.watch_account(account);
    loop {
        let time_left = observed
            .record
            .expires_at
            .0
            .checked_sub(cx.env.clock.expiry_time().0)
            .map(|ms| Duration::from_millis(ms.max(1)));
        if observe_copy(cx, account, cell)?.as_ref() != Some(observed) {
            return Ok(());
        }

        tokio::select! {
            biased;
            () = account_watch.changed() => {}
            () = tokio::time::sleep(time_left.unwrap_or(Duration::MAX).min(COPY_EXPIRY_CHECK_INTERVAL)) => {}
        }
    }
}

/// Keeps a kept copy up to date, and deletes it when it expires. Returns once the copy no longer exists.
pub(super) async fn maintain_copy(
    cx: &Context,
    (account, cell): (AccountId, &CellId),
    verification_permits: &Semaphore,
) -> Result<(), CellError> {
    let mut maintainer = CopyMaintainer {
        cx,
        account,
        cell,
        safety_check: DeletionSafetyCheck::new(cx, verification_permits),
        job: None,
    };
    let mut failure_streak = FailureStreak::default();
    while let Some(observed) = observe_copy(cx, account, cell)? {
        let copy_epoch = observed.record.start_epoch;
        let record_state = |state, last_error| {
            cx.propose(MoveCommand::RecordCopyState { account, cell: cell.clone(), copy_epoch, state, last_error })
        };
        match maintainer.step(&observed).await? {
            Ok(()) if failure_streak.record_success() && observed.record.last_error.is_some() => {
                record_state(observed.record.state, None).await?
            }
            Ok(()) => {}
            // A permanent failure marks the copy as stale, but only if the directory still says that it should be kept
            // up to date. Such a failure is also reported briefly, and harmlessly, when the account starts another
            // move.
            Err(failure @ CopyFailure::Transfer(TransferFailure::Permanent(_)))
                if observed.action == CopyAction::KeepUpToDate
                    && observe_copy(cx, account, cell)?
                        .is_some_and(|latest| latest.action == CopyAction::KeepUpToDate) =>
            {
                record_state(CopyState::Stale, Some(failure.to_reason(&cx.directory))).await?;
            }
            Err(failure) => {
                let should_report =
                    failure_streak.record_failure(&cx.env.clock) || matches!(failure, CopyFailure::DecisionNeeded(_));
                if should_report && observed.record.error_text() != Some(failure.to_string()) {
                    tracing::warn!(%account, %cell, %failure, "could not update or delete a kept copy");
                    record_state(observed.record.state, Some(failure.to_reason(&cx.directory))).await?;
                }
                tokio::time::sleep(COPY_RETRY_PAUSE).await;
            }
        }
    }

    Ok(())
}

struct CopyMaintainer<'a> {
    cx: &'a Context,
    account: AccountId,
    cell: &'a CellId,
    safety_check: DeletionSafetyCheck<'a>,
    /// The job that updates the copy, and the copy's starting epoch. `None` after a failure.
    job: Option<(Epoch, Job<UpdateKeptCopy>)>,
}

impl CopyMaintainer<'_> {
    async fn step(&mut self, observed: &ObservedCopy) -> Result<Result<(), CopyFailure>, CellError> {
        let cx = self.cx;
        let account = self.account;
        let copy_epoch = observed.record.start_epoch;
        let copy_client = cx.cell_admin.transfer_client(self.cell, account).await?;
        let serving_client = match &observed.current_cell {
            Some(current_cell) => cx.cell_admin.transfer_client(current_cell, account).await?,
            None => None,
        };

        // Keep updating a copy that is due for deletion. Proving that the deletion is safe may take a long time, and a
        // failover needs a recent copy until then.
        let should_update = observed.record.state == CopyState::Following
            && matches!(observed.action, CopyAction::KeepUpToDate | CopyAction::DiscardIfSafe);
        let clients = serving_client.as_ref().zip(copy_client.as_ref()).filter(|_| should_update);
        self.job.take_if(|(job_epoch, _)| clients.is_none() || *job_epoch != copy_epoch);

        let start_result = match clients {
            Some(clients) if self.job.is_none() => self.start_job(observed, clients).boxed().await?,
            Some(_) | None => Ok(()),
        };

        match (&observed.action, &serving_client, &copy_client) {
            (CopyAction::KeepUpToDate, ..) if start_result.is_err() => {
                return Ok(start_result.map_err(CopyFailure::from));
            }
            (CopyAction::DiscardIfSafe, _, Some(copy_client)) => {
                let update_future = async {
                    let mut outcome = start_result;
                    loop {
                        if let Err(failure) = outcome {
                            tracing::debug!(%account, %failure, "could not update a copy that is due for deletion");
                        }
                        outcome = next_report(&mut self.job).await;
                    }
                };

                let proof_result = tokio::select! {
                    biased;
                    proof_result = self.safety_check.advance(copy_client).boxed() => proof_result?,
                    never = update_future.boxed() => never,
                };

                return match proof_result {
                    Ok(Some(proof)) => {
                        self.discard(observed, serving_client.as_ref(), Some((copy_client, proof))).await
                    }
                    other_result => Ok(other_result.map(drop)),
                };
            }
            // The copy's cell is written off, so only the directory's record of the copy has to be deleted.
            (CopyAction::DiscardIfSafe, _, None) => {
                return self.discard(observed, serving_client.as_ref(), None).await;
            }
            (CopyAction::AwaitOperatorRelease, ..) => {
                return Ok(Err(CopyFailure::DecisionNeeded(format!(
                    "this copy may have data that was lost when the account was written off and restored; to delete \
                     the copy, run `bulkhead account moves release {account}`"
                ))));
            }
            (CopyAction::CheckForLostChanges, Some(serving_client), Some(copy_client)) => {
                return check_for_lost_changes(cx, observed, serving_client, copy_client).boxed().await;
            }
            (CopyAction::KeepUpToDate | CopyAction::CheckForLostChanges | CopyAction::Nothing, ..) => tokio::select! {
                biased;
                changed = wait_for_change(cx, account, self.cell, observed) => changed?,
                outcome = next_report(&mut self.job) => return Ok(outcome.map_err(CopyFailure::from)),
            },
        }

        Ok(Ok(()))
    }

    async fn start_job(
        &mut self,
        observed: &ObservedCopy,
        (serving_client, copy_client): (&CellClient, &CellClient),
    ) -> Result<Result<(), TransferFailure>, CellError> {
        let cx = self.cx;
        let account = self.account;
        let copy_epoch = observed.record.start_epoch;
        if let Err(failure) = residency::check_region(cx, account, self.cell) {
            return Ok(Err(failure));
        }

        let task = match ImportSession::begin(copy_client, copy_epoch).await {
            Ok(import_session) => UpdateKeptCopy { import_session },
            Err(failure) => return Ok(Err(failure)),
        };

        if observe_copy(cx, account, self.cell)?.as_ref() != Some(observed) {
            return Ok(Err(TransferFailure::Transient("the copy's record has changed".into())));
        }

        self.job = Some((
            copy_epoch,
            jobs::create_export_job(cx, account, (&serving_client.cell, self.cell), copy_epoch, None, task),
        ));
        Ok(Ok(()))
    }

    async fn discard(
        &mut self,
        observed: &ObservedCopy,
        serving_client: Option<&CellClient>,
        copy: Option<(&CellClient, DiscardProof)>,
    ) -> Result<Result<(), CopyFailure>, CellError> {
        let account = self.account;
        let cell = self.cell.clone();
        let copy_epoch = observed.record.start_epoch;
        self.job = None;

        // Mark the copy as unwanted first, so that no move can reuse it. Then read the record again, because a move or
        // failover that started in the meantime may already have taken the copy over.
        let state = CopyState::Unwanted;
        let last_error = observed.record.last_error.clone();
        self.cx
            .propose(MoveCommand::RecordCopyState { account, cell: cell.clone(), copy_epoch, state, last_error })
            .await?;

        let record = read::moves::account_copy(&self.cx.directory.linearizable_view().await?, account, &cell)
            .map_err(DirectoryError::from)?;
        if record.is_none_or(|record| record.start_epoch != copy_epoch) {
            return Ok(Ok(()));
        }

        let deletion = async {
            if let Some(serving_client) = serving_client {
                serving_client
                    .call::<()>(&Call::RemoveFeedConsumer { feed_consumer: call::feed_consumer_name(&cell) })
                    .await?;
            }
            match copy {
                Some((copy_client, proof)) => {
                    copy_deletion::delete_copy_up_to_epoch(copy_client, copy_epoch, proof).await
                }
                None => Ok(()),
            }
        };

        if let Err(failure) = deletion.await {
            return Ok(Err(failure.into()));
        }

        tracing::info!(%account, %cell, "a copy of an account was deleted");
        self.cx.propose(MoveCommand::DeleteCopyRecord { account, cell, copy_epoch }).await?;
        Ok(Ok(()))
    }
}

/// Returns a failure if a stale copy has changes that are missing from the account in its current cell.
async fn check_for_lost_changes(
    cx: &Context,
    observed: &ObservedCopy,
    serving_client: &CellClient,
    copy_client: &CellClient,
) -> Result<Result<(), CopyFailure>, CellError> {
    let CopyRecord { start_epoch: copy_epoch, state, .. } = observed.record;
    let result = lost_changes::check_safe_to_discard(cx, copy_client, serving_client).await;

    if result.is_ok() && observed.record.needs_operator_decision() {
        let cell = copy_client.cell.clone();
        cx.propose(MoveCommand::RecordCopyState {
            account: copy_client.account,
            cell,
            copy_epoch,
            state,
            last_error: None,
        })
        .await?;
    } else if result.is_ok() {
        wait_for_change(cx, copy_client.account, &copy_client.cell, observed).await?;
    }
    Ok(result)
}

/// Waits for the next report of the job that updates the copy, or forever if there is no job. Drops the job after a
/// failure. Cancel-safe.
async fn next_report(job_slot: &mut Option<(Epoch, Job<UpdateKeptCopy>)>) -> Result<(), TransferFailure> {
    let Some((_, job)) = job_slot else { return std::future::pending().await };
    let outcome =
        jobs::next_report(job).await.and_then(|round_result| round_result.map_err(TransferFailure::Transient));
    outcome.inspect_err(|_| *job_slot = None)
}

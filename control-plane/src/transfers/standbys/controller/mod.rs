//! Maintains a standby (a continuously updated copy of an account in another region). Prepares the account's cell and
//! the standby's cell, and runs a worker job that sends the changes. Every minute, the two cells' digests (checksums of
//! the account's data) are compared, and a match is recorded as a *sync point*.

mod deposed_cells;
mod failovers;
pub mod source_change;
pub mod tasks;
#[cfg(test)]
mod tests;
mod update_job;
pub mod written_off;

use super::{command::StandbyCommand, plan::client_for_returned_cell};
use crate::{
    accounts::plan::copy_failure::CopyFailure,
    cell_client::CellError,
    context::{Context, task_pool::FailureStreak},
    directory::{
        DirectoryError, read,
        reason::Reason,
        record::moves::{CopyRecord, CopyState, StandbyPhase},
    },
    limits::{POLL_INTERVAL, STALL_REPORT_AFTER},
    transfers::moves::{
        self,
        command::MoveCommand,
        controller::discard_proofs::{self, DeletionSafetyCheck},
    },
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{AccountId, CellId, Epoch, api::cell::LATEST_RECOVERY};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    CellClient,
    call::{self, Call, TransferFailure},
    copy_deletion,
    import_session::ImportSession,
    standby,
};
use bulkhead_worker::limits::COPY_RETRY_PAUSE;
use futures::FutureExt as _;
use tasks::PendingSyncPoints;
use tokio::sync::Semaphore;
use update_job::UpdateJob;

pub async fn propose(cx: &Context, command: StandbyCommand) -> Result<(), DirectoryError> {
    let changes_phase =
        !matches!(&command, StandbyCommand::RecordStandbyState { expected: (_, phase), to, .. } if phase == to);
    cx.directory.propose(command).await?;
    if changes_phase {
        FailPoint::MoveStep.hit();
    }
    Ok(())
}

/// The current state of a standby according to the directory.
#[derive(PartialEq)]
struct ObservedStandby {
    record: CopyRecord,
    /// The account's cell and epoch, or `None` if the directory has no record of the account.
    location: Option<(CellId, Epoch)>,
    is_purged: bool,
    /// The account was lost and restored after this standby was added.
    predates_account_loss: bool,
    is_moving: bool,
    awaits_source_change: bool,
}

fn observe_standby(cx: &Context, account: AccountId, cell: &CellId) -> Result<Option<ObservedStandby>, DirectoryError> {
    let view = cx.directory.local_view();
    let Some(record) =
        read::moves::account_copy(&view, account, cell)?.filter(|copy_record| copy_record.standby.is_some())
    else {
        return Ok(None);
    };

    let location = read::account(&view, account)?.map(|account_record| (account_record.cell, account_record.epoch));
    let predates_account_loss = location.as_ref().is_some_and(|(_, epoch)| record.predates_account_loss(*epoch));
    let running_move = read::moves::running_move(&view, account)?;
    Ok(Some(ObservedStandby {
        record,
        location,
        predates_account_loss,
        is_purged: read::tombstones::purged_account(&view, account)?.is_some(),
        is_moving: running_move.is_some(),
        awaits_source_change: running_move.is_some_and(|running_move| {
            source_change::is_source_change_expected(&running_move, cx.env.clock.wall_time())
        }),
    }))
}

/// Waits until a standby's record or account changes, or one of its cells is written off.
async fn wait_for_change(
    cx: &Context,
    (serving_client, copy_client): (&CellClient, &CellClient),
    observed: &ObservedStandby,
) -> Result<(), CellError> {
    let mut watch = cx.directory.watch_account(copy_client.account);
    while observe_standby(cx, copy_client.account, &copy_client.cell)?.as_ref() == Some(observed)
        && cx.cell_admin.transfer_addresses(&serving_client.cell)?.is_some()
        && cx.cell_admin.admin_addresses(&copy_client.cell)?.is_some()
    {
        watch.changed().await;
    }
    Ok(())
}

/// Maintains a standby until it is deleted, or until a move starts to use it as its target.
async fn maintain_standby(
    cx: &Context,
    (account, cell): (AccountId, &CellId),
    verification_permits: &Semaphore,
    pending_sync_points: &PendingSyncPoints,
) -> Result<(), CellError> {
    let safety_check = DeletionSafetyCheck::new(cx, verification_permits);
    let mut maintainer = StandbyMaintainer {
        cx,
        account,
        cell,
        safety_check,
        pending_sync_points,
        update_job: None,
        is_feed_retained: false,
    };
    let mut failure_streak = FailureStreak::default();
    while let Some(observed) = observe_standby(cx, account, cell)? {
        let Err(failure) = maintainer.step(&observed).await? else {
            failure_streak.record_success();
            continue;
        };

        // If the account exists and the standby's phase is `Copying`, `Following` or `Deposed`, record only the first
        // error. Otherwise record every new error, because it tells the operator why the copy is not deleted, and what
        // to do.
        let should_record = match observed.record.standby_phase().filter(|_| observed.location.is_some()) {
            Some(StandbyPhase::Clearing) | None => observed.record.error_text() != Some(failure.to_string()),
            Some(StandbyPhase::Deposed | StandbyPhase::Copying | StandbyPhase::Following) => {
                observed.record.last_error.is_none()
            }
        };

        if failure_streak.record_failure(&cx.env.clock) && should_record {
            tracing::warn!(%account, %cell, %failure, "could not update or delete a standby");
            let last_error = Some(failure.to_reason(&cx.directory));
            match observed.record.standby_phase() {
                Some(phase) => {
                    maintainer.record_phase(&observed, phase, last_sync_point(&observed), last_error).await?
                }
                None => maintainer.mark_unwanted(&observed, last_error).await?,
            }
        }

        tokio::time::sleep(COPY_RETRY_PAUSE).await;
    }

    Ok(())
}

fn last_sync_point(observed: &ObservedStandby) -> Option<SyncPoint> {
    observed.record.standby?.sync_point
}

/// Prepares both cells for a new job that updates the standby, and makes the standby reject data from earlier jobs.
async fn prepare_update_job(
    cx: &Context,
    observed: &ObservedStandby,
    serving_client: &CellClient,
    copy_client: &CellClient,
) -> Result<ImportSession, TransferFailure> {
    moves::plan::residency::check_region(cx, copy_client.account, &copy_client.cell)?;

    let transient = |failure: TransferFailure| TransferFailure::Transient(failure.to_string());
    if let Some(other_cell) = find_unexpected_source(cx, observed, serving_client, copy_client)
        .await
        .map_err(|error| TransferFailure::Transient(error.to_string()))?
    {
        return Err(TransferFailure::Permanent(format!("the standby has been following cell {other_cell}")));
    }

    let status = standby::prepare(serving_client, copy_client, observed.record.start_epoch).await.map_err(transient)?;
    if status.next_feed_entry.is_none() && observed.record.standby_phase() == Some(StandbyPhase::Following) {
        return Err(
            TransferFailure::Permanent("the standby's cell has lost its copy".into()).in_cell(&copy_client.cell)
        );
    }
    ImportSession::begin(copy_client, observed.record.start_epoch).await.map_err(transient)
}

/// Returns the cell from which the standby has been receiving changes, if that cell is not the account's cell and is
/// either unreachable or has been through a cell recovery. A recovered directory may not know that the account had
/// moved to that cell.
async fn find_unexpected_source(
    cx: &Context,
    observed: &ObservedStandby,
    serving_client: &CellClient,
    copy_client: &CellClient,
) -> Result<Option<CellId>, CellError> {
    let is_on_hold = read::is_on_hold(&cx.directory.local_view()).map_err(DirectoryError::from)?;
    let needs_check = is_on_hold || observed.record.last_error.is_some() || last_sync_point(observed).is_none();
    if needs_check
        && observed.record.standby_phase() == Some(StandbyPhase::Following)
        && let Some(source) = cx.cell_admin.source_of_copy(&copy_client.cell, copy_client.account).await?
        && source != serving_client.cell
        && !matches!(cx.cell_admin.get(&source, LATEST_RECOVERY).await, Ok(None))
    {
        return Ok(Some(source));
    }

    Ok(None)
}

struct StandbyMaintainer<'a> {
    cx: &'a Context,
    account: AccountId,
    cell: &'a CellId,
    safety_check: DeletionSafetyCheck<'a>,
    pending_sync_points: &'a PendingSyncPoints,
    /// The job that updates the standby. `None` after a failure.
    update_job: Option<UpdateJob>,
    /// Whether the account's cell has confirmed, since the job started, that it retains its change feed for the
    /// standby.
    is_feed_retained: bool,
}

type StepResult = Result<Result<(), CopyFailure>, CellError>;

impl StandbyMaintainer<'_> {
    async fn record_phase(
        &mut self,
        observed: &ObservedStandby,
        to: StandbyPhase,
        sync_point: Option<SyncPoint>,
        last_error: Option<Reason>,
    ) -> Result<(), DirectoryError> {
        let Some(phase) = observed.record.standby_phase() else { return Ok(()) };
        let account = self.account;
        let cell = self.cell.clone();
        let expected = (observed.record.start_epoch, phase);
        propose(self.cx, StandbyCommand::RecordStandbyState { account, cell, expected, to, sync_point, last_error })
            .await
    }

    async fn step(&mut self, observed: &ObservedStandby) -> StepResult {
        let cx = self.cx;
        let account = self.account;
        let phase = observed.record.standby_phase();
        let serving_client = match &observed.location {
            Some((current_cell, _)) => cx.cell_admin.transfer_client(current_cell, account).await?,
            None => None,
        };

        let copy_client = cx.cell_admin.transfer_client(self.cell, account).await?;
        let update_job =
            self.update_job.take().filter(|_| matches!(phase, Some(StandbyPhase::Copying | StandbyPhase::Following)));
        let (Some(phase), Some(copy_client)) = (phase, &copy_client) else {
            return self.remove_standby(observed, serving_client, copy_client).await;
        };

        let serving_client = match serving_client {
            _ if phase == StandbyPhase::Deposed => {
                return match deposed_cells::convert_to_standby(cx, copy_client, serving_client.as_ref()).boxed().await?
                {
                    Ok(next_phase) => Ok(Ok(self.record_phase(observed, next_phase, None, None).await?)),
                    Err(failure) => Ok(Err(failure)),
                };
            }
            Some(serving_client) => serving_client,
            None => match client_for_returned_cell(cx, account).boxed().await {
                Ok(Some(returned_cell_client)) if phase == StandbyPhase::Copying => returned_cell_client,
                Ok(Some(_)) if observed.is_purged => return Ok(Err(discard_proofs::locked_copy_error(copy_client))),
                // A purged account's standby is deleted, because its copy of the account key must not outlive the
                // account.
                Ok(None) if observed.is_purged => {
                    return self.remove_standby(observed, None, Some(copy_client.clone())).await;
                }
                Ok(_) => return Ok(Err(discard_proofs::last_copy_error(account, self.cell))),
                Err(failure) => return Ok(Err(failure.into())),
            },
        };

        if observed.predates_account_loss {
            if phase != StandbyPhase::Clearing {
                return Ok(Ok(self.record_phase(observed, StandbyPhase::Clearing, None, None).await?));
            }
            return Ok(Err(discard_proofs::predates_account_loss_error(copy_client, &serving_client.cell)));
        }

        if phase == StandbyPhase::Clearing && observed.awaits_source_change {
            tokio::time::sleep(POLL_INTERVAL).await;
            return Ok(Ok(()));
        }

        if phase == StandbyPhase::Clearing {
            return match self.delete_copy_if_safe(observed, Some(&serving_client), Some(copy_client)).await? {
                Ok(true) => Ok(Ok(self.record_phase(observed, StandbyPhase::Copying, None, None).await?)),
                other_result => Ok(other_result.map(drop)),
            };
        }

        self.follow_job(observed, phase, (&serving_client, copy_client), update_job).boxed().await
    }

    /// Starts a job unless `update_job` can continue, and records the job's next report.
    async fn follow_job(
        &mut self,
        observed: &ObservedStandby,
        phase: StandbyPhase,
        clients @ (serving_client, copy_client): (&CellClient, &CellClient),
        update_job: Option<UpdateJob>,
    ) -> StepResult {
        let cx = self.cx;
        let account = self.account;
        let can_continue = |job: &UpdateJob| job.can_continue(&serving_client.cell, observed.record.start_epoch);
        let mut update_job = match update_job.filter(can_continue) {
            Some(update_job) => update_job,
            None => match prepare_update_job(cx, observed, serving_client, copy_client).boxed().await {
                Ok(_) if observe_standby(cx, account, self.cell)?.as_ref() != Some(observed) => return Ok(Ok(())),
                Ok(import_session) => {
                    self.is_feed_retained = false;
                    UpdateJob::start(cx, clients, import_session)
                }
                Err(failure) => {
                    return self.record_job_result(observed, phase, clients, Err(failure)).boxed().await;
                }
            },
        };

        let report = tokio::select! {
            biased;
            changed = wait_for_change(cx, clients, observed) => changed.map(|()| None)?,
            report = update_job.next_report() => Some(report),
        };
        let Some(report) = report else {
            self.update_job = Some(update_job);
            return Ok(Ok(()));
        };

        let outcome = update_job.evaluate(report, clients, &cx.env.clock).boxed().await;
        self.update_job = outcome.is_ok().then_some(update_job);
        self.record_job_result(observed, phase, clients, outcome).boxed().await
    }

    /// Records the job's progress or failure.
    async fn record_job_result(
        &mut self,
        observed: &ObservedStandby,
        phase: StandbyPhase,
        (serving_client, copy_client): (&CellClient, &CellClient),
        outcome: Result<Option<SyncPoint>, TransferFailure>,
    ) -> StepResult {
        let cx = self.cx;
        let account = self.account;
        if matches!(outcome, Ok(Some(_))) && !self.is_feed_retained {
            // Make the account's cell retain its change feed for the standby indefinitely, by adding a permanent feed
            // consumer. While that consumer exists, the cell endpoint does not serve the account. The consumer may not
            // exist yet if the standby's cell was the source of a switchover (a planned move to a standby).
            if let Err(reason) = serving_client
                .call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: copy_client.feed_consumer_name() })
                .await
            {
                self.update_job = None;
                return Ok(Err(TransferFailure::Transient(reason.to_string()).into()));
            }

            self.is_feed_retained = true;
        }

        let can_batch_sync_point = phase == StandbyPhase::Following
            && last_sync_point(observed).is_some()
            && observed.record.last_error.is_none();
        match outcome {
            Ok(Some(sync_point)) if can_batch_sync_point => {
                self.pending_sync_points
                    .lock()
                    .insert((account, self.cell.clone()), (observed.record.start_epoch, sync_point));
            }
            Ok(Some(sync_point)) => {
                self.record_phase(observed, StandbyPhase::Following, Some(sync_point), None).await?
            }
            Ok(None) if observed.record.last_error.is_some() => {
                self.record_phase(observed, phase, last_sync_point(observed), None).await?
            }
            Ok(None) => {}
            // Rebuild only if the account's cell still serves the account and no move is running. Rebuilding deletes
            // the standby, which could otherwise be the only copy.
            Err(TransferFailure::Permanent(reason))
                if copy_deletion::served_epoch(serving_client).await.is_ok()
                    && observe_standby(cx, account, self.cell)?.as_ref() == Some(observed)
                    && !observed.is_moving =>
            {
                tracing::warn!(%account, cell = %self.cell, why = reason, "a standby cannot be updated and will be rebuilt");
                let last_error = CopyFailure::from(TransferFailure::Permanent(reason)).to_reason(&cx.directory);
                self.record_phase(observed, StandbyPhase::Clearing, None, Some(last_error)).await?;
                tokio::time::sleep(STALL_REPORT_AFTER).await;
            }
            Err(failure) => return Ok(Err(failure.into())),
        }

        Ok(Ok(()))
    }

    async fn mark_unwanted(
        &mut self,
        observed: &ObservedStandby,
        last_error: Option<Reason>,
    ) -> Result<(), DirectoryError> {
        let account = self.account;
        let cell = self.cell.clone();
        let copy_epoch = observed.record.start_epoch;
        let state = CopyState::Unwanted;
        self.cx.propose(MoveCommand::RecordCopyState { account, cell, copy_epoch, state, last_error }).await
    }

    async fn remove_standby(
        &mut self,
        observed: &ObservedStandby,
        serving_client: Option<CellClient>,
        copy_client: Option<CellClient>,
    ) -> StepResult {
        let account = self.account;
        let cell = self.cell.clone();
        let copy_epoch = observed.record.start_epoch;
        if observed.record.state != CopyState::Unwanted {
            tracing::warn!(%account, %cell, "removing a standby, because its cell was written off or its account was \
                deleted");
            return Ok(Ok(self.mark_unwanted(observed, None).await?));
        }

        match self.delete_copy_if_safe(observed, serving_client.as_ref(), copy_client.as_ref()).await? {
            Ok(true) => Ok(Ok(self.cx.propose(MoveCommand::DeleteCopyRecord { account, cell, copy_epoch }).await?)),
            other_result => Ok(other_result.map(drop)),
        }
    }

    /// Does the next step of checking that the copy is safe to delete, and deletes the copy once the check has passed.
    /// Returns whether the copy was deleted. A client is `None` if its cell was written off.
    async fn delete_copy_if_safe(
        &mut self,
        observed: &ObservedStandby,
        serving_client: Option<&CellClient>,
        copy_client: Option<&CellClient>,
    ) -> Result<Result<bool, CopyFailure>, CellError> {
        let copy_and_proof = match copy_client {
            Some(copy_client) => match self.safety_check.advance(copy_client).boxed().await? {
                Ok(Some(proof)) => Some((copy_client, proof)),
                other_result => return Ok(other_result.map(|_| false)),
            },
            None => None,
        };

        // A move or a failover may have taken over the copy meanwhile.
        if observe_standby(self.cx, self.account, self.cell)?.as_ref() != Some(observed) {
            return Ok(Ok(false));
        }

        let cell = self.cell;
        let deletion = async {
            if let Some(serving_client) = serving_client {
                serving_client
                    .call::<()>(&Call::RemoveFeedConsumer { feed_consumer: call::feed_consumer_name(cell) })
                    .await?;
            }
            match copy_and_proof {
                Some((copy_client, proof)) => copy_deletion::delete_any_copy(copy_client, proof).await,
                None => Ok(()),
            }
        };

        Ok(deletion.await.map(|()| true).map_err(CopyFailure::from))
    }
}

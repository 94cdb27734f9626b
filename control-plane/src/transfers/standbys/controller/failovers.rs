//! Finishes a failover that is recorded in the directory, by making the standby's cell serve the account.
//!
//! [`crate::transfers::standbys::plan::buckets_and_keys`] decides which buckets and access keys the account has
//! afterwards.

use super::propose;
use crate::{
    accounts::plan::account_sync,
    cell_client::{CellError, transient_failure},
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{MovePurpose, MoveRecord},
    },
    limits::{MOVE_RETRY_PAUSE, STALL_REPORT_AFTER},
    transfers::{
        moves::{self, command::MoveCommand},
        standbys::{
            command::StandbyCommand,
            plan::{
                activation::{self, ActivationSource},
                buckets_and_keys,
            },
        },
    },
};
use bulkhead_model::AccountId;
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    AccountPresence, CellClient, MoveEvent, MoveStep, PresenceCommand,
    call::{AccountStatus, Call, PresenceCommandParams, TransferFailure},
    import_session::ImportSession,
};

/// Activates the standby, retrying until it succeeds.
pub async fn finish(cx: &Context, account: AccountId) -> Result<(), CellError> {
    let started_at = cx.env.clock.now();
    loop {
        let record = read::moves::running_move(&cx.directory.local_view(), account).map_err(DirectoryError::from)?;
        let Some(record) = record.filter(|record| record.purpose == MovePurpose::Failover) else { return Ok(()) };
        let activation_result = match cx.cell_admin.transfer_client(&record.state.to, account).await? {
            Some(target) => activate(cx, &target, &record).await,
            None => Ok(()),
        };

        match activation_result {
            Ok(()) => {
                let finished_move = moves::plan::record_move_event(
                    cx,
                    account,
                    record.state.epoch,
                    MoveEvent::Finish { pause_ms: None },
                )
                .await?;
                finished_move
                    .iter()
                    .for_each(|finished_move| moves::plan::log_move_result(account, &finished_move.state));
            }
            Err(failure) if record.last_error.is_none() && cx.env.clock.now() >= started_at + STALL_REPORT_AFTER => {
                let last_error = Some(failure.to_string());
                cx.propose(MoveCommand::RecordMoveProgress { account, last_error, expected_pause_ms: None }).await?;
            }
            Err(_) => tokio::time::sleep(MOVE_RETRY_PAUSE).await,
        }
    }
}

pub(super) async fn activate(cx: &Context, target: &CellClient, record: &MoveRecord) -> Result<(), TransferFailure> {
    let account = target.account;
    let state = &record.state;
    let MoveStep::Switched { last_claim_id: last_claim } = state.step else { return Ok(()) };
    let mut status = target.status().await?;

    // If the target lost the account in an earlier failover and is still fenced, convert its data, including the unsent
    // versions, into a copy first.
    if let AccountPresence::Fenced { epoch } = status.presence
        && epoch <= state.epoch
    {
        status =
            target.change_presence(PresenceCommand::KeepAsCopy { epoch }, PresenceCommandParams::default()).await?;
    }

    if let AccountPresence::Copy { start_epoch: copy_epoch } = status.presence {
        if copy_epoch > state.epoch {
            // The record of this failover comes from an old snapshot of the directory. The recovery of the directory
            // will abort the failover.
            return Err(transient_failure("the account's copy is newer than this failover").in_cell(&target.cell));
        }

        // Stop all running imports into the copy before listing its buckets and access keys. Otherwise a worker that
        // can still reach the old cell could import a deleted bucket or access key afterwards.
        let import_session = ImportSession::begin(target, copy_epoch).await?;
        let delete_call =
            buckets_and_keys::prepare_delete_call(cx, target, target.call(&Call::GetInventory).await?, copy_epoch)
                .await?;
        import_session.check_is_current(target, &target.call::<AccountStatus>(&delete_call).await?)?;
        FailPoint::MoveStep.hit();

        let failover = crate::transfers::standbys::read::failover(&cx.directory.local_view(), account, &state.from);
        let failover = failover.map_err(transient_failure)?;
        // A stale copy was no longer receiving changes from the old cell, so it has no `followed_cell`. Only a failover
        // to a stale copy marks its list of unsent changes as finished before the activation, which is how that case is
        // recognised here.
        let followed_cell =
            failover.as_ref().filter(|failover| failover.unsent_count_and_error.is_none()).map(|_| state.from.clone());
        let source =
            ActivationSource::Copy { sync_point: failover.and_then(|failover| failover.sync_point), followed_cell };
        status = activation::activate_copy(cx, target, source, copy_epoch, state.current_owner().1, last_claim).await?;
        FailPoint::MoveStep.hit();
    }

    if !matches!(status.presence, AccountPresence::Serving { .. }) {
        return Err(transient_failure(status.presence).in_cell(&target.cell));
    }
    buckets_and_keys::import_into_directory(cx, &target.cell, &target.call(&Call::GetInventory).await?)
        .await
        .map_err(transient_failure)?;

    // Send the current quota and limits, because they may have changed since they were copied.
    account_sync::deliver_account_state(&cx.directory, &cx.cell_admin, account, None)
        .await
        .map_err(transient_failure)?;
    buckets_and_keys::release_missing_names_and_keys(
        cx,
        target,
        target.call(&Call::GetInventory).await?,
        (last_claim, record.started_at),
    )
    .await
    .map_err(transient_failure)?;

    let from = state.from.clone();
    let epoch = state.epoch;
    let position = status.position.to_vec();
    propose(cx, StandbyCommand::RecordFailoverPosition { account, from, epoch, position })
        .await
        .map_err(transient_failure)
}

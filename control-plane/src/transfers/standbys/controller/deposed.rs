//! Turns an account's previous cell (the *deposed* cell) into a standby when it comes back after a failover.
//!
//! ```text
//!  fence ─► list the unsent changes ─► copy the versions that only this cell has to the serving cell ─► make it a copy
//! ```
//!
//! A copy can be deleted, but a fenced account cannot. The account therefore stays fenced until all of its unsent
//! versions and messages have been saved.

use super::propose;
use crate::{
    accounts::plan::{lost_changes, restrictions},
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{FailoverRecord, StandbyPhase},
    },
    limits::{
        backups::EPOCHS_SKIPPED_ON_RESTORE,
        standbys::{UNSENT_COPY_RETRY_PAUSE, UNSENT_PAGE_COPY_ATTEMPTS, UNSENT_PAGES_MAX},
    },
    transfers::{
        moves::controller::{discards, jobs},
        standbys::{command::StandbyCommand, plan::LastFailover},
    },
};
use bulkhead_model::{AccountId, api::cell::AccountLocks, error_text::TransferErrorCode};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    AccountPresence, CellClient, PresenceOrder,
    call::{Call, OrderParams, TransferFailure, UnsentChanges},
    response::CodedFailure,
    ticket::TicketGrant,
    unsent_writes::{CopyFailures, UnsentCandidate, UnsentWriteSearch},
};
use bulkhead_worker::standbys::task::{CopyUnsent, UnsentReport};
use bytes::Bytes;

const ON_HOLD_REASON: &str = "waiting until the recovery of the directory has reached every cell";

fn transient_failure(error: impl ToString) -> TransferFailure {
    TransferFailure::Transient(error.to_string())
}

/// Fences the cell that has lost an account in a failover, saves its unsent writes, and turns its data into a standby
/// copy. Returns the standby's next phase.
pub(super) async fn convert_to_standby(
    cx: &Context,
    deposed_client: &CellClient,
    serving_client: Option<&CellClient>,
) -> Result<Result<StandbyPhase, TransferFailure>, DirectoryError> {
    let (epoch, is_fenced) = match fence(cx, deposed_client).await {
        Ok(AccountPresence::Fenced { epoch }) => (epoch, true),
        Ok(AccountPresence::Copy { start_epoch: epoch } | AccountPresence::Absent { after: epoch }) => (epoch, false),
        Ok(serving @ AccountPresence::Serving { .. }) => {
            return Ok(Err(transient_failure(serving).in_cell(&deposed_client.cell)));
        }
        Err(failure) => return Ok(Err(failure)),
    };

    let view = cx.directory.linearizable_view().await?;
    let last_failover = LastFailover::read(&view, deposed_client.account, &deposed_client.cell, epoch)?;
    let is_on_hold = read::is_on_hold(&view)?;
    let is_purged = read::tombstones::purged_account(&view, deposed_client.account)?
        .is_some_and(|tombstone| tombstone.epoch >= epoch);
    drop(view);

    let started_at = cx.env.clock.wall_time();
    let depose_future = async {
        if is_purged {
            check_unlocked(cx, deposed_client).await?;
        }

        let unsent_summary = match &last_failover.record {
            Some(FailoverRecord { unsent_summary: Some(unsent), .. }) => Some(unsent.clone()),
            Some(record) => Some(list_unsent(cx, deposed_client, record).await?),
            None => None,
        };

        // Collect the restrictions only after the unsent changes have been listed. This step needs the account's
        // current cell and may fail, whereas the list alone is enough to allow a failover back to the deposed cell.
        restrictions::import_from_cell(
            &cx.directory,
            &cx.cell_admin,
            deposed_client.account,
            &deposed_client.cell,
            is_fenced,
        )
        .await
        .map_err(transient_failure)?;
        if is_on_hold {
            return Err(transient_failure(ON_HOLD_REASON));
        }

        // Also synchronize restrictions with the account's current cell, which may be the only place that records a
        // later loss of changes.
        if let Some(serving_client) = serving_client {
            restrictions::synchronize(&cx.directory, &cx.cell_admin, deposed_client.account, &serving_client.cell)
                .await
                .map_err(transient_failure)?;
        }

        let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
        let last_failover = LastFailover::read(&view, deposed_client.account, &deposed_client.cell, epoch)
            .map_err(transient_failure)?;
        drop(view);

        let has_sent_all = last_failover.has_all_sent_changes && unsent_summary == Some((0, None));
        if is_fenced && !has_sent_all && !is_purged {
            let is_written_off =
                cx.cell_admin.admin_addresses(&deposed_client.cell).map_err(transient_failure)?.is_none();
            let no_serving_cell_error = || {
                if is_written_off {
                    return transient_failure(format!(
                        "no cell serves the account; {}",
                        copy_out_advice(deposed_client.account)
                    ));
                }

                let command = format!(
                    "bulkhead account failover {} --to {} --force",
                    deposed_client.account, deposed_client.cell
                );

                transient_failure(format!(
                    "no cell serves the account, so its unsent writes stay here; to serve it from this cell, run \
                     `{command}`"
                ))
            };

            save_unsent_writes(
                cx,
                last_failover.unsent_write_search(deposed_client, serving_client.ok_or_else(no_serving_cell_error)?),
            )
            .await?;
        }

        let serving_client = serving_client.filter(|serving_client| {
            last_failover.record.as_ref().is_some_and(|record| record.to == serving_client.cell)
        });

        // If there are no unsent changes, the deposed cell has the same data as the standby had, and can follow the
        // account from that position.
        let served_from = match serving_client.filter(|_| has_sent_all) {
            Some(serving_client) => Some(serving_client.status().await?.first_served_entry),
            None => None,
        };

        if is_fenced && cx.cell_admin.admin_addresses(&deposed_client.cell).map_err(transient_failure)?.is_some() {
            restrictions::record_writes_saved(
                &cx.directory,
                &cx.cell_admin,
                deposed_client.account,
                &deposed_client.cell,
            )
            .await
            .map_err(transient_failure)?;
        }

        // Dismiss the report of lost changes only if the cell was fenced. Otherwise it already had a copy, which was
        // not searched for unsent writes, and which is compared with the account before it is rebuilt.
        if is_fenced && !is_purged {
            lost_changes::dismiss_losses(cx, deposed_client.account, &deposed_client.cell, started_at)
                .await
                .map_err(transient_failure)?;
        }

        if is_fenced {
            let parameters = OrderParams { first_served_entry: served_from.unwrap_or(0), ..OrderParams::default() };
            deposed_client.send_order(PresenceOrder::Keep { epoch }, parameters).await?;
            FailPoint::MoveStep.hit();
        }

        Ok(if served_from.is_some() { StandbyPhase::Copying } else { StandbyPhase::Clearing })
    };

    Ok(depose_future.await)
}

/// Fails if the deposed cell has object locks of a purged account. The purge checked only the locks in the cell that
/// served the account.
async fn check_unlocked(cx: &Context, deposed_client: &CellClient) -> Result<(), TransferFailure> {
    let account = deposed_client.account;
    let cell = &deposed_client.cell;
    let is_absent = matches!(deposed_client.status().await?.presence, AccountPresence::Absent { .. });
    if is_absent
        || cx.cell_admin.find_object_locks(cell, account).await.map_err(transient_failure)? == AccountLocks::default()
    {
        return Ok(());
    }

    tokio::time::sleep(UNSENT_COPY_RETRY_PAUSE).await;
    if cx.cell_admin.admin_addresses(cell).map_err(transient_failure)?.is_some() {
        return Err(discards::locked_copy_error(deposed_client));
    }

    Err(transient_failure(format!(
        "the account was purged, but this cell keeps its data until the object locks expire; {}",
        copy_out_advice(account)
    )))
}

fn copy_out_advice(account: AccountId) -> String {
    format!(
        "to serve it again, copy it out of this cell with `bulkhead account standby add {account} --to CELL`, then run \
         `bulkhead account failover {account} --to CELL --force`"
    )
}

async fn fence(cx: &Context, deposed_client: &CellClient) -> Result<AccountPresence, TransferFailure> {
    let presence = deposed_client.status().await?.presence;
    let AccountPresence::Serving { epoch } = presence else { return Ok(presence) };
    // Read the directory after the status, because another failover may have assigned the account to this cell again.
    let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
    let copy =
        read::moves::account_copy(&view, deposed_client.account, &deposed_client.cell).map_err(transient_failure)?;

    // Do not fence a later epoch during a recovery, because the recovered directory may not know yet that the account
    // has failed back to this cell.
    if read::is_on_hold(&view).map_err(transient_failure)? && copy.as_ref().is_none_or(|copy| copy.first_epoch < epoch)
    {
        return Err(transient_failure(ON_HOLD_REASON));
    }

    let is_current = match read::account(&view, deposed_client.account).map_err(transient_failure)? {
        _ if cx.cell_admin.admin_addresses(&deposed_client.cell).map_err(transient_failure)?.is_none() => false,
        Some(record) => record.cell == deposed_client.cell,
        // The directory has no record of the account, but a failover of a written-off account may be in progress. It
        // activates the copy at a much higher epoch before it adds the account to the directory.
        None => copy.is_none_or(|copy| copy.first_epoch.0 + EPOCHS_SKIPPED_ON_RESTORE < epoch.0),
    };

    drop(view);
    if is_current {
        let account = deposed_client.account;
        let cell = &deposed_client.cell;
        return Err(transient_failure(format!(
            "a failover to this cell has not finished; run `bulkhead account failover {account} --to {cell} --force` \
             again"
        )));
    }

    let status = deposed_client.send_order(PresenceOrder::Fence { epoch }, OrderParams::default()).await?;
    FailPoint::MoveStep.hit();
    Ok(status.presence)
}

/// Copies the deposed cell's unsent writes. Succeeds only if the serving cell then has all of its versions and
/// messages.
pub(super) async fn save_unsent_writes(
    cx: &Context,
    rescue_pass: UnsentWriteSearch<'_>,
) -> Result<(), TransferFailure> {
    let account = rescue_pass.deposed_cell.account;
    let cell = rescue_pass.deposed_cell.cell.clone();
    let reason = match copy_unsent_writes(cx, rescue_pass).await {
        Ok(None) => return Ok(()),
        Ok(Some(failures)) => failures.describe("unsent write"),
        Err(CodedFailure { failure: TransferFailure::Permanent(reason), .. }) => {
            format!("cannot search for unsent versions; check that both cells run the current build: {reason}")
        }
        Err(CodedFailure { code: TransferErrorCode::NoWorker, failure }) => failure.to_string(),
        Err(CodedFailure { failure, .. }) => return Err(failure),
    };

    // Replace the error that was recorded while the cell was down.
    let copy = read::moves::account_copy(&cx.directory.local_view(), account, &cell).map_err(transient_failure)?;
    if let Some(copy) = copy.filter(|copy| copy.last_error.as_ref() != Some(&reason)) {
        tracing::warn!(%account, %cell, why = reason, "keeping the account's data in its previous cell, because some \
            versions exist only there");
        let expected = (copy.first_epoch, StandbyPhase::Deposed);
        let to = StandbyPhase::Deposed;
        let last_error = Some(reason.clone());
        let command = StandbyCommand::NoteStandby { account, cell, expected, to, in_sync: None, last_error };
        propose(cx, command).await.map_err(transient_failure)?;
    }

    tokio::time::sleep(UNSENT_COPY_RETRY_PAUSE).await;
    Err(TransferFailure::Transient(reason))
}

/// Copies all unsent writes to the serving cell, and returns the failures, if any.
///
/// Each page is confirmed before the next one, because nodes remember only a limited number of consumed queue messages.
pub async fn copy_unsent_writes(
    cx: &Context,
    mut rescue_pass: UnsentWriteSearch<'_>,
) -> Result<Option<CopyFailures>, CodedFailure> {
    let mut failures = None;
    loop {
        let task = CopyUnsent { search: rescue_pass.cursor.clone(), failed_over_at: rescue_pass.failed_over_at };
        let Some(missing_writes) = rescue_pass.next_missing().await? else { return Ok(failures) };
        let page_failures = copy_page(cx, &rescue_pass, task, missing_writes).await?;
        failures = failures.into_iter().chain(page_failures).reduce(CopyFailures::combine);
    }
}

/// Runs a worker job that copies `missing_writes`, and then confirms with the serving cell that they have arrived.
async fn copy_page(
    cx: &Context,
    rescue_pass: &UnsentWriteSearch<'_>,
    task: CopyUnsent,
    mut missing_writes: Vec<UnsentCandidate>,
) -> Result<Option<CopyFailures>, CodedFailure> {
    let account = rescue_pass.serving_cell.account;
    let serving_cell = &rescue_pass.serving_cell.cell;
    for _ in 0..UNSENT_PAGE_COPY_ATTEMPTS {
        if missing_writes.is_empty() {
            break;
        }

        let send_grant = rescue_pass
            .deposed_cell
            .expelled_node()
            .map_or(TicketGrant::SendUnsent, |node| TicketGrant::SendExpelled { node });
        let grants = [(&rescue_pass.deposed_cell.cell, send_grant), (serving_cell, TicketGrant::ReceiveUnsent)];
        missing_writes = match jobs::job_between_cells(cx, account, grants, task.clone()).finish_with_code().await? {
            UnsentReport::Complete => rescue_pass.find_missing_on_all_nodes(missing_writes).await?,
            UnsentReport::Incomplete(failures) => return Ok(Some(failures)),
        };
    }

    Ok(missing_writes.first().map(|UnsentCandidate { name, .. }| CopyFailures {
        count: missing_writes.len() as u64,
        first_error: format!(
            "{name}: a transfer worker reported it as copied, but cell {serving_cell} does not have it"
        ),
        is_permanent: false,
    }))
}

/// Records in the directory the changes that the standby had not received. Returns their number, and the reason if the
/// list is incomplete.
async fn list_unsent(
    cx: &Context,
    deposed_client: &CellClient,
    record: &FailoverRecord,
) -> Result<(u64, Option<String>), TransferFailure> {
    let account = deposed_client.account;
    let epoch = record.epoch;
    let from = || deposed_client.cell.clone();
    let mut next_position = record.feed_position.clone().map(Bytes::from);
    let mut count = 0;
    let mut page = 0;
    let mut incomplete_reason = next_position.is_none().then(|| "the standby never served the account".to_owned());

    if cx
        .cell_admin
        .latest_recovery(&deposed_client.cell)
        .await
        .map_err(transient_failure)?
        .is_some_and(|recovery| recovery.at >= record.failed_over_at)
    {
        incomplete_reason = Some("the cell was recovered from an older index, which may lack its last changes".into());
    }

    // The account is fenced, so its change feed no longer grows and this loop terminates.
    while let Some(position) = next_position.take() {
        let changes = match deposed_client.call(&Call::Unsent { position }).await {
            Ok(UnsentChanges { changes, next: following_position }) => {
                next_position = following_position;
                changes
            }
            Err(TransferFailure::Permanent(reason)) => {
                incomplete_reason = Some(reason);
                break;
            }
            Err(failure) => return Err(failure),
        };

        count += changes.len() as u64;
        if page >= UNSENT_PAGES_MAX && !changes.is_empty() {
            incomplete_reason = Some("only the oldest changes are listed".into());
        } else if !changes.is_empty() {
            propose(cx, StandbyCommand::NoteUnsent { account, from: from(), epoch, page, changes })
                .await
                .map_err(transient_failure)?;
            page += 1;
        }
    }

    tracing::warn!(%account, cell = %deposed_client.cell, unsent = count, why = incomplete_reason, "the account's \
        previous cell is back after a failover");
    let command = StandbyCommand::EndUnsent {
        account,
        from: from(),
        epoch,
        change_count: count,
        reason: incomplete_reason.clone(),
    };

    propose(cx, command).await.map_err(transient_failure)?;
    Ok((count, incomplete_reason))
}

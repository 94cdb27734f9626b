//! Turns an account's previous cell (the *deposed* cell) into a standby when it comes back after a failover.
//!
//! The steps are to fence the account in the deposed cell, to list the unsent changes, to copy the versions that only
//! this cell has to the serving cell, and to convert the fenced data into a copy.
//!
//! A copy can be deleted, but a fenced account cannot. The account therefore stays fenced until all of its unsent
//! object versions and queue messages have been saved.

use super::propose;
use crate::{
    accounts::plan::{copy_failure::CopyFailure, lost_changes, restrictions},
    cell_client::transient_failure,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{FailoverRecord, StandbyPhase},
    },
    limits::{
        backups::EPOCHS_SKIPPED_ON_RESTORE,
        standbys::{UNSENT_PAGES_MAX, UNSENT_WRITES_RETRY_PAUSE},
    },
    transfers::{
        moves::controller::discard_proofs,
        standbys::{
            command::StandbyCommand,
            plan::{LastFailover, unsent_writes::copy_unsent_writes},
        },
    },
};
use bulkhead_model::{
    AccountId,
    api::cell::{AccountLocks, LATEST_RECOVERY},
    error_text::TransferErrorCode,
};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    AccountPresence, CellClient, PresenceCommand,
    call::{Call, PresenceCommandParams, TransferFailure, UnsentChanges},
    response::FailureWithCode,
    unsent_writes::UnsentWriteSearch,
};
use bytes::Bytes;

const ON_HOLD_REASON: &str = "waiting until the recovery of the directory has reached every cell";

/// Fences the cell that has lost an account in a failover, saves its unsent writes, and turns its data into a standby
/// copy. Returns the standby's next phase.
pub(super) async fn convert_to_standby(
    cx: &Context,
    deposed_client: &CellClient,
    serving_client: Option<&CellClient>,
) -> Result<Result<StandbyPhase, CopyFailure>, DirectoryError> {
    let (epoch, is_fenced) = match fence(cx, deposed_client).await {
        Ok(AccountPresence::Fenced { epoch }) => (epoch, true),
        Ok(AccountPresence::Copy { start_epoch: epoch } | AccountPresence::Absent { last_epoch: epoch }) => {
            (epoch, false)
        }
        Ok(serving @ AccountPresence::Serving { .. }) => {
            return Ok(Err(transient_failure(serving).in_cell(&deposed_client.cell).into()));
        }
        Err(failure) => return Ok(Err(failure.into())),
    };

    let view = cx.directory.linearizable_view().await?;
    let last_failover = LastFailover::read(&view, deposed_client.account, &deposed_client.cell, epoch)?;
    let is_on_hold = read::is_on_hold(&view)?;
    let is_purged = read::tombstones::purged_account(&view, deposed_client.account)?
        .is_some_and(|tombstone| tombstone.epoch >= epoch);
    drop(view);

    let started_at = cx.env.clock.wall_time();
    let conversion = async {
        if is_purged {
            check_no_object_locks(cx, deposed_client).await?;
        }

        let unsent_count_and_error = match &last_failover.record {
            Some(FailoverRecord { unsent_count_and_error: Some(unsent), .. }) => Some(unsent.clone()),
            Some(record) => Some(record_unsent_changes(cx, deposed_client, record).await?),
            None => None,
        };

        // Import the deposed cell's restrictions only after the unsent changes have been listed. The import needs the
        // account's current cell and may fail, whereas the list alone is enough to allow a failover back to the deposed
        // cell.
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
            return Err(CopyFailure::from(transient_failure(ON_HOLD_REASON)));
        }

        // Also synchronize restrictions with the account's current cell. If the account has lost changes again since
        // this failover, that cell may be the only place that records it.
        if let Some(serving_client) = serving_client {
            restrictions::synchronize(&cx.directory, &cx.cell_admin, deposed_client.account, &serving_client.cell)
                .await
                .map_err(transient_failure)?;
        }

        let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
        let last_failover = LastFailover::read(&view, deposed_client.account, &deposed_client.cell, epoch)
            .map_err(transient_failure)?;
        drop(view);

        let has_no_unsent_changes = last_failover.has_no_later_loss && unsent_count_and_error == Some((0, None));
        if is_fenced && !has_no_unsent_changes && !is_purged {
            let serving_client = serving_client.ok_or_else(|| no_serving_cell_error(cx, deposed_client))?;
            save_unsent_writes(cx, last_failover.unsent_write_search(deposed_client, serving_client)).await?;
        }

        let serving_client = serving_client.filter(|serving_client| {
            last_failover.record.as_ref().is_some_and(|record| record.to == serving_client.cell)
        });

        // If there are no unsent changes, the deposed cell has the same data as the standby had at the failover. It can
        // therefore follow the serving cell's change feed from the first entry after the failover.
        let first_entry_after_failover = match serving_client.filter(|_| has_no_unsent_changes) {
            Some(serving_client) => Some(serving_client.status().await?.first_feed_entry_as_owner),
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

        // Record that the deposed cell's data is safe to discard although the account has lost changes, but only if the
        // data was fenced. Otherwise it was already a copy, and has not been searched for unsent writes. Such a copy is
        // compared with the account before it is rebuilt.
        if is_fenced && !is_purged {
            lost_changes::mark_safe_to_discard(cx, deposed_client.account, &deposed_client.cell, started_at)
                .await
                .map_err(transient_failure)?;
        }

        if is_fenced {
            let parameters = PresenceCommandParams {
                first_feed_entry_as_owner: first_entry_after_failover.unwrap_or(0),
                ..PresenceCommandParams::default()
            };
            deposed_client.change_presence(PresenceCommand::KeepAsCopy { epoch }, parameters).await?;
            FailPoint::MoveStep.hit();
        }

        Ok(if first_entry_after_failover.is_some() { StandbyPhase::Copying } else { StandbyPhase::Clearing })
    };

    Ok(conversion.await)
}

/// Explains how to serve an account whose only data is in the deposed cell.
fn no_serving_cell_error(cx: &Context, CellClient { account, cell, .. }: &CellClient) -> TransferFailure {
    match cx.cell_admin.admin_addresses(cell) {
        Ok(Some(_)) => transient_failure(format!(
            "no cell serves the account, so its unsent writes stay here; to serve it from this cell, run `bulkhead \
             account failover {account} --to {cell} --force`"
        )),
        Ok(None) => transient_failure(format!("no cell serves the account; {}", how_to_serve_account_again(*account))),
        Err(error) => transient_failure(error),
    }
}

/// Fails if the deposed cell has locked objects of a purged account. The purge checked only the object locks in the
/// cell that served the account.
async fn check_no_object_locks(cx: &Context, deposed_client: &CellClient) -> Result<(), CopyFailure> {
    let account = deposed_client.account;
    let cell = &deposed_client.cell;
    let is_absent = matches!(deposed_client.status().await?.presence, AccountPresence::Absent { .. });
    if is_absent
        || cx.cell_admin.find_object_locks(cell, account).await.map_err(transient_failure)? == AccountLocks::default()
    {
        return Ok(());
    }

    tokio::time::sleep(UNSENT_WRITES_RETRY_PAUSE).await;
    if cx.cell_admin.admin_addresses(cell).map_err(transient_failure)?.is_some() {
        return Err(discard_proofs::locked_copy_error(deposed_client));
    }

    Err(transient_failure(format!(
        "the account was purged, but this cell keeps its data until the object locks expire; {}",
        how_to_serve_account_again(account)
    ))
    .into())
}

fn how_to_serve_account_again(account: AccountId) -> String {
    format!(
        "to serve it again, copy it out of this cell with `bulkhead account standby add {account} --to CELL`, then run \
         `bulkhead account failover {account} --to CELL --force`"
    )
}

async fn fence(cx: &Context, deposed_client: &CellClient) -> Result<AccountPresence, TransferFailure> {
    let presence = deposed_client.status().await?.presence;
    let AccountPresence::Serving { epoch } = presence else { return Ok(presence) };
    // Read the directory after the account's status in the cell, because another failover may have assigned the account
    // to this cell again.
    let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
    let copy =
        read::moves::account_copy(&view, deposed_client.account, &deposed_client.cell).map_err(transient_failure)?;

    // While the directory is being recovered, do not fence the account if the cell serves it at a later epoch than the
    // directory has recorded. The directory may not know yet that the account has failed back to this cell.
    if read::is_on_hold(&view).map_err(transient_failure)? && copy.as_ref().is_none_or(|copy| copy.start_epoch < epoch)
    {
        return Err(transient_failure(ON_HOLD_REASON));
    }

    let may_own_account = match read::account(&view, deposed_client.account).map_err(transient_failure)? {
        _ if cx.cell_admin.admin_addresses(&deposed_client.cell).map_err(transient_failure)?.is_none() => false,
        Some(record) => record.cell == deposed_client.cell,
        // The directory has no record of the account, but a failover of a written-off account may be in progress. It
        // activates the copy at a much higher epoch before it adds the account to the directory.
        None => copy.is_none_or(|copy| copy.start_epoch.0 + EPOCHS_SKIPPED_ON_RESTORE < epoch.0),
    };

    drop(view);
    if may_own_account {
        let account = deposed_client.account;
        let cell = &deposed_client.cell;
        return Err(transient_failure(format!(
            "a failover to this cell has not finished; run `bulkhead account failover {account} --to {cell} --force` \
             again"
        )));
    }

    let status =
        deposed_client.change_presence(PresenceCommand::Fence { epoch }, PresenceCommandParams::default()).await?;
    FailPoint::MoveStep.hit();
    Ok(status.presence)
}

/// Copies the deposed cell's unsent writes. Succeeds only if the serving cell then has all of the deposed cell's object
/// versions and queue messages.
pub(super) async fn save_unsent_writes(cx: &Context, search: UnsentWriteSearch<'_>) -> Result<(), CopyFailure> {
    let account = search.deposed_cell.account;
    let cell = search.deposed_cell.cell.clone();
    let failure = match copy_unsent_writes(cx, search).await {
        Ok(None) => return Ok(()),
        Ok(Some(failures)) if failures.is_permanent => CopyFailure::UncopyableWrites(failures.describe("unsent write")),
        Ok(Some(failures)) => transient_failure(failures.describe("unsent write")).into(),
        Err(FailureWithCode { failure: TransferFailure::Permanent(reason), .. }) => {
            let advice = "check that both cells run the current build";
            transient_failure(format!("cannot search for unsent versions; {advice}: {reason}")).into()
        }
        Err(FailureWithCode { code: TransferErrorCode::NoWorker, failure }) => failure.into(),
        Err(FailureWithCode { failure, .. }) => return Err(failure.into()),
    };

    // Replace the error that was recorded while the cell was down.
    let copy = read::moves::account_copy(&cx.directory.local_view(), account, &cell).map_err(transient_failure)?;
    if let Some(copy) = copy.filter(|copy| copy.error_text() != Some(failure.to_string())) {
        tracing::warn!(%account, %cell, why = %failure, "keeping the account's data in its previous cell, because \
            some versions exist only there");
        let expected = (copy.start_epoch, StandbyPhase::Deposed);
        let to = StandbyPhase::Deposed;
        let last_error = Some(failure.to_reason(&cx.directory));
        let command = StandbyCommand::RecordStandbyState { account, cell, expected, to, sync_point: None, last_error };
        propose(cx, command).await.map_err(transient_failure)?;
    }

    tokio::time::sleep(UNSENT_WRITES_RETRY_PAUSE).await;
    Err(failure)
}

/// Records in the directory the changes that the standby had not received. Returns their number, and the reason if the
/// list is incomplete.
async fn record_unsent_changes(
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
        .get(&deposed_client.cell, LATEST_RECOVERY)
        .await
        .map_err(transient_failure)?
        .is_some_and(|recovery| recovery.at >= record.failed_over_at)
    {
        incomplete_reason = Some("the cell was recovered from an older index, which may lack its last changes".into());
    }

    // The account is fenced, so its change feed no longer grows and this loop terminates.
    while let Some(position) = next_position.take() {
        let changes = match deposed_client.call(&Call::ListUnsentChanges { position }).await {
            Ok(UnsentChanges { changes, next: next_page_position }) => {
                next_position = next_page_position;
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
            propose(cx, StandbyCommand::RecordUnsentChangePage { account, from: from(), epoch, page, changes })
                .await
                .map_err(transient_failure)?;
            page += 1;
        }
    }

    tracing::warn!(%account, cell = %deposed_client.cell, unsent = count, why = incomplete_reason, "the account's \
        previous cell is back after a failover");
    let command = StandbyCommand::FinishUnsentChangeList {
        account,
        from: from(),
        epoch,
        change_count: count,
        reason: incomplete_reason.clone(),
    };

    propose(cx, command).await.map_err(transient_failure)?;
    Ok((count, incomplete_reason))
}

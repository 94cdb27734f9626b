//! Fails over an account whose cell was written off (declared permanently lost): activates a copy, then adds the
//! account to the directory as a restore does.
//!
//! The directory's record of the copy is removed last, so that an interrupted request can be retried.

use super::copies::{self, failover_rejection};
use crate::{
    accounts::plan::{account_sync::deliver_account_state, key_claims::KeyClaims, restrictions},
    context::Context,
    directory::{caller, read, record::moves::StandbyPhase, rules::account::normalize_email},
    http::error::HttpError,
    limits::backups::EPOCHS_SKIPPED_ON_RESTORE,
    transfers::{
        moves::{
            command::MoveCommand,
            plan::{release, residency},
        },
        standbys::plan::{
            activation::{self, ActivationSource},
            buckets_and_keys,
        },
    },
};
use bulkhead_api::{AccountMove, CellState, FailoverRequest, MoveState};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_raft_store::StateReader;
use bulkhead_transfer::{
    AccountPresence, CellClient, PresenceCommand,
    call::{self, AccountInventory, AccountStatus, Call, PresenceCommandParams},
    import_session::ImportSession,
};

/// Activates a copy of a written-off account. Returns `None` for any other account.
pub(super) async fn fail_over(
    cx: &Context,
    id: AccountId,
    request: &FailoverRequest,
) -> Result<Option<AccountMove>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let current_cell = read::account(&view, id)?.map(|account| account.cell);
    let copies = read::moves::account_copies(&view, id)?;

    // With `--force --to CELL`, also accept the copy in that cell if the account was purged, or if a recovered
    // directory has no record of the account's write-off. An earlier attempt may already have activated that copy.
    let is_purged = read::tombstones::purged_account(&view, id)?.is_some();
    let requested_copy = copies.iter().find(|(cell, _)| request.force && request.to.as_ref() == Some(cell));
    let is_forced_copy_usable = requested_copy.is_some_and(|(cell, copy)| {
        current_cell.is_none()
            && (matches!(copy.standby_phase(), Some(StandbyPhase::Deposed | StandbyPhase::Following))
                || copy.needs_operator_decision())
            || current_cell.as_ref() == Some(cell)
    });

    let from = read::written_off_account(&view, id)?.map(|record| record.cell);
    let Some(from) = from.or(request.to.clone().filter(|_| is_forced_copy_usable)) else { return Ok(None) };
    if current_cell.is_some_and(|current_cell| copies.iter().all(|(cell, _)| *cell != current_cell)) {
        return Ok(None);
    }

    check_preconditions(&view, id, &from, is_purged && !is_forced_copy_usable)?;
    drop(view);
    cx.require_directory_not_on_hold().await?;

    let mut serving_client = None;
    for (cell, _) in &copies {
        if release::is_served_by_cell(cx, cell, id).await {
            serving_client = cx.cell_admin.transfer_client(cell, id).await?;
        }
    }

    let mut warning = "no cell was serving the account, so changes that had not reached the copy are lost".to_owned();
    let cell_client = match serving_client {
        Some(cell_client) => cell_client,
        None => {
            let no_copy_reason = format!(
                "the account was written off with cell {from} and has no complete copy; try `bulkhead backup restore \
                 {id}`"
            );

            let cell_client = copies::choose_failover_copy(cx, id, request, no_copy_reason).await?.cell_client;
            residency::check_region(cx, id, &cell_client.cell)
                .map_err(|error| copies::failover_rejection(id, error))?;
            if let Some(backup_warning) =
                super::backups::check_against_last_backup(cx, id, &from, &cell_client.cell, request.force).await?
            {
                warning = format!("{warning}; {backup_warning}");
            }

            activate(cx, &cell_client).await?;
            cell_client
        }
    };

    // The cell that now serves the account has a change feed consumer for the account's former cell, to allow a
    // failback. The former cell is lost, so remove the consumer. While it exists, the cell endpoint does not serve the
    // account.
    cell_client
        .call::<()>(&Call::RemoveFeedConsumer { feed_consumer: call::feed_consumer_name(&from) })
        .await
        .map_err(|error| failover_rejection(id, error))?;

    add_to_directory(cx, &cell_client).await?;
    tracing::warn!(account = %id, cell = %cell_client.cell, "failed over a written-off account to a copy");
    let now = cx.env.clock.wall_time();
    Ok(Some(AccountMove {
        account_id: id,
        from,
        to: Some(cell_client.cell),
        state: MoveState::Done,
        reason: Some(warning),
        started_at: now,
        state_entered_at: now,
        requested_by: caller::current_name(),
        progress: None,
        expected_pause_ms: None,
        pause_ms: None,
        is_forced_failover: true,
    }))
}

fn check_preconditions(view: &dyn StateReader, id: AccountId, from: &CellId, is_purged: bool) -> Result<(), HttpError> {
    let reason = if is_purged {
        "the account was purged".to_owned()
    } else if read::cell(view, from)?.is_some_and(|cell| cell.state == CellState::Lost) {
        format!("cell {from} is still being written off; try again in a moment")
    } else if read::backups::running_restore(view, id)?.is_some() {
        format!("a restore from a backup is running; to cancel it, run `bulkhead backup cancel {id}`")
    } else if read::moves::running_move(view, id)?.is_some() {
        "the previous move is still finishing; try again in a moment".to_owned()
    } else {
        return Ok(());
    };

    Err(failover_rejection(id, reason))
}

async fn activate(cx: &Context, cell_client: &CellClient) -> Result<(), HttpError> {
    let id = cell_client.account;
    let to_rejection = |error| failover_rejection(cell_client.account, error);
    let (AccountPresence::Copy { start_epoch: copy_epoch } | AccountPresence::Fenced { epoch: copy_epoch }) =
        cell_client.status().await.map_err(to_rejection)?.presence
    else {
        return Err(failover_rejection(id, "the copy changed during the failover; try again"));
    };

    // Start a new import session, so that the cell rejects further data from any worker that is still copying from the
    // written-off cell.
    ImportSession::begin(cell_client, copy_epoch).await.map_err(to_rejection)?;

    let inventory: AccountInventory = cell_client.call(&Call::GetInventory).await.map_err(to_rejection)?;
    let view = cx.directory.linearizable_view().await?;
    let email = &inventory.account.email;
    if let Some(other_account) = read::account_id_by_email(&view, &normalize_email(email))? {
        return Err(failover_rejection(
            id,
            format!("the email address {email} now belongs to account {other_account}; delete that account first"),
        ));
    }

    let sync_point = read::moves::account_copy(&view, id, &cell_client.cell)?.and_then(|copy| copy.standby?.sync_point);
    let last_claim = read::meta(&view)?.last_claim;
    let purged_epoch = read::tombstones::purged_account(&view, id)?.map(|tombstone| tombstone.epoch);
    let newest_epoch = copy_epoch.max(read::moves::highest_copy_start_epoch(&view, id)?);
    drop(view);

    // If the cell lost the account in an earlier failover and has fenced it, convert that data into a copy. This has no
    // effect on any other copy.
    cell_client
        .change_presence(PresenceCommand::KeepAsCopy { epoch: copy_epoch }, PresenceCommandParams::default())
        .await
        .map_err(to_rejection)?;

    // Normally, remove from the copy the buckets and access keys that have tombstones. Skip this for a purged account,
    // because a purge leaves a tombstone for every bucket.
    if purged_epoch.is_some() {
        restrictions::lift_deletion_restriction(&cx.directory, id).await?;
    } else {
        let delete_call = buckets_and_keys::prepare_delete_call(cx, cell_client, inventory, copy_epoch)
            .await
            .map_err(to_rejection)?;
        cell_client.call::<AccountStatus>(&delete_call).await.map_err(to_rejection)?;
    }

    // Skip ahead to an unused epoch, because the account may have moved to other cells since this copy was started.
    let epoch =
        Epoch(purged_epoch.map_or(newest_epoch, |epoch| epoch.max(newest_epoch)).0 + EPOCHS_SKIPPED_ON_RESTORE + 1);
    activation::activate_copy(
        cx,
        cell_client,
        ActivationSource::Copy { sync_point, followed_cell: None },
        copy_epoch,
        epoch,
        last_claim,
    )
    .await
    .map(drop)
    .map_err(to_rejection)
}

async fn add_to_directory(cx: &Context, cell_client: &CellClient) -> Result<(), HttpError> {
    let account = cell_client.account;
    let cell = cell_client.cell.clone();
    let inventory: AccountInventory =
        cell_client.call(&Call::GetInventory).await.map_err(|error| failover_rejection(account, error))?;
    buckets_and_keys::import_into_directory(cx, &cell, &inventory).await?;
    if read::account(&cx.directory.linearizable_view().await?, account)?.is_none() {
        return Err(failover_rejection(
            account,
            format!("the email address {} now belongs to another account", inventory.account.email),
        ));
    }

    deliver_account_state(&cx.directory, &cx.cell_admin, account, None).await?;
    for conflict in Box::pin(KeyClaims::new(cx).restore_for_account(&cell, account)).await? {
        cx.directory_verification.add_conflict(conflict);
    }

    let record = read::moves::account_copy(&cx.directory.linearizable_view().await?, account, &cell)?;
    if let Some(record) = record {
        cx.directory.propose(MoveCommand::DeleteCopyRecord { account, cell, copy_epoch: record.start_epoch }).await?;
    }
    Ok(())
}

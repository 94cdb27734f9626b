//! Determines whether a copy of an account, such as a standby, has changes that the account itself has lost, for
//! example in a failover. All code that deletes or replaces a copy checks this first.
//!
//! Each loss is recorded in the account's restrictions, a set of timestamped entries that the control plane's database
//! (the directory), the account's cell and each copy all store. If the entry says which cell's change feed (ordered
//! list of changes) lost the changes, the copy is compared by its position in that feed. Otherwise the copy's object
//! versions and queued messages are scanned.
//!
//! A *safe-to-discard marker* is an entry that records that earlier losses are no longer a reason to keep a copy. A
//! *deposed* cell is one that lost the account in a failover but still holds its data.

mod positions;

pub use positions::{PossibleLoss, recorded_losses};

use crate::{
    accounts::plan::{copy_failure::CopyFailure, restrictions},
    cell_client::{CellError, transient_failure},
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{CopyState, MovePurpose, StandbyPhase},
        rules::cell,
    },
    http::error,
};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    api::cell::{AccountLocks, RESTRICTIONS},
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    call::{Call, TransferFailure},
    unsent_writes::{SearchCursor, UnsentWriteSearch},
};
use positions::{compare_with_losses, safe_to_discard_marker};

/// Checks that a copy can be deleted or replaced. Fails, with instructions for the operator, if the copy may contain
/// writes that exist nowhere else.
pub async fn check_safe_to_discard(
    cx: &Context,
    copy: &CellClient,
    current_cell: &CellClient,
) -> Result<(), CopyFailure> {
    let CellClient { account, cell, .. } = copy;
    let started_at = cx.env.clock.wall_time();
    let running_move =
        read::moves::running_move(&cx.directory.linearizable_view().await.map_err(transient_failure)?, *account)
            .map_err(transient_failure)?;
    if running_move.is_some_and(|running_move| running_move.purpose == MovePurpose::Failover) {
        let reason = "waiting for the account's failover, which may not have recorded its loss yet";
        return Err(transient_failure(reason).into());
    }
    let Some(possible_loss) = find_possible_loss(cx, copy, current_cell).await? else { return Ok(()) };

    let failure = CopyFailure::DecisionNeeded(format!(
        "this copy has writes that never reached the account's present state. To use them, stop cell {} and run \
         `bulkhead account failover {account} --to {cell} --force`. To discard them, use `bulkhead account standby \
         remove` or `bulkhead account moves release`",
        current_cell.cell
    ));

    let record = read::moves::account_copy(&cx.directory.local_view(), *account, cell).map_err(transient_failure)?;
    let is_already_reported = record.is_some_and(|record| record.error_text() == Some(failure.to_string()));
    if is_already_reported || !possible_loss.needs_scan || has_writes_missing_from_account(copy, current_cell).await? {
        return Err(failure);
    }
    Ok(mark_safe_to_discard(cx, *account, cell, started_at).await.map_err(transient_failure)?)
}

/// Returns whether the copy of a purged account may hold object-locked versions that the account had lost before it was
/// purged.
pub async fn may_hold_lost_locked_versions(cx: &Context, copy: &CellClient) -> Result<bool, TransferFailure> {
    let CellClient { account, cell, .. } = copy;
    let locks = cx.cell_admin.find_object_locks(cell, *account).await.map_err(transient_failure)?;
    if locks == AccountLocks::default() {
        return Ok(false);
    }

    // A version under compliance retention would have blocked the purge, so the purged account cannot have had it. The
    // tenant may have removed the other kinds of lock after the copy's last update, so they count only if a loss is
    // recorded.
    if locks.compliance_until.is_some() {
        return Ok(true);
    }

    let CopySyncState { copy_restrictions, source_cell, feed_position } = read_sync_state(cx, copy).await?;
    let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
    let mut all_restrictions = read::restrictions(&view, Some(*account)).map_err(transient_failure)?;
    if let Some(source) = &source_cell {
        add_unrecorded_loss(cx, &view, &mut all_restrictions, &copy_restrictions, source).map_err(transient_failure)?;
    }
    Ok(compare_with_losses(&all_restrictions, &copy_restrictions, cell, None, feed_position).is_some())
}

/// Returns whether a copy that is about to serve its account may contain writes that the account has lost.
/// `copy_start_epoch` is the account's epoch when the copy was created.
pub async fn may_hold_lost_writes(
    cx: &Context,
    copy: &CellClient,
    copy_start_epoch: Epoch,
) -> Result<bool, TransferFailure> {
    let CellClient { account, cell, .. } = copy;
    let CopySyncState { copy_restrictions, source_cell, feed_position } = read_sync_state(cx, copy).await?;

    let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
    let all_restrictions = read::restrictions(&view, Some(*account)).map_err(transient_failure)?;
    // Check the directory's failover records too, because the directory does not record losses as restrictions before
    // version 13 of its data format.
    let failovers = read::moves::failovers(&view, *account).map_err(transient_failure)?;
    let was_deposed = failovers.iter().any(|(from, record)| from == cell && record.epoch >= copy_start_epoch);

    // A copy without a feed position may be in a deposed cell, whose copy has no position even after it has been
    // prepared for being rebuilt. Such a copy counts as holding lost writes even if those writes were saved: they were
    // saved to the account's current cell, which this copy is about to replace.
    let has_position = feed_position > Some(0);
    let marker_entry = all_restrictions.get(&safe_to_discard_marker(cell));
    let were_writes_saved = marker_entry > copy_restrictions.get(&safe_to_discard_marker(cell));
    let active_restrictions = all_restrictions.clone().filter(|_, entry| !entry.is_lifted);
    let has_unsaved_loss = recorded_losses(&active_restrictions).map(|(_, lost_at)| lost_at).max()
        > marker_entry.map(|entry| entry.imposed_at);
    let may_be_deposed = !has_position && (was_deposed || were_writes_saved || has_unsaved_loss);

    Ok(may_be_deposed
        || compare_with_losses(&all_restrictions, &copy_restrictions, cell, source_cell.as_ref(), feed_position)
            .is_some())
}

/// A copy's restrictions, the cell that it is copied from, and how far it has read that cell's change feed.
struct CopySyncState {
    copy_restrictions: Restrictions,
    source_cell: Option<CellId>,
    feed_position: Option<u64>,
}

async fn read_sync_state(cx: &Context, copy: &CellClient) -> Result<CopySyncState, TransferFailure> {
    Ok(CopySyncState {
        copy_restrictions: cx
            .cell_admin
            .get(&copy.cell, RESTRICTIONS.with_ids(&copy.account))
            .await
            .map_err(transient_failure)?,
        source_cell: cx.cell_admin.source_of_copy(&copy.cell, copy.account).await.map_err(transient_failure)?,
        feed_position: copy.status().await?.next_feed_entry,
    })
}

/// Whether the account has a copy in `cell` that may have changes which the account has lost.
pub async fn copy_may_be_ahead_of_account(
    cx: &Context,
    id: AccountId,
    cell: &CellId,
) -> Result<bool, error::HttpError> {
    let view = cx.directory.local_view();
    let Some((account, _)) = read::account(&view, id)?.zip(read::moves::account_copy(&view, id, cell)?) else {
        return Ok(false);
    };
    drop(view);

    let Some((copy, current_cell)) =
        cx.cell_admin.transfer_client(cell, id).await?.zip(cx.cell_admin.transfer_client(&account.cell, id).await?)
    else {
        return Ok(false);
    };
    Ok(Box::pin(find_possible_loss(cx, &copy, &current_cell)).await.map_err(error::HttpError::unavailable)?.is_some())
}

async fn has_writes_missing_from_account(
    copy: &CellClient,
    current_cell: &CellClient,
) -> Result<bool, TransferFailure> {
    let mut search = UnsentWriteSearch {
        deposed_cell: copy,
        serving_cell: current_cell,
        cursor: Some(SearchCursor::FULL_SCAN),
        failed_over_at: None,
    };

    while let Some(missing_writes) = search.next_missing_candidates().await? {
        if !missing_writes.is_empty() {
            return Ok(true);
        }
    }

    Ok(false)
}

/// Records that losses which occurred at or before `losses_until` are no longer a reason to keep the copy in `cell`.
pub async fn mark_safe_to_discard(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    losses_until: Timestamp,
) -> Result<(), DirectoryError> {
    let mut entries = Restrictions::default();
    entries.impose(safe_to_discard_marker(cell), losses_until);
    entries.lift(safe_to_discard_marker(cell));
    restrictions::merge_into_directory(&cx.directory, account, None, &entries).await.map(drop)
}

/// Marks a copy that is being removed as safe to discard, but only if the operator was told that it contains lost
/// writes.
pub async fn mark_safe_to_discard_if_reported(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
) -> Result<(), DirectoryError> {
    if read::moves::account_copy(&cx.directory.linearizable_view().await?, account, cell)?
        .is_some_and(|copy| copy.needs_operator_decision())
    {
        mark_safe_to_discard(cx, account, cell, cx.env.clock.wall_time()).await?;
    }
    Ok(())
}

/// Compares a copy's feed position with the account's recorded losses, without reading the copy's contents.
pub async fn find_possible_loss(
    cx: &Context,
    copy: &CellClient,
    current_cell: &CellClient,
) -> Result<Option<PossibleLoss>, TransferFailure> {
    let status = copy.status().await?;
    let AccountPresence::Copy { start_epoch: copy_start_epoch } = status.presence else { return Ok(None) };
    let source_cell = cx.cell_admin.source_of_copy(&copy.cell, copy.account).await.map_err(transient_failure)?;
    let (copy_restrictions, mut all_restrictions) =
        read_restrictions(cx, copy, current_cell).await.map_err(transient_failure)?;

    let view = cx.directory.linearizable_view().await.map_err(transient_failure)?;
    let has_recorded_losses = all_restrictions.entries().any(|(restriction, _)| restriction.is_data_loss());
    if let Some(source) = source_cell.as_ref().filter(|source| **source != current_cell.cell) {
        add_unrecorded_loss(cx, &view, &mut all_restrictions, &copy_restrictions, source).map_err(transient_failure)?;
    }

    // Before version 13 of its data format, the directory did not record losses, so infer a loss from the state of the
    // copy's source cell.
    let is_source_lost = !has_recorded_losses
        && is_source_lost_with_unsent_writes(&view, copy, copy_start_epoch, source_cell.clone(), &current_cell.cell)
            .map_err(transient_failure)?;
    drop(view);

    let mut possible_loss = if is_source_lost && status.next_feed_entry > current_cell.status().await?.next_feed_entry {
        Some(PossibleLoss { needs_scan: false, lost_at: None })
    } else {
        compare_with_losses(
            &all_restrictions,
            &copy_restrictions,
            &copy.cell,
            source_cell.as_ref(),
            status.next_feed_entry,
        )
    };

    // If the source cell's disks were restored from older snapshots without anyone noticing, no loss is recorded. The
    // only sign is that the copy has read past the end of the source's feed.
    let is_marked_safe_to_discard = all_restrictions.get(&safe_to_discard_marker(&copy.cell))
        > copy_restrictions.get(&safe_to_discard_marker(&copy.cell));
    if possible_loss.is_none() && !is_marked_safe_to_discard && source_cell.as_ref() == Some(&current_cell.cell) {
        let feed_end = current_cell.status().await?.feed_end;
        possible_loss = (feed_end > 0 && status.next_feed_entry > Some(feed_end))
            .then_some(PossibleLoss { needs_scan: true, lost_at: None });
    }

    // Ignore a copy that is incomplete or was restored from a backup: it cannot serve the account, whatever its feed
    // position.
    let is_incomplete = possible_loss.is_some() && copy.call(&Call::IsCopyIncompleteOrRestored).await == Ok(true);
    Ok(possible_loss.filter(|_| !is_incomplete))
}

/// Adds a loss to `all_restrictions` if the copy's source cell may have lost changes and no entry records that.
fn add_unrecorded_loss(
    cx: &Context,
    view: &dyn StateReader,
    all_restrictions: &mut Restrictions,
    copy_restrictions: &Restrictions,
    source: &CellId,
) -> Result<(), StoreError> {
    let later_restrictions = all_restrictions.newer_than(copy_restrictions);
    if let Some(lost_at) = unrecorded_loss_time(cx, view, &later_restrictions, source)? {
        // If no loss is recorded, the account may be missing every change that the copy has received.
        let has_recorded_loss = later_restrictions.imposed().any(Restriction::is_data_loss);
        all_restrictions.impose(
            Restriction::LostChanges { cell: (!has_recorded_loss).then(|| source.clone()), position: 0 },
            lost_at,
        );
    }
    Ok(())
}

/// Returns the time at which a copy's source cell may have lost changes, because it was written off (declared lost),
/// was recovered or is unreachable. Returns `None` if an entry in `later_restrictions` already records a loss in that
/// cell.
///
/// A loss can be unrecorded if the directory was recovered and no longer knows that the account was in that cell.
fn unrecorded_loss_time(
    cx: &Context,
    view: &dyn StateReader,
    later_restrictions: &Restrictions,
    source: &CellId,
) -> Result<Option<Timestamp>, StoreError> {
    let refers_to_source = |restriction: &Restriction| matches!(restriction, Restriction::LostChanges { cell: Some(cell), .. } if cell == source);
    if later_restrictions
        .entries()
        .any(|(restriction, _)| refers_to_source(restriction) && *restriction != safe_to_discard_marker(source))
    {
        return Ok(None);
    }

    let Some(record) = read::cell(view, source)? else { return Ok(None) };
    if !cell::should_run(&record.state) {
        return Ok(read::written_off_cell(view, source)?.map(|_| record.state_entered_at));
    }
    Ok(match cx.cell_monitor.recent_report(source).filter(|_| cx.cell_monitor.outage(source).is_none()) {
        Some(report) => report.latest_recovery().map(|recovery| recovery.at),
        None => Some(record.state_entered_at),
    })
}

/// Returns the copy's restrictions, and the union of those in the copy, the directory and the account's cell. Any that
/// the directory does not have yet are imported into it.
async fn read_restrictions(
    cx: &Context,
    copy: &CellClient,
    current_cell: &CellClient,
) -> Result<(Restrictions, Restrictions), CellError> {
    let account = copy.account;
    let copy_restrictions = cx.cell_admin.get(&copy.cell, RESTRICTIONS.with_ids(&account)).await?;
    let directory_restrictions =
        read::restrictions(&cx.directory.linearizable_view().await?, Some(account)).map_err(DirectoryError::from)?;

    let all_restrictions = directory_restrictions
        .merge(&copy_restrictions)
        .merge(&cx.cell_admin.get(&current_cell.cell, RESTRICTIONS.with_ids(&account)).await?);
    if all_restrictions != directory_restrictions {
        restrictions::merge_into_directory(&cx.directory, account, None, &all_restrictions).await?;
    }
    Ok((copy_restrictions, all_restrictions))
}

/// Returns whether the cell from which a copy was made no longer has the account, and its unsent writes (those that
/// never reached the standby) were not saved.
fn is_source_lost_with_unsent_writes(
    view: &dyn StateReader,
    copy: &CellClient,
    copy_start_epoch: Epoch,
    source_cell: Option<CellId>,
    current_cell: &CellId,
) -> Result<bool, StoreError> {
    let record = read::moves::account_copy(view, copy.account, &copy.cell)?;
    if record.is_some_and(|record| record.standby.is_some() && record.state == CopyState::Unwanted) {
        return Ok(false);
    }

    let last_failover = read::moves::failovers(view, copy.account)?.into_iter().max_by_key(|(_, record)| record.epoch);
    if let Some((from, record)) =
        last_failover.filter(|(_, record)| record.to == *current_cell && copy_start_epoch <= record.epoch)
    {
        return Ok(record.unsent_count_and_error.is_none() && from != copy.cell);
    }

    // A recovered directory may have no record of the failover, so also check whether the source cell is out of service
    // or deposed.
    let Some(source) = source_cell.filter(|source| source != current_cell) else { return Ok(false) };
    let is_out_of_service = read::cell(view, &source)?.is_none_or(|cell_record| !cell::should_run(&cell_record.state));
    Ok(is_out_of_service
        || read::moves::account_copy(view, copy.account, &source)?
            .is_some_and(|record| record.standby_phase() == Some(StandbyPhase::Deposed)))
}

//! Applies standby and failover commands. A standby is a copy of an account that receives changes indefinitely. A
//! failover is recorded as a move that skips copying and fencing, and starts at the `Switched` step, at which the
//! target cell takes over.

#[cfg(test)]
pub(crate) mod tests;

use super::{command::StandbyCommand, record::UnsentChangePage};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        format::{V13, V14},
        keys, read,
        record::{
            Account,
            disaster_recovery::{ReservedBucketName, UnsentWritesState, WrittenOffCell},
            moves::{CopyRecord, CopyState, FailoverRecord, MovePurpose, MoveRecord, Standby, StandbyPhase},
        },
        rules::cell,
    },
    limits::standbys::{EPOCHS_SKIPPED_ON_HOLD, STANDBYS_PER_ACCOUNT_MAX},
    transfers::moves,
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::ResourceAmounts, clock::is_far_ahead};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{Move, MoveStep};
use std::time::Duration;

pub fn run(changes: &mut ChangeSet<'_>, command: StandbyCommand) -> ApplyResult {
    match command {
        StandbyCommand::SetRegions { account, regions } => return set_regions(changes, account, regions),
        StandbyCommand::AddStandby { account, cell, observed_load, stored_usage } => {
            return add_standby(changes, account, cell, (observed_load, stored_usage), None);
        }
        StandbyCommand::AddStandbyV11 { .. } => unreachable!("`machine::legacy` applies superseded commands"),
        StandbyCommand::RecordSyncPoints { standbys } => {
            let now = (changes.format_version >= V14).then_some(changes.command_time());
            let is_from_wrong_clock = |time| now.is_some_and(|now| is_far_ahead(time, now));
            for ((account, cell), (copy_epoch, sync_point)) in standbys {
                if let Some(copy) = read::moves::account_copy(changes.view, account, &cell)?
                    && (copy.start_epoch, copy.standby_phase()) == (copy_epoch, Some(StandbyPhase::Following))
                    && copy
                        .standby
                        .and_then(|existing| existing.sync_point)
                        .is_none_or(|last| last.at < sync_point.at || is_from_wrong_clock(last.at))
                {
                    let standby = Some(Standby { phase: StandbyPhase::Following, sync_point: Some(sync_point) });
                    changes.put_or_delete_account_copy(account, &cell, Some(&CopyRecord { standby, ..copy }))?;
                }
            }
        }
        StandbyCommand::RecordWriteRecovery { cell, write_recovery } => {
            if let Some(existing) = read::written_off_cell(changes.view, &cell)?
                .filter(|existing| existing.unsent_writes_state != UnsentWritesState::Discarded)
            {
                if matches!(write_recovery, UnsentWritesState::Saved | UnsentWritesState::Discarded) {
                    changes.audit_command(format!("unsent writes of cell {cell}"));
                }
                changes.put(
                    keys::META,
                    keys::written_off_cell(&cell),
                    &WrittenOffCell { unsent_writes_state: write_recovery, ..existing },
                );
            }
        }
        StandbyCommand::ReserveLostBucketName { bucket, claim } => {
            if let Some(record) = read::bucket(changes.view, &bucket)?.filter(|record| record.claim == claim) {
                changes.put(keys::META, keys::reserved_bucket_name(&bucket), &ReservedBucketName(record.account));
            }
        }
        StandbyCommand::AddStandbyOfWrittenOffAccount { account, cell, copy_epoch } => {
            return add_standby_of_written_off_account(changes, account, &cell, copy_epoch);
        }
        StandbyCommand::RemoveStandby { account, cell } => return remove_standby(changes, account, &cell),
        StandbyCommand::RecordStandbyState {
            account,
            cell,
            expected: (copy_epoch, phase),
            to,
            sync_point,
            last_error,
        } => {
            if read::moves::account_copy(changes.view, account, &cell)?
                .is_some_and(|copy| (copy.start_epoch, copy.standby_phase()) == (copy_epoch, Some(phase)))
            {
                changes.put_or_delete_account_copy(
                    account,
                    &cell,
                    Some(&CopyRecord { last_error, ..CopyRecord::for_standby(copy_epoch, to, sync_point) }),
                )?;
            }
        }
        StandbyCommand::FailOver { account, to } => {
            return fail_over(changes, account, to, FailoverTargetKind::Standby);
        }
        StandbyCommand::FailOverToCopy { account, to, is_stale } => {
            return fail_over(
                changes,
                account,
                to,
                if is_stale { FailoverTargetKind::StaleCopy } else { FailoverTargetKind::KeptCopy },
            );
        }
        StandbyCommand::RecordFailoverPosition { account, from, epoch, position } => {
            update_failover_record(changes, (account, &from, epoch), |_, record| {
                record.feed_position = Some(position)
            })?;
        }
        StandbyCommand::RecordUnsentChangePage { account, from, epoch, page, changes: unsent_changes } => {
            update_failover_record(changes, (account, &from, epoch), |changes, record| {
                record.unsent_page_count = record.unsent_page_count.max(page + 1);
                changes.put_or_delete_meta(
                    keys::unsent_writes(account, &from, page),
                    Some(&UnsentChangePage(unsent_changes)),
                );
            })?;
        }
        StandbyCommand::FinishUnsentChangeList { account, from, epoch, change_count, reason } => {
            update_failover_record(changes, (account, &from, epoch), |_, record| {
                record.unsent_count_and_error = Some((change_count, reason))
            })?;
        }
    }

    Ok(CommandResult::Ok)
}

fn set_regions(changes: &mut ChangeSet<'_>, id: AccountId, regions: Vec<String>) -> ApplyResult {
    let account = changes.require_account(id)?;
    // Raise the settings version, so that a recovery can tell whether the directory is behind the account's cell.
    let settings_version =
        account.settings_version + u64::from(changes.format_version >= V13 && regions != account.allowed_regions);
    changes.put_account(id, &Account { allowed_regions: regions, settings_version, ..account })?;
    Ok(CommandResult::Ok)
}

fn reject(account: AccountId, reason: impl Into<String>) -> ApplyResult {
    Err(Rejection::StandbyConflict { account, reason: reason.into() }.into())
}

pub fn add_standby(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    to: CellId,
    (observed_load, stored_usage): (ResourceAmounts, ResourceAmounts),
    fleet_limit_reason: Option<String>,
) -> ApplyResult {
    let account = changes.require_account(id)?;
    let mut target = changes.require_cell(&to)?;
    let copy = read::moves::account_copy(changes.view, id, &to)?;
    if copy.as_ref().is_some_and(|copy| copy.standby_phase().is_some()) {
        return Ok(CommandResult::Ok);
    }

    let standby_count = read::moves::account_copies(changes.view, id)?
        .iter()
        .filter(|(_, copy)| copy.standby_phase().is_some())
        .count();
    let candidate = moves::apply::target_candidate(changes, (id, &account), (&to, &target), observed_load)?;
    let reason = match read::moves::running_move(changes.view, id)? {
        Some(record) => Some(moves::rules::already_moving_reason(id, &record.state)),
        None if copy.as_ref().is_some_and(|copy| copy.state == CopyState::Unwanted) => {
            Some(format!("the previous copy in cell {to} is still being deleted"))
        }
        None if fleet_limit_reason.is_some() => fleet_limit_reason,
        None if standby_count >= STANDBYS_PER_ACCOUNT_MAX => Some(format!(
            "an account can have at most {STANDBYS_PER_ACCOUNT_MAX} standbys; remove one with `bulkhead account \
             standby remove {id}`"
        )),
        None => moves::rules::transfer_rejection_reason(&account).or_else(|| {
            candidate
                .rejection_reason(
                    &account,
                    moves::rules::required_capacity(&account, stored_usage),
                    changes.command_time(),
                )
                .map(|reason| format!("cell {to}: {reason}"))
        }),
    };

    if let Some(reason) = reason {
        return reject(id, reason);
    }

    if let Some((_, lost_cell)) =
        read::moves::lost_standbys(changes.view)?.into_iter().find(|(account, _)| *account == id)
    {
        changes.delete(keys::META, keys::lost_standby(id, &lost_cell));
    }

    target.account_count += u64::from(copy.is_none());
    changes.put_cell_without_audit(&to, &target);
    changes.put_or_delete_account_copy(
        id,
        &to,
        Some(&CopyRecord::for_standby(account.epoch, StandbyPhase::Clearing, None)),
    )?;
    Ok(CommandResult::Ok)
}

fn add_standby_of_written_off_account(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    to: &CellId,
    copy_epoch: Epoch,
) -> ApplyResult {
    if read::account(changes.view, id)?.is_some() || read::backups::running_restore(changes.view, id)?.is_some() {
        return reject(id, "the account is being restored; try again afterwards");
    }
    let mut target = changes.require_cell(to)?;
    if let Some(reason) = target.closed_reason(changes.command_time()) {
        return reject(id, format!("cell {to}: {reason}"));
    }

    if read::moves::account_copy(changes.view, id, to)?.is_none() {
        target.account_count += 1;
        changes.put_cell_without_audit(to, &target);
        changes.put_or_delete_account_copy(
            id,
            to,
            Some(&CopyRecord::for_standby(copy_epoch, StandbyPhase::Copying, None)),
        )?;
    }
    Ok(CommandResult::Ok)
}

fn remove_standby(changes: &mut ChangeSet<'_>, id: AccountId, cell: &CellId) -> ApplyResult {
    if changes.view.get(keys::META, &keys::lost_standby(id, cell))?.is_some() {
        changes.delete(keys::META, keys::lost_standby(id, cell));
        if read::moves::account_copy(changes.view, id, cell)?.is_none() {
            return Ok(CommandResult::Ok);
        }
    }

    let Some(copy) = read::moves::account_copy(changes.view, id, cell)?.filter(|copy| copy.standby.is_some()) else {
        return reject(id, format!("there is no standby in cell {cell}"));
    };
    if copy.standby_phase() == Some(StandbyPhase::Deposed) {
        return reject(
            id,
            format!(
                "cell {cell} may still have unsent writes; start its nodes so that they can be copied, or write the \
                 cell off"
            ),
        );
    }

    changes.put_or_delete_account_copy(
        id,
        cell,
        Some(&CopyRecord { state: CopyState::Unwanted, last_error: None, ..copy }),
    )?;
    Ok(CommandResult::Ok)
}

/// The kind of copy that takes over in a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailoverTargetKind {
    Standby,
    KeptCopy,
    StaleCopy,
}

impl FailoverTargetKind {
    fn matches_copy(self, copy: &CopyRecord) -> bool {
        match self {
            Self::Standby => copy.standby_phase() == Some(StandbyPhase::Following),
            Self::KeptCopy => copy.state == CopyState::Following,
            Self::StaleCopy => true,
        }
    }
}

/// Switches the account to a copy. Aborts any move that has not reached its cutover, because the source may never
/// return.
fn fail_over(changes: &mut ChangeSet<'_>, id: AccountId, to: CellId, target_kind: FailoverTargetKind) -> ApplyResult {
    let account = changes.require_account(id)?;
    if account.cell == to {
        return Ok(CommandResult::Ok);
    }

    let copy = read::moves::account_copy(changes.view, id, &to)?;
    let running_move = read::moves::running_move(changes.view, id)?;
    let purpose = if target_kind == FailoverTargetKind::Standby { MovePurpose::Switchover } else { MovePurpose::Move };
    let move_to_target = running_move.as_ref().filter(|record| record.purpose == purpose && record.state.to == to);

    // A deposed cell (one that lost the account in an earlier failover) cannot take over until it is fenced. Its unsent
    // changes are listed only after it is fenced, so it may still be unfenced if that list is not finished.
    let may_be_unfenced = copy.as_ref().is_some_and(|copy| copy.standby_phase() == Some(StandbyPhase::Deposed))
        && super::read::failover(changes.view, id, &to)?
            .is_some_and(|earlier_failover| earlier_failover.unsent_count_and_error.is_none());
    let is_usable = !may_be_unfenced && copy.as_ref().is_some_and(|copy| target_kind.matches_copy(copy));

    // Since directory format 13, the target cell of a running move can take over even if the move did not start from a
    // kept copy. The node that proposed this command has checked that the target's copy is complete.
    let accepts_move_target = changes.format_version >= V13 && target_kind == FailoverTargetKind::KeptCopy;
    if !is_usable && !move_to_target.is_some_and(|record| accepts_move_target || record.state.kept_copy_epoch.is_some())
    {
        return reject(id, format!("there is no complete standby in cell {to}"));
    }
    if !read::cell(changes.view, &to)?.is_some_and(|record| cell::is_routed(&record.state)) {
        return reject(id, format!("cell {to} is out of service"));
    }
    if let Some(reason) = moves::rules::transfer_rejection_reason(&account) {
        return reject(id, reason);
    }

    if let Some(other_move) = running_move.as_ref().filter(|_| move_to_target.is_none()) {
        if matches!(other_move.state.step, MoveStep::Switched { .. }) {
            return reject(id, moves::rules::already_moving_reason(id, &other_move.state));
        }
        // The other move's target has been reading the source cell's change feed. That feed ends with this failover, so
        // the target's copy cannot be reused.
        let other_move =
            MoveRecord { state: Move { kept_copy_epoch: None, ..other_move.state.clone() }, ..other_move.clone() };
        moves::apply::release_target_reservation(changes, (id, Some(&account)), &other_move)?;
    }

    let from = account.cell.clone();
    let epoch = running_move.as_ref().map_or(account.epoch, |record| record.state.epoch);

    let epoch = read::directory_hold(changes.view)?.map_or(epoch, |_| failover_epoch_during_hold(changes, epoch));
    let step = MoveStep::Switched { last_claim_id: changes.meta.last_claim };
    let state = Move { step, ..Move::new(from.clone(), to.clone(), epoch, None) };
    let reservation = move_to_target.map(|record| record.reserved).unwrap_or_default();
    let record =
        MoveRecord { purpose: MovePurpose::Failover, ..moves::apply::new_move_record(changes, state, reservation) };
    if let Some(group) = &account.anti_affinity_group {
        changes.put_anti_affinity(group, &to);
    }

    moves::apply::apply_move_state(changes, (id, Some(account)), record, Duration::ZERO)?;
    changes.put_or_delete_account_copy(id, &to, None)?;
    for page in 0..super::read::failover(changes.view, id, &from)?
        .map_or(0, |earlier_failover| earlier_failover.unsent_page_count)
    {
        changes.put_or_delete_meta::<UnsentChangePage>(keys::unsent_writes(id, &from, page), None);
    }

    let sync_point = copy.and_then(|copy| copy.standby?.sync_point);
    // For a stale copy, mark the list of unsent changes as finished and incomplete. The copy's position may belong to
    // another cell's change feed, so it does not show which changes were sent.
    let unsent_count_and_error = (target_kind == FailoverTargetKind::StaleCopy)
        .then(|| (0, Some("the copy was no longer receiving changes".to_owned())));

    let failover = FailoverRecord {
        to,
        epoch,
        failed_over_at: changes.command_time(),
        sync_point,
        feed_position: None,
        unsent_page_count: 0,
        unsent_count_and_error,
    };

    changes.put_or_delete_meta(keys::failover(id, &from), Some(&failover));
    Ok(CommandResult::Ok)
}

/// Returns the epoch for a failover while the directory is being recovered. It skips far ahead, because an unresponsive
/// cell may have reached later epochs than the recovered directory knows, and must not take precedence when it comes
/// back. The number of skipped epochs grows with time, because that cell may itself have taken over during an earlier
/// recovery from the same snapshot.
fn failover_epoch_during_hold(changes: &ChangeSet<'_>, known_epoch: Epoch) -> Epoch {
    let seconds = if changes.format_version >= V13 { changes.command_time().0 / 1_000 } else { 0 };
    let skip_count = seconds.saturating_sub(known_epoch.0 / EPOCHS_SKIPPED_ON_HOLD).max(1);
    Epoch(known_epoch.0 + skip_count * EPOCHS_SKIPPED_ON_HOLD)
}

/// Updates the record of a failover, unless its list of unsent changes is finished or the record of another failover
/// has replaced it.
fn update_failover_record(
    changes: &mut ChangeSet<'_>,
    (id, from, epoch): (AccountId, &CellId, Epoch),
    change: impl FnOnce(&mut ChangeSet<'_>, &mut FailoverRecord),
) -> Result<(), StoreError> {
    let existing = super::read::failover(changes.view, id, from)?;
    if let Some(mut record) = existing.filter(|record| record.epoch == epoch && record.unsent_count_and_error.is_none())
    {
        change(changes, &mut record);
        changes.put_or_delete_meta(keys::failover(id, from), Some(&record));
    }
    Ok(())
}

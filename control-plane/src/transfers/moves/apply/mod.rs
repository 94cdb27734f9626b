//! Applies each step of an account's move between cells to the directory. [`bulkhead_transfer::Move`] defines the steps
//! and their order.
//!
//! The *switch* is the step of the cutover at which the target takes over: one atomic command that changes the
//! account's cell and epoch and updates the routing table. From the start of a move until the copy kept in the source
//! cell is deleted, the account counts towards both cells, so neither can be retired.

#[cfg(test)]
pub mod tests;

use super::{command::MoveCommand, rules};
use crate::{
    cells::apply::lifecycle,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys, read,
        record::{
            Account, Cell,
            moves::{CopyRecord, CopyState, Drain, MovePurpose, MoveRecord, StandbyPhase},
        },
        rules::cell,
    },
    limits::CONCURRENT_MOVES_MAX,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{Move, MoveEvent, MoveStep};
use std::time::Duration;

pub fn run(changes: &mut ChangeSet<'_>, command: MoveCommand) -> ApplyResult {
    match command {
        MoveCommand::BeginMove { account, to, observed_load, stored_usage } => {
            return start_move(changes, account, to, observed_load, stored_usage);
        }
        MoveCommand::BeginDrain { cell } => return start_drain(changes, cell),
        MoveCommand::RecordMoveRejection { account, reason } => record_rejected_move(changes, account, reason)?,
        MoveCommand::AdvanceMove { account, expected_epoch, event, copy_retention_seconds } => {
            advance_move(changes, account, expected_epoch, event, Duration::from_secs(copy_retention_seconds))?;
        }
        MoveCommand::RecordMoveProgress { account, last_error, expected_pause_ms } => {
            if let Some(record) = read::moves::running_move(changes.view, account)? {
                changes.put_move_without_audit(account, &MoveRecord { last_error, expected_pause_ms, ..record });
            }
        }
        MoveCommand::DeleteMoveRecords { accounts } => {
            accounts.into_iter().for_each(|account| changes.delete(keys::META, keys::finished_move(account)))
        }
        MoveCommand::RecordCopyState { account, cell, copy_epoch, state, last_error } => {
            if let Some(copy) =
                read::moves::account_copy(changes.view, account, &cell)?.filter(|copy| copy.start_epoch == copy_epoch)
            {
                let state =
                    if state == CopyState::Following || copy.state == CopyState::Unwanted { copy.state } else { state };
                changes.put_or_delete_account_copy(account, &cell, Some(&CopyRecord { state, last_error, ..copy }))?;
            }
        }
        MoveCommand::DeleteCopyRecord { account, cell, copy_epoch } => {
            if read::moves::account_copy(changes.view, account, &cell)?
                .is_some_and(|copy| copy.start_epoch == copy_epoch)
            {
                changes.put_or_delete_account_copy(account, &cell, None)?;
                update_cell_record(changes, &cell, |record| {
                    record.account_count = record.account_count.saturating_sub(1)
                })?;
            }
        }
        MoveCommand::EndDrain { .. } => unreachable!("`machine::legacy` applies superseded commands"),
    }

    Ok(CommandResult::Ok)
}

fn start_move(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    to: CellId,
    observed_load: ResourceAmounts,
    stored_usage: ResourceAmounts,
) -> ApplyResult {
    let account = changes.require_account(id)?;
    let mut target = changes.require_cell(&to)?;
    let running_moves = super::read::running_moves(changes.view)?;
    let copy = read::moves::account_copy(changes.view, id, &to)?;
    let reusable_copy_epoch =
        copy.as_ref().filter(|copy| copy.state == CopyState::Following).map(|copy| copy.start_epoch);
    let reservation = rules::required_capacity(&account, stored_usage);

    let purpose = if copy.as_ref().is_some_and(|copy| copy.standby_phase().is_some()) {
        MovePurpose::Switchover
    } else {
        MovePurpose::Move
    };

    let candidate = rules::TargetCandidate {
        has_reusable_copy: reusable_copy_epoch.is_some(),
        ..target_candidate(changes, (id, &account), (&to, &target), observed_load)?
    };

    let reason = match running_moves.iter().find(|(moving_account, _)| *moving_account == id) {
        Some((_, record)) if record.state.to == to => return Ok(CommandResult::Ok),
        Some((_, record)) => Some(rules::already_moving_reason(id, &record.state)),
        None if running_moves.len() >= CONCURRENT_MOVES_MAX => {
            Some(format!("the limit of {CONCURRENT_MOVES_MAX} concurrent moves has been reached; try again later"))
        }
        None => rules::transfer_rejection_reason(&account).or_else(|| {
            candidate
                .rejection_reason(&account, reservation, changes.command_time())
                .map(|reason| format!("cell {to}: {reason}"))
        }),
    };

    if let Some(reason) = reason {
        return Err(Rejection::CannotMove { account: id, reason }.into());
    }

    // The move reuses an existing copy, which already counts towards the cell's accounts.
    match copy {
        Some(_) => changes.put_or_delete_account_copy(id, &to, None)?,
        None => target.account_count += 1,
    }

    target.reserved = target.reserved.zip_with(reservation, u64::saturating_add);
    changes.put_cell_without_audit(&to, &target);
    if let Some(group) = &account.anti_affinity_group {
        changes.put_anti_affinity(group, &to);
    }

    let record = MoveRecord {
        purpose,
        ..new_move_record(changes, Move::new(account.cell, to, account.epoch, reusable_copy_epoch), reservation)
    };

    changes.put_move(id, &record)?;
    Ok(CommandResult::Ok)
}

/// Describes a cell as a candidate target of a move or a standby.
pub fn target_candidate<'t>(
    changes: &ChangeSet<'_>,
    (id, account): (AccountId, &Account),
    (to, cell): (&'t CellId, &'t Cell),
    observed_load: ResourceAmounts,
) -> Result<rules::TargetCandidate<'t>, StoreError> {
    let has_anti_affinity_member = account
        .anti_affinity_group
        .as_ref()
        .map(|group| read::has_anti_affinity_member(changes.view, group, to))
        .transpose()?;

    let is_deposed = read::moves::account_copy(changes.view, id, to)?
        .is_some_and(|copy| copy.standby_phase() == Some(StandbyPhase::Deposed));
    Ok(rules::TargetCandidate {
        id: to,
        cell,
        observed_load,
        has_reusable_copy: false,
        has_anti_affinity_conflict: has_anti_affinity_member.unwrap_or(false),
        is_draining: read::moves::drain(changes.view, to)?.is_some(),
        has_conflicting_data: is_deposed || read::backups::has_restore_copy(changes.view, id, to)?,
    })
}

pub fn new_move_record(changes: &ChangeSet<'_>, state: Move, reservation: ResourceAmounts) -> MoveRecord {
    let now = changes.command_time();
    MoveRecord {
        state,
        reserved: reservation,
        started_at: now,
        step_entered_at: now,
        started_by: changes.caller(),
        last_error: None,
        expected_pause_ms: None,
        purpose: MovePurpose::Move,
    }
}

fn record_rejected_move(changes: &mut ChangeSet<'_>, id: AccountId, reason: String) -> Result<(), StoreError> {
    if let Some(Account { cell, epoch, .. }) = read::account(changes.view, id)?
        && read::moves::running_move(changes.view, id)?.is_none()
    {
        let state = Move { step: MoveStep::Failed { reason }, ..Move::new(cell.clone(), cell, epoch, None) };
        let record = new_move_record(changes, state, ResourceAmounts::default());
        changes.put_move_without_audit(id, &record);
    }
    Ok(())
}

fn advance_move(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    expected_epoch: Epoch,
    event: MoveEvent,
    kept_copy_retention: Duration,
) -> Result<(), StoreError> {
    let Some(old_record) = read::moves::running_move(changes.view, id)? else { return Ok(()) };
    let account = read::account(changes.view, id)?;
    let event = match event {
        MoveEvent::Switch => switch_rejection_reason(changes, account.as_ref(), &old_record.state)?
            .map_or(MoveEvent::Switch, |reason| MoveEvent::Abort { fatal_error: Some(reason) }),
        event => event,
    };

    let Some(state) = old_record.state.apply_event(expected_epoch, event, changes.meta.last_claim) else {
        return Ok(());
    };
    apply_move_state(changes, (id, account), MoveRecord { state, ..old_record }, kept_copy_retention)
}

/// Stores the new state of a move and applies its side effects.
pub fn apply_move_state(
    changes: &mut ChangeSet<'_>,
    (id, account): (AccountId, Option<Account>),
    record: MoveRecord,
    kept_copy_retention: Duration,
) -> Result<(), StoreError> {
    let state @ Move { from, to, .. } = &record.state;
    let reservation = record.reserved;
    match &state.step {
        MoveStep::Copying | MoveStep::Fencing | MoveStep::Resuming { .. } => {}
        MoveStep::Switched { .. } => {
            let account_reservation = account.as_ref().map(|account| account.reserved).unwrap_or_default();
            update_cell_record(changes, from, |cell| {
                cell.reserved = cell.reserved.zip_with(account_reservation, u64::saturating_sub)
            })?;

            update_cell_record(changes, to, |cell| {
                cell.reserved = cell
                    .reserved
                    .zip_with(reservation, u64::saturating_sub)
                    .zip_with(account_reservation, u64::saturating_add);
            })?;

            remove_anti_affinity_entry(changes, account.as_ref(), from);
            invalidate_copies(changes, id)?;
        }
        MoveStep::Done { .. } => {
            let copy_epoch = state.epoch;
            let expires_at = changes.command_time().plus(kept_copy_retention);
            let copy = match record.purpose {
                MovePurpose::Move => CopyRecord {
                    start_epoch: copy_epoch,
                    expires_at,
                    state: CopyState::Following,
                    last_error: None,
                    standby: None,
                },
                MovePurpose::Switchover => CopyRecord::for_standby(copy_epoch, StandbyPhase::Copying, None),
                MovePurpose::Failover => CopyRecord::for_standby(copy_epoch, StandbyPhase::Deposed, None),
            };

            changes.put_or_delete_account_copy(id, from, Some(&copy))?;
        }
        MoveStep::Failed { .. } => release_target_reservation(changes, (id, account.as_ref()), &record)?,
    }

    if let Some((account, (cell, epoch))) = account.zip(state.route_to_publish())
        && epoch > account.epoch
    {
        if crate::directory::rules::account::is_routed(account.state) {
            changes.publish_account_route(id, cell.clone(), epoch);
        }
        changes.put_account(id, &Account { cell: cell.clone(), epoch, ..account })?;
    }

    changes.put_move(id, &MoveRecord { step_entered_at: changes.command_time(), last_error: None, ..record })
}

/// Releases the capacity that a failed move reserved in its target. The target's copy is marked for deletion, or
/// becomes a standby again.
pub fn release_target_reservation(
    changes: &mut ChangeSet<'_>,
    (id, account): (AccountId, Option<&Account>),
    record: &MoveRecord,
) -> Result<(), StoreError> {
    let Move { to, start_epoch: copy_epoch, kept_copy_epoch: reusable_copy_epoch, .. } = &record.state;
    update_cell_record(changes, to, |cell| {
        cell.reserved = cell.reserved.zip_with(record.reserved, u64::saturating_sub)
    })?;
    remove_anti_affinity_entry(changes, account, to);

    let copy = match record.purpose {
        MovePurpose::Move => CopyRecord {
            start_epoch: *copy_epoch,
            expires_at: changes.command_time(),
            state: CopyState::Unwanted,
            last_error: None,
            standby: None,
        },
        MovePurpose::Switchover | MovePurpose::Failover => CopyRecord::for_standby(
            *copy_epoch,
            reusable_copy_epoch.map_or(StandbyPhase::Clearing, |_| StandbyPhase::Following),
            None,
        ),
    };

    changes.put_or_delete_account_copy(id, to, Some(&copy))
}

/// Returns the reason, if any, why the target cell cannot take over the account even though its copy is complete.
fn switch_rejection_reason(
    changes: &ChangeSet<'_>,
    account: Option<&Account>,
    state: &Move,
) -> Result<Option<String>, StoreError> {
    let Some(account) = account.filter(|account| (&account.cell, account.epoch) == (&state.from, state.epoch)) else {
        return Ok(Some(format!("the account is not in cell {} any more", state.from)));
    };
    for id in [&state.from, &state.to] {
        if !read::cell(changes.view, id)?.is_some_and(|record| cell::is_routed(&record.state)) {
            return Ok(Some(format!("cell {id} is out of service")));
        }
    }

    Ok(rules::transfer_rejection_reason(account))
}

fn remove_anti_affinity_entry(changes: &mut ChangeSet<'_>, account: Option<&Account>, cell: &CellId) {
    if let Some(group) = account.and_then(|account| account.anti_affinity_group.as_ref()) {
        changes.delete_anti_affinity(group, cell);
    }
}

/// Marks the account's kept copies as stale and schedules a rebuild of its standbys, because the change feed that they
/// follow ends when the account leaves its cell.
fn invalidate_copies(changes: &mut ChangeSet<'_>, id: AccountId) -> Result<(), StoreError> {
    for (cell, copy) in read::moves::account_copies(changes.view, id)? {
        if let Some(phase) = copy.standby_phase() {
            if phase != StandbyPhase::Deposed {
                changes.put_or_delete_account_copy(
                    id,
                    &cell,
                    Some(&CopyRecord::for_standby(copy.start_epoch, StandbyPhase::Clearing, None)),
                )?;
            }
        } else if copy.state == CopyState::Following {
            let last_error = Some("the account has moved again".into());
            changes.put_or_delete_account_copy(
                id,
                &cell,
                Some(&CopyRecord { state: CopyState::Stale, last_error, ..copy }),
            )?;
        }
    }

    Ok(())
}

/// Marks a move as failed, and the account's copies as outdated, after a recovery of the directory finds the account in
/// `current_cell` at a later epoch. Returns the capacity reservations to release, by cell.
pub fn end_superseded_move(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    current_cell: &CellId,
) -> Result<Vec<(CellId, ResourceAmounts)>, StoreError> {
    let mut freed_reservations = Vec::new();
    for (cell, copy) in read::moves::account_copies(changes.view, id)? {
        let stale_copy = match copy.standby_phase() {
            Some(StandbyPhase::Deposed) => copy,
            Some(StandbyPhase::Clearing | StandbyPhase::Copying | StandbyPhase::Following) => {
                CopyRecord::for_standby(copy.start_epoch, StandbyPhase::Clearing, None)
            }
            None => CopyRecord { state: CopyState::Stale, last_error: Some(DIRECTORY_RESTORED_REASON.into()), ..copy },
        };

        changes.put_or_delete_account_copy(id, &cell, (cell != *current_cell).then_some(&stale_copy))?;
        freed_reservations.extend((cell == *current_cell).then_some((cell, ResourceAmounts::default())));
    }

    if let Some(record) = read::moves::running_move(changes.view, id)? {
        freed_reservations.push(match record.state.step {
            MoveStep::Switched { .. } => (record.state.from.clone(), ResourceAmounts::default()),
            _ => (record.state.to.clone(), record.reserved),
        });
        let state = Move { step: MoveStep::Failed { reason: DIRECTORY_RESTORED_REASON.into() }, ..record.state };
        changes.put_move(id, &MoveRecord { state, step_entered_at: changes.command_time(), ..record })?;
    }

    Ok(freed_reservations)
}

const DIRECTORY_RESTORED_REASON: &str = "the directory was restored from a copy that is older than the account's epoch";

fn update_cell_record(
    changes: &mut ChangeSet<'_>,
    id: &CellId,
    change: impl FnOnce(&mut Cell),
) -> Result<(), StoreError> {
    if let Some(mut record) = read::cell(changes.view, id)? {
        change(&mut record);
        changes.put_cell_without_audit(id, &record);
    }
    Ok(())
}

/// Closes a cell and records its drain. Safe to retry.
fn start_drain(changes: &mut ChangeSet<'_>, id: CellId) -> ApplyResult {
    let record = changes.require_cell(&id)?;
    if !cell::is_routed(&record.state) {
        return lifecycle::reject_wrong_state(id, &record, "active or closed");
    }

    let closed = CellState::Closed { by: ClosedBy::Operator };
    if record.state != closed {
        lifecycle::enter_state(changes, &id, record, closed)?;
    }

    if read::moves::drain(changes.view, &id)?.is_none() {
        let drain = Drain { since: changes.command_time() };
        changes.put_or_delete_drain(&id, Some(&drain))?;
    }
    Ok(CommandResult::Ok)
}

pub fn end_drain_unless_restoring(changes: &mut ChangeSet<'_>, id: &CellId) -> ApplyResult {
    let is_drainable = read::cell(changes.view, id)?.is_some_and(|record| rules::should_continue_drain(&record.state));
    if !is_drainable || !read::backups::is_restoring_into(changes.view, id)? {
        end_drain(changes, id)?;
    }
    Ok(CommandResult::Ok)
}

pub fn end_drain(changes: &mut ChangeSet<'_>, id: &CellId) -> Result<(), StoreError> {
    if read::moves::drain(changes.view, id)?.is_none() {
        return Ok(());
    }

    match read::cell(changes.view, id)?.filter(|record| rules::should_continue_drain(&record.state)) {
        Some(record) if record.account_count > 0 => return Ok(()),
        Some(record) => lifecycle::enter_state(changes, id, record, CellState::Draining)?,
        None => {}
    }

    changes.put_or_delete_drain(id, None)
}

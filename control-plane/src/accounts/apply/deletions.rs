//! Soft deletion of accounts with their data. An account can be undeleted for a configured number of days.
//!
//! A deleted account keeps all its records, so its names stay reserved and it counts towards its cell's capacity. The
//! cell rejects its requests as it does for a suspended account.

use super::settings;
use crate::{
    accounts::record::SoftDeletion,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        format, keys, read,
        rules::{account, cell},
    },
};
use bulkhead_api::{OperationKind, OperationState};
use bulkhead_model::{AccountId, Timestamp, api::control_plane::AccountState};
use std::time::Duration;

/// Deletes an account but keeps its data for `undelete_window_seconds`. Repeating the command is safe and does not
/// extend that time.
pub fn soft_delete(changes: &mut ChangeSet<'_>, id: AccountId, undelete_window_seconds: u64) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    if record.state == AccountState::Purging {
        return settings::change_account_state(changes, id, AccountState::Purging);
    }

    let existing_deletion = crate::accounts::read::soft_deletion(changes.view, id)?;
    let is_new_deletion = existing_deletion.is_none();
    if is_new_deletion && !account::is_valid_transition(record.state, AccountState::Deleted) {
        let to = AccountState::Deleted;
        return Err(Rejection::InvalidAccountTransition { account: id, state: record.state, to }.into());
    }

    let undelete_deadline = changes.command_time().plus(Duration::from_secs(undelete_window_seconds));
    let deletion = existing_deletion.unwrap_or(SoftDeletion { undelete_deadline, previous_state: record.state });
    let deadline_text = cell::format_time(deletion.undelete_deadline);
    let step = format!("deleted; can be undone with `bulkhead account undelete {id}` until {deadline_text}");
    let operation = changes.add_finished_operation(OperationKind::PurgeAccount, id.to_string(), &step)?;

    if is_new_deletion {
        changes.put_soft_deletion(id, &deletion);
        record.state = AccountState::Deleted;
        record.state_entered_at = changes.command_time();
        record.last_operation_id = Some(operation);
        settings::store_changed_settings(changes, id, &mut record)?;
    }

    Ok(CommandResult::OperationStarted { operation })
}

/// Returns a deleted account to its previous state.
pub fn undelete(changes: &mut ChangeSet<'_>, id: AccountId) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    let Some(deletion) = crate::accounts::read::soft_deletion(changes.view, id)? else {
        return Err(Rejection::AccountNotDeleted { account: id, state: record.state }.into());
    };
    changes.remove_soft_deletion(id);
    record.state = deletion.previous_state;
    record.state_entered_at = changes.command_time();
    settings::store_changed_settings(changes, id, &mut record)?;
    Ok(CommandResult::Ok)
}

/// Starts to purge a deleted account if its undelete window has expired. The check is repeated here because the account
/// may have been undeleted, or deleted again, since the command was proposed.
pub fn start_purge_if_due(changes: &mut ChangeSet<'_>, id: AccountId) -> ApplyResult {
    let is_due = crate::accounts::read::soft_deletion(changes.view, id)?
        .is_some_and(|deletion| deletion.undelete_deadline <= changes.command_time());
    if is_due { settings::change_account_state(changes, id, AccountState::Purging) } else { Ok(CommandResult::Ok) }
}

/// Restarts the undelete window of each account that a wrong clock shows as deleted after `now`.
pub fn restart_future_windows(changes: &mut ChangeSet<'_>, now: Timestamp) -> ApplyResult {
    let deletions = read::scan(changes.view, keys::DELETIONS, &[], usize::MAX, |key, value| {
        Ok((read::decode_account_id(key)?, format::decode::<SoftDeletion>(value)?))
    })?;

    for (id, deletion) in deletions {
        let record = read::account(changes.view, id)?;
        let Some(mut record) = record.filter(|record| record.state_entered_at > now) else { continue };
        let window = Duration::from_millis(deletion.undelete_deadline.0.saturating_sub(record.state_entered_at.0));
        changes.put_soft_deletion(id, &SoftDeletion { undelete_deadline: now.plus(window), ..deletion });
        record.state_entered_at = now;
        changes.put_account(id, &record)?;
    }
    Ok(CommandResult::Ok)
}

/// Marks a running purge as failed. The account keeps its remaining data and is suspended, so an operator can resume
/// it.
pub fn fail_purge(changes: &mut ChangeSet<'_>, id: AccountId, reason: String) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    if record.state == AccountState::Purging {
        changes.update_operation(record.last_operation_id, None, OperationState::Failed { reason })?;
        changes.clear_pending(&keys::PendingItem::Account(id));
        record.state = AccountState::Suspended;
        record.state_entered_at = changes.command_time();
        settings::store_changed_settings(changes, id, &mut record)?;
    }

    Ok(CommandResult::Ok)
}

impl ChangeSet<'_> {
    /// Stores the deadline for undeleting an account. This adds its own audit entry, because the entry for the account
    /// record does not include the deadline.
    pub fn put_soft_deletion(&mut self, id: AccountId, record: &SoftDeletion) {
        self.audit_change(format!("deletion of account {id}"), None, Some(record));
        self.put(keys::DELETIONS, keys::account(id), record);
    }

    pub fn remove_soft_deletion(&mut self, id: AccountId) {
        self.delete(keys::DELETIONS, keys::account(id));
    }
}

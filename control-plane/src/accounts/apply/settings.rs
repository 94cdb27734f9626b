//! Applies the commands that change an account's settings: its quota, its suspension and its disabled keys. The
//! settings are recorded in the directory first, and the account controller then sends them to the account's cell.

use super::restrictions;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, Rejection},
    keys::PendingItem,
    read,
    record::{AccessKeyRecord, Account, KeyState},
    rules::account,
};
use bulkhead_api::OperationKind;
use bulkhead_model::{AccessKeyId, AccountId, api::control_plane::AccountState, restrictions::Restriction};
use bulkhead_raft_store::StoreError;

/// Suspends, resumes or starts to purge an account. Idempotent.
pub fn change_account_state(changes: &mut ChangeSet<'_>, id: AccountId, to: AccountState) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    let is_purge = to == AccountState::Purging;
    if record.state == to {
        if to == AccountState::Suspended {
            restrictions::reimpose(changes, id, Restriction::Suspension)?;
        }
        return Ok(record
            .last_operation_id
            .filter(|_| is_purge)
            .map_or(CommandResult::Ok, |operation| CommandResult::OperationStarted { operation }));
    }

    let is_allowed_new_state = matches!(to, AccountState::Active | AccountState::Suspended | AccountState::Purging);
    if record.state == AccountState::Creating
        || !is_allowed_new_state
        || !account::is_valid_transition(record.state, to)
    {
        return Err(Rejection::InvalidAccountTransition { account: id, state: record.state, to }.into());
    }
    if record.state == AccountState::Deleted {
        changes.remove_soft_deletion(id);
    }

    record.state = to;
    record.state_entered_at = changes.command_time();
    let mut outcome = CommandResult::Ok;
    if is_purge {
        let operation = changes.start_operation(
            OperationKind::PurgeAccount,
            id.to_string(),
            "blocked the account's access keys",
        )?;
        record.last_operation_id = Some(operation);
        changes.mark_pending(&PendingItem::Account(id));
        outcome = CommandResult::OperationStarted { operation };
    }

    store_changed_settings(changes, id, &mut record)?;
    Ok(outcome)
}

/// Disables or enables a key. Idempotent.
pub fn set_key_disabled(changes: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId, disabled: bool) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    let Some(key_record) = read::access_key(changes.view, &key)?.filter(|key_record| key_record.account == id) else {
        return Err(Rejection::NoSuchKey { account: id, key }.into());
    };
    if key_record.state != KeyState::Active {
        return Err(Rejection::KeyDeleted(key).into());
    }

    check_modifiable(id, &record)?;
    if key_record.disabled != disabled {
        changes.put_access_key(&key, &AccessKeyRecord { disabled, ..key_record })?;
        store_changed_settings(changes, id, &mut record)?;
    } else if disabled {
        restrictions::reimpose(changes, id, Restriction::DisabledKey(key))?;
    }

    Ok(CommandResult::Ok)
}

/// Records the version of the settings that the cell has applied. If the settings have changed since, they stay marked
/// as pending.
pub fn confirm_applied(changes: &mut ChangeSet<'_>, id: AccountId, version: u64) -> ApplyResult {
    let Some(mut record) = read::account(changes.view, id)? else {
        changes.clear_pending(&PendingItem::Settings(id));
        return Ok(CommandResult::Ok);
    };

    if version > record.confirmed_settings_version {
        record.confirmed_settings_version = version;
        changes.put_account(id, &record)?;
    }

    if record.confirmed_settings_version >= record.settings_version {
        changes.clear_pending(&PendingItem::Settings(id));
    }
    Ok(CommandResult::Ok)
}

/// Stores an account's record with a new settings version, and marks the settings as pending, so that the controller
/// sends them to the cell.
pub fn store_changed_settings(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    record: &mut Account,
) -> Result<(), StoreError> {
    record.settings_version += 1;
    changes.put_account(id, record)?;
    changes.mark_pending(&PendingItem::Settings(id));
    Ok(())
}

/// Fails if the account's settings cannot be changed in its current state.
pub fn check_modifiable(id: AccountId, record: &Account) -> Result<(), Rejection> {
    match record.state {
        AccountState::Active | AccountState::Suspended => Ok(()),
        state @ (AccountState::Creating | AccountState::Deleting | AccountState::Purging | AccountState::Deleted) => {
            Err(Rejection::AccountNotActive { account: id, state })
        }
    }
}

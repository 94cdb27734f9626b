//! Applies account commands. An account that was placed in a cell is activated once the cell has stored it, and removed
//! once the cell has deleted it.

pub mod custom_keys;
pub mod deletions;
#[cfg(test)]
mod deletions_tests;
pub mod expelled_nodes;
pub mod keys;
pub mod limits;
pub mod reservations;
pub mod restrictions;
mod revoked_tokens;
pub mod settings;

use crate::{
    declarations,
    directory::{
        apply::backup_expiry,
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys::PendingItem,
        read,
        record::{AccessKeyRecord, Account, Cell, KeyState},
        rules::account,
    },
    limits::ACCESS_KEYS_PER_ACCOUNT_MAX,
};
use bulkhead_api::OperationState;
use bulkhead_model::{AccessKeyId, AccountId, api::control_plane::AccountState, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

const _: () = assert!(ACCESS_KEYS_PER_ACCOUNT_MAX >= 1);

/// Activates an account and its first key, and publishes both to routers. Idempotent.
pub fn activate(changes: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId) -> ApplyResult {
    activate_account(changes, id, key, true)
}

fn activate_account(changes: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId, is_key_used: bool) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    if record.state == AccountState::Active {
        return Ok(CommandResult::Ok);
    }

    let Some(first_key) = read::access_key(changes.view, &key)?.filter(|first_key| first_key.account == id) else {
        return Err(Rejection::NoSuchKey { account: id, key }.into());
    };
    transition_record(changes, id, &mut record, AccountState::Active)?;

    // The cell received the limits and settings together with the account and the key, so they count as confirmed.
    record.confirmed_limits_version = record.limits_version;
    record.confirmed_settings_version = record.settings_version;
    if is_key_used {
        changes.put_access_key(&key, &AccessKeyRecord { state: KeyState::Active, ..first_key })?;
    } else {
        changes.delete_access_key(&key)?;
        record.keys.retain(|other| *other != key);
    }

    changes.put_account(id, &record)?;
    declarations::apply::begin_account(changes, id)?;
    changes.clear_pending(&PendingItem::Account(id));
    changes.publish_account_route(id, record.cell, record.epoch);
    if is_key_used {
        changes.publish_routing_change(&RoutingChange::Key { key, account: id });
    }
    Ok(CommandResult::Ok)
}

/// Starts deleting an account that has no buckets, and prevents new buckets from being created. Idempotent.
pub fn start_delete(changes: &mut ChangeSet<'_>, id: AccountId) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    if record.state == AccountState::Deleting {
        return Ok(CommandResult::Ok);
    }
    if record.bucket_count > 0 {
        return Err(Rejection::AccountNotEmpty { account: id, buckets: record.bucket_count }.into());
    }

    let previous_state = record.state;
    transition_record(changes, id, &mut record, AccountState::Deleting)?;
    if previous_state == AccountState::Deleted {
        changes.remove_soft_deletion(id);
    }

    changes.put_account(id, &record)?;
    changes.mark_pending(&PendingItem::Account(id));
    if account::is_routed(previous_state) {
        unpublish_routes(changes, id, &record)?;
    }
    Ok(CommandResult::Ok)
}

/// Adds an account back to the routing table after its cell has rejected the deletion. The state before the deletion
/// was not recorded, so the account becomes suspended. Idempotent.
pub fn cancel_delete(changes: &mut ChangeSet<'_>, id: AccountId) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    if record.state != AccountState::Deleting {
        return Ok(CommandResult::Ok);
    }

    let reason = "the account still has queued messages, so it is suspended instead; purge it again".to_owned();
    changes.update_operation(record.last_operation_id, None, OperationState::Failed { reason })?;
    changes.clear_pending(&PendingItem::Account(id));
    record.state = AccountState::Suspended;
    record.state_entered_at = changes.command_time();
    settings::store_changed_settings(changes, id, &mut record)?;
    changes.publish_account_route(id, record.cell, record.epoch);

    for key in record.keys {
        if read::access_key(changes.view, &key)?.is_some_and(|key| key.state == KeyState::Active) {
            changes.publish_routing_change(&RoutingChange::Key { key, account: id });
        }
    }

    Ok(CommandResult::Ok)
}

/// Removes the account and its active keys from the routing table.
pub fn unpublish_routes(changes: &mut ChangeSet<'_>, id: AccountId, record: &Account) -> Result<(), StoreError> {
    for key in &record.keys {
        if read::access_key(changes.view, key)?.is_some_and(|key| key.state == KeyState::Active) {
            changes.publish_routing_change(&RoutingChange::KeyRemoved { key: key.clone() });
        }
    }
    changes.publish_routing_change(&RoutingChange::AccountRemoved { account: id });
    Ok(())
}

/// Removes the records of an account after its cell has deleted the account. Idempotent.
pub fn finish_delete(changes: &mut ChangeSet<'_>, id: AccountId) -> ApplyResult {
    let Some(record) = read::account(changes.view, id)? else { return Ok(CommandResult::Ok) };
    if record.state != AccountState::Deleting {
        return Err(Rejection::AccountNotDeleting { account: id, state: record.state }.into());
    }

    if let Some(mut cell) = read::cell(changes.view, &record.cell)? {
        release_capacity(&mut cell, &record);
        changes.put_cell_without_audit(&record.cell, &cell);
    }

    let final_step = Some("the account is deleted".to_owned());
    changes.update_operation(record.last_operation_id, final_step, OperationState::Succeeded)?;
    remove_account_records(changes, id, &record)?;
    backup_expiry::start(changes, id)?;
    Ok(CommandResult::Ok)
}

/// Releases an account's reservation in its cell, and decrements the cell's account count.
pub fn release_capacity(cell: &mut Cell, record: &Account) {
    cell.account_count = cell.account_count.saturating_sub(1);
    cell.reserved = cell.reserved.zip_with(record.reserved, u64::saturating_sub);
}

/// Removes the records of an account, its keys and its email address. The record of its cell is not changed.
pub fn remove_account_records(changes: &mut ChangeSet<'_>, id: AccountId, record: &Account) -> Result<(), StoreError> {
    for key in &record.keys {
        changes.delete_access_key(key)?;
        changes.clear_pending(&PendingItem::AccessKey(key.clone()));
    }
    custom_keys::release_all(changes, id)?;
    declarations::apply::remove_account(changes, id)?;

    if let Some(group) = &record.anti_affinity_group {
        changes.delete_anti_affinity(group, &record.cell);
    }
    if record.state == AccountState::Deleted {
        changes.remove_soft_deletion(id);
    }

    changes.delete_email(&account::normalize_email(&record.email));
    changes.delete_account(id)?;
    changes.clear_pending(&PendingItem::Account(id));
    changes.clear_pending(&PendingItem::Limits(id));
    changes.clear_pending(&PendingItem::Settings(id));
    changes.meta.account_count = changes.meta.account_count.saturating_sub(1);
    Ok(())
}

fn transition_record(
    changes: &ChangeSet<'_>,
    id: AccountId,
    record: &mut Account,
    to: AccountState,
) -> Result<(), Rejection> {
    if !account::is_valid_transition(record.state, to) {
        return Err(Rejection::AccountNotActive { account: id, state: record.state });
    }
    record.state = to;
    record.state_entered_at = changes.command_time();
    Ok(())
}

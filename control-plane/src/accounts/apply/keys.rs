//! Applies the commands that create and delete an account's root access keys. Secrets are not recorded here.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys::PendingItem,
        read,
        record::{AccessKeyRecord, KeyState},
        rules::account::is_routed,
    },
    limits::ACCESS_KEYS_PER_ACCOUNT_MAX,
};
use bulkhead_model::{AccessKeyId, AccountId, api::control_plane::AccountState, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

/// Reserves a key id and marks the key as pending until its cell has stored it.
pub fn create(changes: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId) -> ApplyResult {
    let mut account = changes.require_active_account(id)?;
    if account.keys.len() >= ACCESS_KEYS_PER_ACCOUNT_MAX {
        let key_count = account.keys.len() as u64;
        let max = ACCESS_KEYS_PER_ACCOUNT_MAX as u64;
        return Err(Rejection::TooManyKeys { account: id, keys: key_count, max }.into());
    }

    if read::access_key(changes.view, &key)?.is_some() {
        return Err(Rejection::KeyIdTaken.into());
    }

    changes.put_access_key(
        &key,
        &AccessKeyRecord {
            account: id,
            state: KeyState::Creating,
            created_at: changes.command_time(),
            disabled: false,
        },
    )?;
    changes.mark_pending(&PendingItem::AccessKey(key.clone()));
    account.keys.push(key);
    changes.put_account(id, &account)?;
    Ok(CommandResult::Ok)
}

/// Activates a key and publishes it to routers. Idempotent.
pub fn activate(changes: &mut ChangeSet<'_>, key: AccessKeyId) -> ApplyResult {
    let Some(record) = read::access_key(changes.view, &key)? else { return Err(Rejection::KeyDeleted(key).into()) };
    match record.state {
        KeyState::Active => return Ok(CommandResult::Ok),
        KeyState::Deleting => return Err(Rejection::KeyDeleted(key).into()),
        KeyState::Creating => {}
    }

    if let Some(state) = account_state(changes, record.account)?.filter(|&state| state != AccountState::Active) {
        return Err(Rejection::AccountNotActive { account: record.account, state }.into());
    }

    changes.put_access_key(&key, &AccessKeyRecord { state: KeyState::Active, ..record.clone() })?;
    changes.clear_pending(&PendingItem::AccessKey(key.clone()));
    changes.publish_routing_change(&RoutingChange::Key { key, account: record.account });
    Ok(CommandResult::Ok)
}

/// Marks a key for deletion. Idempotent.
pub fn start_delete(changes: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId) -> ApplyResult {
    let Some(record) = read::access_key(changes.view, &key)?.filter(|record| record.account == id) else {
        return Err(Rejection::NoSuchKey { account: id, key }.into());
    };
    if record.state == KeyState::Deleting {
        return Ok(CommandResult::Ok);
    }
    if record.state == KeyState::Active && account_state(changes, id)?.is_some_and(is_routed) {
        changes.publish_routing_change(&RoutingChange::KeyRemoved { key: key.clone() });
    }

    changes.put_access_key(&key, &AccessKeyRecord { state: KeyState::Deleting, ..record })?;
    changes.mark_pending(&PendingItem::AccessKey(key));
    Ok(CommandResult::Ok)
}

/// Removes the record of a key after its cell has deleted the key. Idempotent.
pub fn finish_delete(changes: &mut ChangeSet<'_>, key: AccessKeyId) -> ApplyResult {
    let Some(record) = read::access_key(changes.view, &key)? else { return Ok(CommandResult::Ok) };
    if record.state != KeyState::Deleting {
        return Err(Rejection::KeyNotDeleting(key).into());
    }

    if let Some(mut account) = read::account(changes.view, record.account)? {
        account.keys.retain(|existing| *existing != key);
        changes.put_account(record.account, &account)?;
    }

    changes.delete_access_key(&key)?;
    changes.clear_pending(&PendingItem::AccessKey(key));
    Ok(CommandResult::Ok)
}

/// Removes the record of a key that does not exist in its cell, and removes the key from the routing table. The key is
/// not removed from the list in the account's record.
pub fn remove(changes: &mut ChangeSet<'_>, key: &AccessKeyId) -> Result<(), StoreError> {
    changes.delete_access_key(key)?;
    changes.clear_pending(&PendingItem::AccessKey(key.clone()));
    changes.publish_routing_change(&RoutingChange::KeyRemoved { key: key.clone() });
    Ok(())
}

fn account_state(changes: &ChangeSet<'_>, id: AccountId) -> Result<Option<AccountState>, StoreError> {
    Ok(read::account(changes.view, id)?.map(|account| account.state))
}

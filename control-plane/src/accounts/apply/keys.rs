//! Records an account's additional access keys, without their secrets.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        keys::Unsettled,
        read,
        record::{Key, KeyState},
        rules::account::is_routed,
    },
    limits::KEYS_PER_ACCOUNT_MAX,
};
use bulkhead_model::{AccessKeyId, AccountId, api::control_plane::AccountState, routing::Change};
use bulkhead_replica::StoreError;

/// Reserves a key id.
pub fn create(set: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId) -> Decision {
    let mut account = set.require_active_account(id)?;
    if account.keys.len() >= KEYS_PER_ACCOUNT_MAX {
        let keys = account.keys.len() as u64;
        let max = KEYS_PER_ACCOUNT_MAX as u64;
        return Err(Refusal::TooManyKeys { account: id, keys, max }.into());
    }
    if read::key(set.view, &key)?.is_some() {
        return Err(Refusal::KeyIdTaken.into());
    }
    set.put_key(&key, &Key { account: id, state: KeyState::Creating, created: set.time(), disabled: false })?;
    set.unsettled(&Unsettled::Key(key.clone()));
    account.keys.push(key);
    set.put_account(id, &account)?;
    Ok(Done::Ok)
}

/// Activates a key, and publishes it to routers. May be repeated.
pub fn activate(set: &mut ChangeSet<'_>, key: AccessKeyId) -> Decision {
    let Some(record) = read::key(set.view, &key)? else { return Err(Refusal::KeyGone(key).into()) };
    match record.state {
        KeyState::Active => return Ok(Done::Ok),
        KeyState::Deleting => return Err(Refusal::KeyGone(key).into()),
        KeyState::Creating => {}
    }
    if let Some(state) = account_state(set, record.account)?.filter(|&state| state != AccountState::Active) {
        return Err(Refusal::AccountNotActive { account: record.account, state }.into());
    }
    set.put_key(&key, &Key { state: KeyState::Active, ..record.clone() })?;
    set.settled(&Unsettled::Key(key.clone()));
    set.publish(&Change::Key { key, account: record.account });
    Ok(Done::Ok)
}

/// Marks a key for deletion. May be repeated.
pub fn begin_delete(set: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId) -> Decision {
    let Some(record) = read::key(set.view, &key)?.filter(|record| record.account == id) else {
        return Err(Refusal::NoSuchKey { account: id, key }.into());
    };
    if record.state == KeyState::Deleting {
        return Ok(Done::Ok);
    }
    if record.state == KeyState::Active && account_state(set, id)?.is_some_and(is_routed) {
        set.publish(&Change::KeyGone { key: key.clone() });
    }
    set.put_key(&key, &Key { state: KeyState::Deleting, ..record })?;
    set.unsettled(&Unsettled::Key(key));
    Ok(Done::Ok)
}

/// Removes the record of a key that its cell has deleted. May be repeated.
pub fn forget(set: &mut ChangeSet<'_>, key: AccessKeyId) -> Decision {
    let Some(record) = read::key(set.view, &key)? else { return Ok(Done::Ok) };
    if record.state != KeyState::Deleting {
        return Err(Refusal::KeyNotDeleting(key).into());
    }
    if let Some(mut account) = read::account(set.view, record.account)? {
        account.keys.retain(|held| *held != key);
        set.put_account(record.account, &account)?;
    }
    set.delete_key(&key)?;
    set.settled(&Unsettled::Key(key));
    Ok(Done::Ok)
}

/// Removes the record of a key that its cell does not have, and withdraws it from routers. The record of its account stays as it is.
pub fn remove(set: &mut ChangeSet<'_>, key: &AccessKeyId) -> Result<(), StoreError> {
    set.delete_key(key)?;
    set.settled(&Unsettled::Key(key.clone()));
    set.publish(&Change::KeyGone { key: key.clone() });
    Ok(())
}

fn account_state(set: &ChangeSet<'_>, id: AccountId) -> Result<Option<AccountState>, StoreError> {
    Ok(read::account(set.view, id)?.map(|account| account.state))
}

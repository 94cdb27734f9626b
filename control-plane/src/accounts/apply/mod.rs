//! Accounts: placed in a cell, activated once the cell has them, removed once the cell has deleted them.

pub mod deletions;
#[cfg(test)]
mod deletions_tests;
pub mod keys;
pub mod limits;
pub mod reservations;
pub mod restrictions;
mod revoked_tokens;
pub mod settings;

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{CreateAccount, Done, Refusal},
        keys::Unsettled,
        read,
        record::{Account, Cell, Key, KeyState},
        rules::account,
    },
    limits::KEYS_PER_ACCOUNT_MAX,
    placement::{self, apply::check_unused},
};
use bulkhead_api::OperationState;
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::control_plane::AccountState,
    routing::{Change, Home},
};
use bulkhead_replica::StoreError;

const _: () = assert!(KEYS_PER_ACCOUNT_MAX >= 1);

/// Reserves id, email address, key and a place in the candidate with the most headroom.
pub fn create(set: &mut ChangeSet<'_>, create: CreateAccount) -> Decision {
    let unique = account::unique_email(&create.email);
    check_unused(set, &unique, create.account, &create.key)?;
    let (cell, mut home) = best(set, &create.candidates)?.ok_or(Refusal::NoRoom)?;
    home.accounts += 1;
    set.reserve(&cell, &home);
    set.put_email(&unique, create.account);
    set.put_key(
        &create.key,
        &Key { account: create.account, state: KeyState::Creating, created: set.time(), disabled: false },
    )?;
    let record = Account {
        keys: vec![create.key],
        limits: create.limits,
        limits_version: u64::from(!create.limits.is_default()),
        ..Account::new(create.display_name, create.email, cell.clone(), set.time())
    };
    set.put_account(create.account, &record)?;
    set.unsettled(&Unsettled::Account(create.account));
    set.meta.accounts += 1;
    Ok(Done::AccountPlaced { cell, epoch: record.epoch })
}

fn best(set: &ChangeSet<'_>, candidates: &[CellId]) -> Result<Option<(CellId, Cell)>, StoreError> {
    let mut eligible = Vec::new();
    for id in candidates {
        if let Some(cell) = read::cell(set.view, id)?.filter(Cell::was_eligible) {
            eligible.push((id.clone(), cell));
        }
    }
    let loads: Vec<_> = eligible.iter().map(|(_, cell)| cell.first_load()).collect();
    Ok(placement::rules::choose(&loads).map(|position| eligible.swap_remove(position)))
}

/// Activates an account and its first key, and publishes both to routers. May be repeated.
pub fn activate(set: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId) -> Decision {
    let mut record = set.require_account(id)?;
    if record.state == AccountState::Active {
        return Ok(Done::Ok);
    }
    let Some(first) = read::key(set.view, &key)?.filter(|first| first.account == id) else {
        return Err(Refusal::NoSuchKey { account: id, key }.into());
    };
    change_state(set, id, &mut record, AccountState::Active)?;
    // The cell received these settings together with the account and the key.
    record.limits_in_cell = record.limits_version;
    record.settings_in_cell = record.settings_version;
    set.put_key(&key, &Key { state: KeyState::Active, ..first })?;
    set.put_account(id, &record)?;
    set.settled(&Unsettled::Account(id));
    set.publish(&Change::Account { account: id, home: Home { cell: record.cell, epoch: record.epoch } });
    set.publish(&Change::Key { key, account: id });
    Ok(Done::Ok)
}

/// Starts deleting an account without buckets; from now on none can be created. May be repeated.
pub fn begin_delete(set: &mut ChangeSet<'_>, id: AccountId) -> Decision {
    let mut record = set.require_account(id)?;
    if record.state == AccountState::Deleting {
        return Ok(Done::Ok);
    }
    if record.buckets > 0 {
        return Err(Refusal::AccountNotEmpty { account: id, buckets: record.buckets }.into());
    }
    let was = record.state;
    change_state(set, id, &mut record, AccountState::Deleting)?;
    if was == AccountState::Deleted {
        set.delete_deletion(id);
    }
    set.put_account(id, &record)?;
    set.unsettled(&Unsettled::Account(id));
    if account::is_routed(was) {
        unpublish(set, id, &record)?;
    }
    Ok(Done::Ok)
}

/// Routes an account again after its cell has refused the deletion. The earlier state is not recorded, so the account is suspended. May be repeated.
pub fn cancel_delete(set: &mut ChangeSet<'_>, id: AccountId) -> Decision {
    let mut record = set.require_account(id)?;
    if record.state != AccountState::Deleting {
        return Ok(Done::Ok);
    }
    let why = "the account still has queued messages, so it is suspended instead; purge it again".to_owned();
    set.note_operation(record.operation, None, OperationState::Failed { why })?;
    set.settled(&Unsettled::Account(id));
    record.state = AccountState::Suspended;
    record.since = set.time();
    settings::changed(set, id, &mut record)?;
    set.publish(&Change::Account { account: id, home: Home { cell: record.cell, epoch: record.epoch } });
    for key in record.keys {
        if read::key(set.view, &key)?.is_some_and(|key| key.state == KeyState::Active) {
            set.publish(&Change::Key { key, account: id });
        }
    }
    Ok(Done::Ok)
}

/// Removes the account and its active keys from the routing table.
pub fn unpublish(set: &mut ChangeSet<'_>, id: AccountId, record: &Account) -> Result<(), StoreError> {
    for key in &record.keys {
        if read::key(set.view, key)?.is_some_and(|key| key.state == KeyState::Active) {
            set.publish(&Change::KeyGone { key: key.clone() });
        }
    }
    set.publish(&Change::AccountGone { account: id });
    Ok(())
}

/// Removes the records of an account that its cell has deleted. May be repeated.
pub fn forget(set: &mut ChangeSet<'_>, id: AccountId) -> Decision {
    let Some(record) = read::account(set.view, id)? else { return Ok(Done::Ok) };
    if record.state != AccountState::Deleting {
        return Err(Refusal::AccountNotDeleting { account: id, state: record.state }.into());
    }
    if let Some(mut cell) = read::cell(set.view, &record.cell)? {
        leave(&mut cell, &record);
        set.reserve(&record.cell, &cell);
    }
    let done = Some("the account is deleted".to_owned());
    set.note_operation(record.operation, done, OperationState::Succeeded)?;
    remove(set, id, &record)?;
    Ok(Done::Ok)
}

/// Gives back what an account takes of its cell.
pub fn leave(cell: &mut Cell, record: &Account) {
    cell.accounts = cell.accounts.saturating_sub(1);
    cell.reserved = cell.reserved.zip(record.reserved, u64::saturating_sub);
}

/// Removes an account's own records. The record of its cell stays as it is.
pub fn remove(set: &mut ChangeSet<'_>, id: AccountId, record: &Account) -> Result<(), StoreError> {
    for key in &record.keys {
        set.delete_key(key)?;
        set.settled(&Unsettled::Key(key.clone()));
    }
    if let Some(group) = &record.apart {
        set.delete_apart(group, &record.cell);
    }
    if record.state == AccountState::Deleted {
        set.delete_deletion(id);
    }
    set.delete_email(&account::unique_email(&record.email));
    set.delete_account(id)?;
    set.settled(&Unsettled::Account(id));
    set.settled(&Unsettled::Limits(id));
    set.settled(&Unsettled::Settings(id));
    set.meta.accounts = set.meta.accounts.saturating_sub(1);
    Ok(())
}

fn change_state(set: &ChangeSet<'_>, id: AccountId, record: &mut Account, to: AccountState) -> Result<(), Refusal> {
    if !account::may_become(record.state, to) {
        return Err(Refusal::AccountNotActive { account: id, state: record.state });
    }
    record.state = to;
    record.since = set.time();
    Ok(())
}

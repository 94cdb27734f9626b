//! Quota, suspension and disabled keys of an account. They are recorded here first; the controller then sends them to the account's cell.

use super::restrictions;
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        keys::Unsettled,
        read,
        record::{Account, Key, KeyState},
        rules::account,
    },
    placement,
};
use bulkhead_api::OperationKind;
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::control_plane::{AccountState, Quota},
    restrictions::Subject,
};
use bulkhead_replica::StoreError;

/// Replaces an account's quota. Existing data above the quota stays; only growth is refused. Reserves the quota too, as all versions before 7.
pub fn set_quota(set: &mut ChangeSet<'_>, id: AccountId, quota: Quota) -> Decision {
    let mut record = set.require_account(id)?;
    check_settled(id, &record)?;
    if record.quota != quota {
        let wanted = record.reserves_with(&record.limits, &quota);
        record.quota = quota;
        placement::apply::reserve(set, &mut record, wanted)?;
        changed(set, id, &mut record)?;
    }
    Ok(Done::Ok)
}

/// Suspends, resumes or starts to purge an account. May be repeated.
pub fn move_account(set: &mut ChangeSet<'_>, id: AccountId, to: AccountState) -> Decision {
    let mut record = set.require_account(id)?;
    let purges = to == AccountState::Purging;
    if record.state == to {
        if to == AccountState::Suspended {
            restrictions::repeat(set, id, Subject::Suspension)?;
        }
        return Ok(record.operation.filter(|_| purges).map_or(Done::Ok, |operation| Done::Operation { operation }));
    }
    let is_plain = matches!(to, AccountState::Active | AccountState::Suspended | AccountState::Purging);
    if record.state == AccountState::Creating || !is_plain || !account::may_become(record.state, to) {
        return Err(Refusal::IllegalAccountMove { account: id, state: record.state, to }.into());
    }
    if record.state == AccountState::Deleted {
        set.delete_deletion(id);
    }
    record.state = to;
    record.since = set.time();
    let mut done = Done::Ok;
    if purges {
        let operation =
            set.begin_operation(OperationKind::PurgeAccount, id.to_string(), "blocked the account's access keys")?;
        record.operation = Some(operation);
        set.unsettled(&Unsettled::Account(id));
        done = Done::Operation { operation };
    }
    changed(set, id, &mut record)?;
    Ok(done)
}

/// Disables or enables a key. May be repeated.
pub fn switch_key(set: &mut ChangeSet<'_>, id: AccountId, key: AccessKeyId, disabled: bool) -> Decision {
    let mut record = set.require_account(id)?;
    let Some(known) = read::key(set.view, &key)?.filter(|known| known.account == id) else {
        return Err(Refusal::NoSuchKey { account: id, key }.into());
    };
    if known.state != KeyState::Active {
        return Err(Refusal::KeyGone(key).into());
    }
    check_settled(id, &record)?;
    if known.disabled != disabled {
        set.put_key(&key, &Key { disabled, ..known })?;
        changed(set, id, &mut record)?;
    } else if disabled {
        restrictions::repeat(set, id, Subject::DisabledKey(key))?;
    }
    Ok(Done::Ok)
}

/// Records the version of the settings that the cell has. If they changed in the meantime, the account stays unsettled.
pub fn in_force(set: &mut ChangeSet<'_>, id: AccountId, version: u64) -> Decision {
    let Some(mut record) = read::account(set.view, id)? else {
        set.settled(&Unsettled::Settings(id));
        return Ok(Done::Ok);
    };
    if version > record.settings_in_cell {
        record.settings_in_cell = version;
        set.put_account(id, &record)?;
    }
    if record.settings_in_cell >= record.settings_version {
        set.settled(&Unsettled::Settings(id));
    }
    Ok(Done::Ok)
}

/// Stores an account whose settings changed, and hands them to the controller until the cell has them.
pub(super) fn changed(set: &mut ChangeSet<'_>, id: AccountId, record: &mut Account) -> Result<(), StoreError> {
    record.settings_version += 1;
    set.put_account(id, record)?;
    set.unsettled(&Unsettled::Settings(id));
    Ok(())
}

/// Refuses if the account's settings cannot be changed in its present state.
pub(super) fn check_settled(id: AccountId, record: &Account) -> Result<(), Refusal> {
    match record.state {
        AccountState::Active | AccountState::Suspended => Ok(()),
        state @ (AccountState::Creating | AccountState::Deleting | AccountState::Purging | AccountState::Deleted) => {
            Err(Refusal::AccountNotActive { account: id, state })
        }
    }
}

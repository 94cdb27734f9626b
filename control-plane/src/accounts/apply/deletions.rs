//! Soft deletion of accounts with their data. An account can be undeleted for a configured number of days.
//!
//! A deleted account keeps all its records, so its names stay reserved and it counts towards its cell's capacity. The cell refuses its requests as it
//! does for a suspended account.

use super::settings;
use crate::{
    accounts::record::Deletion,
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        keys,
        rules::{account, cell},
    },
};
use bulkhead_api::{OperationKind, OperationState};
use bulkhead_model::{AccountId, api::control_plane::AccountState};
use std::time::Duration;

/// Deletes an account whose data is kept for `keep_seconds`. May be repeated, which does not extend that time.
pub fn begin(set: &mut ChangeSet<'_>, id: AccountId, keep_seconds: u64) -> Decision {
    let mut record = set.require_account(id)?;
    if record.state == AccountState::Purging {
        return settings::move_account(set, id, AccountState::Purging);
    }
    let known = crate::accounts::read::deletion(set.view, id)?;
    let is_new = known.is_none();
    if is_new && !account::may_become(record.state, AccountState::Deleted) {
        let to = AccountState::Deleted;
        return Err(Refusal::IllegalAccountMove { account: id, state: record.state, to }.into());
    }
    let until = set.time().plus(Duration::from_secs(keep_seconds));
    let deletion = known.unwrap_or(Deletion { until, was: record.state });
    let until = cell::time(deletion.until);
    let step = format!("deleted; can be undone with `bulkhead account undelete {id}` until {until}");
    let operation = set.finished_operation(OperationKind::PurgeAccount, id.to_string(), &step)?;
    if is_new {
        set.put_deletion(id, &deletion);
        record.state = AccountState::Deleted;
        record.since = set.time();
        record.operation = Some(operation);
        settings::changed(set, id, &mut record)?;
    }
    Ok(Done::Operation { operation })
}

/// Undeletes a deleted account to the state it had.
pub fn undelete(set: &mut ChangeSet<'_>, id: AccountId) -> Decision {
    let mut record = set.require_account(id)?;
    let Some(deletion) = crate::accounts::read::deletion(set.view, id)? else {
        return Err(Refusal::AccountNotDeleted { account: id, state: record.state }.into());
    };
    set.delete_deletion(id);
    record.state = deletion.was;
    record.since = set.time();
    settings::changed(set, id, &mut record)?;
    Ok(Done::Ok)
}

/// Starts to purge a deleted account if its time is over. The account may have been undeleted, or even deleted again, since the proposer looked.
pub fn purge(set: &mut ChangeSet<'_>, id: AccountId) -> Decision {
    let is_due = crate::accounts::read::deletion(set.view, id)?.is_some_and(|deletion| deletion.until <= set.time());
    if is_due { settings::move_account(set, id, AccountState::Purging) } else { Ok(Done::Ok) }
}

/// Fails a running purge. The account keeps what is left of its data, and can be resumed.
pub fn fail_purge(set: &mut ChangeSet<'_>, id: AccountId, why: String) -> Decision {
    let mut record = set.require_account(id)?;
    if record.state == AccountState::Purging {
        set.note_operation(record.operation, None, OperationState::Failed { why })?;
        set.settled(&keys::Unsettled::Account(id));
        record.state = AccountState::Suspended;
        record.since = set.time();
        settings::changed(set, id, &mut record)?;
    }
    Ok(Done::Ok)
}

impl ChangeSet<'_> {
    /// Stores until when an account can be undeleted. The account's own audit entry does not have that.
    pub fn put_deletion(&mut self, id: AccountId, record: &Deletion) {
        self.audit(format!("deletion of account {id}"), None, Some(record));
        self.put(keys::DELETIONS, keys::account(id), record);
    }

    pub fn delete_deletion(&mut self, id: AccountId) {
        self.delete(keys::DELETIONS, keys::account(id));
    }
}

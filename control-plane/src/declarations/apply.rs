//! Applies changes to the records of declarations.

use super::{
    command::DeclarationCommand,
    read::{items, keys_with_prefix},
    record::{ALL_RECORDED, DeclarationId, ITEMS_PREFIX, ItemsRecord, PROBLEM_PREFIX, scope_prefix},
};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        format::V14,
        keys, read,
    },
    limits::declarations::DECLARATIONS_PER_SCOPE_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;

pub fn run(changes: &mut ChangeSet<'_>, command: DeclarationCommand) -> ApplyResult {
    match command {
        DeclarationCommand::UpdateDeclaredItems { id, updates, has_more } => {
            let key = require_room(changes, &id, ITEMS_PREFIX)?;
            let mut record = items(changes.view, &id)?;
            record.update(updates, has_more).map_err(|error| Rejection::Conflict { reason: error.to_string() })?;
            changes.put(keys::META, key, &record);
        }
        DeclarationCommand::SetDeclarationProblem { id, problem: Some(problem) } => {
            let key = require_room(changes, &id, PROBLEM_PREFIX)?;
            changes.put(keys::META, key, &problem);
        }
        DeclarationCommand::SetDeclarationProblem { id, problem: None } => {
            changes.delete(keys::META, id.key(PROBLEM_PREFIX));
        }
    }

    Ok(CommandResult::Ok)
}

/// Returns the key of the record.
fn require_room(changes: &ChangeSet<'_>, id: &DeclarationId, prefix: &str) -> ApplyResult<Vec<u8>> {
    id.account.map(|account| changes.require_account(account)).transpose()?;
    let key = id.key(prefix);
    let existing = keys_with_prefix(changes.view, &scope_prefix(prefix, id.account))?;
    if existing.len() >= DECLARATIONS_PER_SCOPE_MAX && !existing.contains(&key) {
        let reason = format!("at most {DECLARATIONS_PER_SCOPE_MAX} declarations can be recorded for one account");
        return Err(Rejection::Conflict { reason }.into());
    }
    Ok(key)
}

/// Records that nothing has been applied to a new account. The first account does the same for the fleet.
pub fn begin_account(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    if changes.format_version < V14 || read::is_on_hold(changes.view)? {
        return Ok(());
    }

    let scopes = [Some(account)].into_iter().chain((changes.meta.account_count == 1).then_some(None));
    for account in scopes {
        let marker = DeclarationId { account, name: ALL_RECORDED.into() };
        changes.put(keys::META, marker.key(ITEMS_PREFIX), &ItemsRecord::default());
    }
    Ok(())
}

pub fn remove_account(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    delete_with_prefix(changes, &scope_prefix(ITEMS_PREFIX, Some(account)))?;
    delete_with_prefix(changes, &scope_prefix(PROBLEM_PREFIX, Some(account)))
}

/// Deletes the records of a recovered directory. They may be older than what was last applied, so a declaration would
/// repeat its changes and undo the revocations that followed them.
pub fn remove_all(changes: &mut ChangeSet<'_>) -> Result<(), StoreError> {
    delete_with_prefix(changes, ITEMS_PREFIX)
}

fn delete_with_prefix(changes: &mut ChangeSet<'_>, prefix: &str) -> Result<(), StoreError> {
    for key in keys_with_prefix(changes.view, prefix)? {
        changes.delete(keys::META, key);
    }
    Ok(())
}

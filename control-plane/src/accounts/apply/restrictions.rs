//! Keeps the directory's accounts, keys and tokens in agreement with its copies of `Restrictions`.

use super::{
    revoked_tokens::{self, TokenMarker, initial_token},
    settings,
};
use crate::{
    accounts::command::MergeRestrictions,
    directory::{
        change_set::{ChangeSet, Decision},
        command::Done,
        format::{self, V13},
        keys::{self, Unsettled},
        read,
        record::{Account, Cell, Key, KeyState, gone::StoredRestrictions},
        rules::{account::is_settled, cell},
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::control_plane::AccountState,
    restrictions::{Restrictions, Subject},
    routing::Change,
};
use bulkhead_replica::{Mutation, StoreError};
use std::collections::BTreeMap;

pub fn merge(set: &mut ChangeSet<'_>, command: MergeRestrictions) -> Decision {
    set.is_import = true;
    let known = read::restrictions(set.view, command.account)?;
    let mut merged = known.merge(&command.restrictions);
    if let Some(account) = command.account {
        restrict_account(set, account, &merged, command.needs_delivery)?;
    } else {
        publish_expulsions(set, &known, &merged)?;
        let misuse = revoked_tokens::revoke(set, &known, &merged)?;
        for name in misuse.tokens {
            merged.impose(Subject::MisusedToken(name), set.time());
        }
        for (account, subjects) in misuse.withdrawals {
            let mut restrictions = read::restrictions(set.view, Some(account))?;
            subjects.into_iter().for_each(|subject| restrictions.impose(subject, set.time()));
            merge(set, MergeRestrictions { account: Some(account), restrictions, needs_delivery: true })?;
        }

        // A written-off cell may report the revocation long after the recovery has ended.
        let needs_review = merged.imposed().any(|subject| matches!(subject, Subject::MisusedToken(_)));
        if needs_review && !read::is_on_hold(set.view)? {
            set.hold_for_review()?;
        }
    }

    if merged != known {
        set.put(keys::META, keys::restrictions(command.account), &StoredRestrictions(merged));
    }
    Ok(Done::Ok)
}

/// Takes newly expelled nodes out of the routing table.
fn publish_expulsions(set: &mut ChangeSet<'_>, known: &Restrictions, merged: &Restrictions) -> Decision<()> {
    for (id, record) in read::cells(set.view)?.into_iter().filter(|(_, record)| cell::is_routed(&record.state)) {
        let nodes = cell::routes(&id, record.nodes.clone(), merged);
        if nodes != cell::routes(&id, record.nodes, known) {
            set.publish(&Change::Cell { cell: id, nodes });
        }
    }
    Ok(())
}

fn restrict_account(
    set: &mut ChangeSet<'_>,
    id: AccountId,
    restrictions: &Restrictions,
    needs_delivery: bool,
) -> Decision<()> {
    let Some(before) = read::account(set.view, id)?.filter(|known| is_settled(known.state)) else { return Ok(()) };
    let mut account = Account { regions: restrictions.regions(before.regions.clone()), ..before.clone() };
    // A recovery also suspends accounts that may have been deleted, so a lifted entry resumes nothing here.
    if account.state == AccountState::Active && restrictions.imposed().any(Subject::closes_account) {
        account.state = AccountState::Suspended;
        account.since = set.time();
    }
    // The account was undeleted or restored after the directory's snapshot, so it must not be purged.
    if account.state == AccountState::Deleted && restrictions.is_imposed(&Subject::Deletion) == Some(false) {
        set.delete_deletion(id);
        account.state = AccountState::Suspended;
        account.since = set.time();
    }

    let mut has_new_settings = account.state != before.state;
    for key in &before.keys {
        let Some(record) = read::key(set.view, key)? else { continue };
        if restrictions.get(&Subject::DeletedKey(key.clone())).is_some() {
            super::keys::begin_delete(set, id, key.clone())?;
        } else if restrictions.is_imposed(&Subject::DisabledKey(key.clone())) == Some(!record.disabled) {
            set.put_key(key, &Key { disabled: !record.disabled, ..record })?;
            has_new_settings = true;
        }
    }

    if has_new_settings {
        settings::changed(set, id, &mut account)?;
    } else if account != before {
        set.put_account(id, &account)?;
    }
    if needs_delivery {
        set.unsettled(&Unsettled::Settings(id));
    }
    Ok(())
}

/// The subjects to impose (true) or lift.
type Changes = Vec<(Subject, bool)>;

/// Derives restrictions from the records that a command has changed.
pub fn track(set: &mut ChangeSet<'_>) -> Result<(), StoreError> {
    if set.format < V13 || set.is_import {
        return Ok(());
    }
    let mut all = BTreeMap::<_, Changes>::new();
    for mutation in set.mutations() {
        if let Some((account, changes)) = changes_in(set, mutation)?.filter(|(_, changes)| !changes.is_empty()) {
            all.entry(account).or_default().extend(changes);
        }
    }

    for (account, changes) in all {
        // The other changes are already waiting for their delivery to the cell.
        if let Some(id) = account.filter(|_| changes.iter().any(|(subject, _)| matches!(subject, Subject::Region(_)))) {
            set.unsettled(&Unsettled::Settings(id));
        }
        let known = latest(set, account)?;
        let mut changed = known.clone();
        changes.into_iter().for_each(|(subject, is_imposed)| changed.set(subject, is_imposed, set.time()));
        if changed != known {
            set.put(keys::META, keys::restrictions(account), &StoredRestrictions(known.merge(&changed)));
        }
    }
    Ok(())
}

/// Handles a command that repeats a restriction. A directory on hold may not know that it was lifted in between.
pub(super) fn repeat(set: &mut ChangeSet<'_>, id: AccountId, subject: Subject) -> Decision<()> {
    if set.format < V13 || !read::is_on_hold(set.view)? {
        return Ok(());
    }

    let mut restrictions = read::restrictions(set.view, Some(id))?;
    restrictions.impose(subject, set.time());
    set.put(keys::META, keys::restrictions(Some(id)), &StoredRestrictions(restrictions));

    let mut account = set.require_account(id)?;
    Ok(settings::changed(set, id, &mut account)?)
}

/// The restrictions including those that this command has stored.
fn latest(set: &ChangeSet<'_>, account: Option<AccountId>) -> Result<Restrictions, StoreError> {
    let wanted = keys::restrictions(account);
    for mutation in set.mutations() {
        if let Mutation::Put { family, key, value } = mutation
            && *family == keys::META
            && *key == wanted
        {
            return Ok(format::decode::<StoredRestrictions>(value)?.0);
        }
    }
    read::restrictions(set.view, account)
}

fn changes_in(set: &ChangeSet<'_>, mutation: &Mutation) -> Result<Option<(Option<AccountId>, Changes)>, StoreError> {
    let (family, key, value) = match mutation {
        Mutation::Put { family, key, value } => (*family, key, Some(value.as_slice())),
        Mutation::Delete { family, key } => (*family, key, None),
        Mutation::DeleteRange { .. } => return Ok(None),
    };
    let name = String::from_utf8_lossy(key);

    Ok(if family == keys::ACCOUNTS {
        let id = read::account_key(key)?;
        let after: Option<Account> = value.map(format::decode).transpose()?;
        read::account(set.view, id)?.map(|before| (Some(id), account_changes(&before, after.as_ref())))
    } else if family == keys::KEYS {
        let id = read::text_id("an access key", key)?;
        let after: Option<Key> = value.map(format::decode).transpose()?;
        let before = read::key(set.view, &id)?.filter(|before| before.state == KeyState::Active);
        before.map(|before| (Some(before.account), Vec::from_iter(key_change(id, &before, after.as_ref()))))
    } else if family == keys::CELLS {
        let after: Option<Cell> = value.map(format::decode).transpose()?;
        let is_new = after.is_some_and(|after| after.state == CellState::Requested);
        if is_new { Some((None, earlier_expulsions(set, &name)?)) } else { None }
    } else if family == keys::TOKENS && value.is_none() {
        read::token(set.view, &name)?.map(|token| {
            let marker = TokenMarker::new(&name, &token, set.time()).subject();
            (None, vec![(Subject::Token(token.digest), true), (marker, true)])
        })
    } else if let Some(digest) = name.strip_prefix(keys::REMOVED_HOSTS).filter(|_| family == keys::META) {
        Some((None, vec![(Subject::Token(digest.into()), true)]))
    } else {
        let digest = name.strip_prefix(keys::REVOKED).filter(|_| family == keys::META);
        digest.map(|digest| (None, vec![(Subject::Token(digest.into()), true), (initial_token(), true)]))
    })
}

/// Lifts the expulsions from an earlier cell with this name, because a new cell reuses the ids of the nodes.
fn earlier_expulsions(set: &ChangeSet<'_>, name: &str) -> Result<Changes, StoreError> {
    let all = read::restrictions(set.view, None)?;
    let is_of_cell =
        |subject: &&Subject| matches!(subject, Subject::ExpelledNode { cell, .. } if cell.as_str() == name);
    Ok(all.imposed().filter(is_of_cell).map(|subject| (subject.clone(), false)).collect())
}

fn account_changes(before: &Account, after: Option<&Account>) -> Changes {
    let was_suspended = before.state == AccountState::Suspended;
    let Some(after) = after else {
        // The suspension of a written-off account may be older than this format.
        return Changes::from_iter(was_suspended.then_some((Subject::Suspension, true)));
    };

    let mut changes = Changes::from_iter(deletion_change(before.state, after.state));
    if after.state == if was_suspended { AccountState::Active } else { AccountState::Suspended } {
        changes.push((Subject::Suspension, !was_suspended));
    }
    // Without entries, an account stays in the region of its cell.
    let is_created = before.state == AccountState::Creating && after.state == AccountState::Active;
    if before.regions != after.regions || is_created && after.regions.len() > 1 {
        let regions = before.regions.iter().chain(&after.regions);
        changes.extend(regions.map(|region| (Subject::Region(region.clone()), !after.regions.contains(region))));
    }
    changes
}

fn deletion_change(before: AccountState, after: AccountState) -> Option<(Subject, bool)> {
    if before == after || before == AccountState::Creating {
        return None;
    }
    let is_deleted = matches!(after, AccountState::Deleted | AccountState::Deleting | AccountState::Purging);
    Some((Subject::Deletion, is_deleted))
}

fn key_change(id: AccessKeyId, before: &Key, after: Option<&Key>) -> Option<(Subject, bool)> {
    match after {
        Some(after) if after.state == KeyState::Deleting => Some((Subject::DeletedKey(id), true)),
        Some(after) => (before.disabled != after.disabled).then_some((Subject::DisabledKey(id), after.disabled)),
        None => before.disabled.then_some((Subject::DisabledKey(id), true)),
    }
}

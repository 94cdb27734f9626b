//! Records restrictions in the directory (the control plane's database), and makes its accounts, keys and tokens comply
//! with them.
//!
//! A restriction records that access was withdrawn, for example by a suspension or a token revocation, so that
//! restoring older state does not grant the access again. A [`Restriction`] identifies one restriction. It is *imposed*
//! (added) at a certain time, and may be *lifted* (removed) later.

use super::{
    expelled_nodes,
    revoked_tokens::{self, TokenMarker, initial_token_marker},
    settings,
};
use crate::{
    accounts::command::MergeRestrictions,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        format::{self, V13},
        keys::{self, PendingItem},
        read,
        record::{AccessKeyRecord, Account, Cell, KeyState, deleted_or_lost::StoredRestrictions},
        rules::{account::is_settled, cell},
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::control_plane::AccountState,
    restrictions::{Restriction, Restrictions},
    routing::RoutingChange,
};
use bulkhead_raft_store::{Mutation, StoreError};
use std::collections::BTreeMap;

pub fn merge(changes: &mut ChangeSet<'_>, command: MergeRestrictions) -> ApplyResult {
    changes.is_import = true;
    let stored = read::restrictions(changes.view, command.account)?;
    let mut merged = stored.merge(&command.restrictions);
    if let Some(account) = command.account {
        restrict_account(changes, account, &merged, command.needs_delivery)?;
    } else {
        publish_expulsions(changes, &stored, &merged)?;
        let misuse = revoked_tokens::revoke(changes, &stored, &merged)?;
        for name in misuse.tokens {
            merged.impose(Restriction::MisusedToken(name), changes.command_time());
        }

        for (account, new_restrictions) in misuse.withdrawals {
            let mut restrictions = read::restrictions(changes.view, Some(account))?;
            new_restrictions
                .into_iter()
                .for_each(|restriction| restrictions.impose(restriction, changes.command_time()));
            merge(changes, MergeRestrictions { account: Some(account), restrictions, needs_delivery: true })?;
        }

        // If a revoked token was used, put the directory on hold, which blocks deletions until an operator has reviewed
        // the changes. It may not be on hold any more, because a cell that was declared lost can report the revocation
        // long after the recovery has finished.
        let needs_review = merged.imposed().any(|restriction| matches!(restriction, Restriction::MisusedToken(_)));
        if needs_review && !read::is_on_hold(changes.view)? {
            changes.hold_for_review()?;
        }
    }

    if merged != stored {
        expelled_nodes::search_again_after_loss(changes, command.account, &merged.newer_than(&stored))?;
        changes.put(keys::META, keys::restrictions(command.account), &StoredRestrictions(merged));
    }
    Ok(CommandResult::Ok)
}

/// Removes from the routing table the nodes that a cell recovery has newly expelled (excluded from their cell).
fn publish_expulsions(changes: &mut ChangeSet<'_>, stored: &Restrictions, merged: &Restrictions) -> ApplyResult<()> {
    for (id, record) in read::cells(changes.view)?.into_iter().filter(|(_, record)| cell::is_routed(&record.state)) {
        let nodes = cell::node_routes(&id, record.nodes.clone(), merged);
        if nodes != cell::node_routes(&id, record.nodes, stored) {
            changes.publish_routing_change(&RoutingChange::Cell { cell: id, nodes });
        }
    }
    Ok(())
}

fn restrict_account(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    restrictions: &Restrictions,
    needs_delivery: bool,
) -> ApplyResult<()> {
    let Some(before) = read::account(changes.view, id)?.filter(|account| is_settled(account.state)) else {
        return Ok(());
    };
    let mut account =
        Account { allowed_regions: restrictions.apply_to_regions(before.allowed_regions.clone()), ..before.clone() };

    // Only suspend here, and never resume when a restriction is lifted. A recovery may have suspended the account for
    // another reason: that it may have been deleted.
    if account.state == AccountState::Active && restrictions.imposed().any(Restriction::blocks_all_requests) {
        account.state = AccountState::Suspended;
        account.state_entered_at = changes.command_time();
    }

    // A lifted deletion means that the account was undeleted or restored after the snapshot from which the directory
    // was recovered. Cancel the pending purge.
    if account.state == AccountState::Deleted && restrictions.is_imposed(&Restriction::Deletion) == Some(false) {
        changes.remove_deletion_record(id);
        account.state = AccountState::Suspended;
        account.state_entered_at = changes.command_time();
    }

    let mut has_new_settings = account.state != before.state;
    for key in &before.keys {
        let Some(record) = read::access_key(changes.view, key)? else { continue };
        if restrictions.get(&Restriction::DeletedKey(key.clone())).is_some() {
            super::keys::start_delete(changes, id, key.clone())?;
        } else if restrictions.is_imposed(&Restriction::DisabledKey(key.clone())) == Some(!record.disabled) {
            changes.put_key(key, &AccessKeyRecord { disabled: !record.disabled, ..record })?;
            has_new_settings = true;
        }
    }

    if has_new_settings {
        settings::store_changed_settings(changes, id, &mut account)?;
    } else if account != before {
        changes.put_account(id, &account)?;
    }

    if needs_delivery {
        changes.mark_pending(&PendingItem::Settings(id));
    }
    Ok(())
}

/// The restrictions to add (true) or remove (false).
type RestrictionChanges = Vec<(Restriction, bool)>;

/// Adds and removes restrictions to reflect the records that the current command has changed. For example, suspending
/// an account adds a suspension.
pub fn derive_from_mutations(changes: &mut ChangeSet<'_>) -> Result<(), StoreError> {
    if changes.format_version < V13 || changes.is_import {
        return Ok(());
    }

    let mut changes_by_account = BTreeMap::<_, RestrictionChanges>::new();
    for mutation in changes.mutations() {
        if let Some((account, restriction_changes)) = restriction_changes_in(changes, mutation)?
            .filter(|(_, restriction_changes)| !restriction_changes.is_empty())
        {
            changes_by_account.entry(account).or_default().extend(restriction_changes);
        }
    }

    for (account, restriction_changes) in changes_by_account {
        // Mark the account as pending so that a region change is sent to its cell. The commands for other kinds of
        // change have already done so.
        if let Some(id) = account.filter(|_| {
            restriction_changes.iter().any(|(restriction, _)| matches!(restriction, Restriction::Region(_)))
        }) {
            changes.mark_pending(&PendingItem::Settings(id));
        }

        let stored = latest_restrictions(changes, account)?;
        let mut updated = stored.clone();
        restriction_changes
            .into_iter()
            .for_each(|(restriction, is_imposed)| updated.set(restriction, is_imposed, changes.command_time()));
        if updated != stored {
            changes.put(keys::META, keys::restrictions(account), &StoredRestrictions(stored.merge(&updated)));
        }
    }

    Ok(())
}

/// Records a restriction again, with the current time, when a command finds it already in effect. This matters only
/// while the directory is on hold after a recovery: the restriction may have been lifted after the snapshot, and the
/// newer time keeps that lift from overriding the command.
pub(super) fn reimpose(changes: &mut ChangeSet<'_>, id: AccountId, restriction: Restriction) -> ApplyResult<()> {
    if changes.format_version < V13 || !read::is_on_hold(changes.view)? {
        return Ok(());
    }

    let mut restrictions = read::restrictions(changes.view, Some(id))?;
    restrictions.impose(restriction, changes.command_time());
    changes.put(keys::META, keys::restrictions(Some(id)), &StoredRestrictions(restrictions));

    let mut account = changes.require_account(id)?;
    Ok(settings::store_changed_settings(changes, id, &mut account)?)
}

/// Returns the restrictions, including those that the current command has stored.
fn latest_restrictions(changes: &ChangeSet<'_>, account: Option<AccountId>) -> Result<Restrictions, StoreError> {
    let target_key = keys::restrictions(account);
    for mutation in changes.mutations() {
        if let Mutation::Put { family, key, value } = mutation
            && *family == keys::META
            && *key == target_key
        {
            return Ok(format::decode::<StoredRestrictions>(value)?.0);
        }
    }

    read::restrictions(changes.view, account)
}

fn restriction_changes_in(
    changes: &ChangeSet<'_>,
    mutation: &Mutation,
) -> Result<Option<(Option<AccountId>, RestrictionChanges)>, StoreError> {
    let (family, key, value) = match mutation {
        Mutation::Put { family, key, value } => (*family, key, Some(value.as_slice())),
        Mutation::Delete { family, key } => (*family, key, None),
        Mutation::DeleteRange { .. } => return Ok(None),
    };
    let name = String::from_utf8_lossy(key);

    Ok(if family == keys::ACCOUNTS {
        let id = read::parse_account_key(key)?;
        let after: Option<Account> = value.map(format::decode).transpose()?;
        read::account(changes.view, id)?.map(|before| (Some(id), account_changes(&before, after.as_ref())))
    } else if family == keys::ACCESS_KEYS {
        let id = read::parse_text_id("an access key", key)?;
        let after: Option<AccessKeyRecord> = value.map(format::decode).transpose()?;
        let before = read::access_key(changes.view, &id)?.filter(|before| before.state == KeyState::Active);
        before.map(|before| (Some(before.account), Vec::from_iter(key_change(id, &before, after.as_ref()))))
    } else if family == keys::CELLS {
        let after: Option<Cell> = value.map(format::decode).transpose()?;
        let is_new = after.is_some_and(|after| after.state == CellState::Requested);
        if is_new { Some((None, earlier_expulsions(changes, &name)?)) } else { None }
    } else if family == keys::TOKENS && value.is_none() {
        read::token(changes.view, &name)?.map(|token| {
            let marker = TokenMarker::new(&name, &token, changes.command_time()).to_restriction();
            (None, vec![(Restriction::Token(token.digest), true), (marker, true)])
        })
    } else if let Some(digest) = name.strip_prefix(keys::REMOVED_HOST_PREFIX).filter(|_| family == keys::META) {
        Some((None, vec![(Restriction::Token(digest.into()), true)]))
    } else {
        let digest = name.strip_prefix(keys::REVOKED_TOKEN_PREFIX).filter(|_| family == keys::META);
        digest.map(|digest| (None, vec![(Restriction::Token(digest.into()), true), (initial_token_marker(), true)]))
    })
}

/// Returns changes that lift the node expulsions of an earlier cell with this name, because a new cell reuses the node
/// ids.
fn earlier_expulsions(changes: &ChangeSet<'_>, name: &str) -> Result<RestrictionChanges, StoreError> {
    let restrictions = read::restrictions(changes.view, None)?;
    let is_expulsion_from_cell = |restriction: &&Restriction| matches!(restriction, Restriction::ExpelledNode { cell, .. } if cell.as_str() == name);
    Ok(restrictions.imposed().filter(is_expulsion_from_cell).map(|restriction| (restriction.clone(), false)).collect())
}

fn account_changes(before: &Account, after: Option<&Account>) -> RestrictionChanges {
    let was_suspended = before.state == AccountState::Suspended;
    let Some(after) = after else {
        // The account's record is being removed, for example because its cell was declared lost. Record its suspension
        // now, because a suspension from before format 13 has no restriction.
        return RestrictionChanges::from_iter(was_suspended.then_some((Restriction::Suspension, true)));
    };

    let mut restriction_changes = RestrictionChanges::from_iter(deletion_change(before.state, after.state));
    if after.state == if was_suspended { AccountState::Active } else { AccountState::Suspended } {
        restriction_changes.push((Restriction::Suspension, !was_suspended));
    }

    // Record the allowed regions when they change, and when an account is created with several. A single region needs
    // no entry, because an account without entries is limited to the region of its cell.
    let is_created = before.state == AccountState::Creating && after.state == AccountState::Active;
    if before.allowed_regions != after.allowed_regions || is_created && after.allowed_regions.len() > 1 {
        let regions = before.allowed_regions.iter().chain(&after.allowed_regions);
        restriction_changes.extend(
            regions.map(|region| (Restriction::Region(region.clone()), !after.allowed_regions.contains(region))),
        );
    }

    restriction_changes
}

fn deletion_change(before: AccountState, after: AccountState) -> Option<(Restriction, bool)> {
    if before == after || before == AccountState::Creating {
        return None;
    }
    let is_deleted = matches!(after, AccountState::Deleted | AccountState::Deleting | AccountState::Purging);
    Some((Restriction::Deletion, is_deleted))
}

fn key_change(
    id: AccessKeyId,
    before: &AccessKeyRecord,
    after: Option<&AccessKeyRecord>,
) -> Option<(Restriction, bool)> {
    match after {
        Some(after) if after.state == KeyState::Deleting => Some((Restriction::DeletedKey(id), true)),
        Some(after) => (before.disabled != after.disabled).then_some((Restriction::DisabledKey(id), after.disabled)),
        None => before.disabled.then_some((Restriction::DisabledKey(id), true)),
    }
}

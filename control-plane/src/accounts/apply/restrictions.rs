//! Records restrictions in the directory (the control plane's database), and makes its accounts, keys and tokens comply
//! with them.
//!
//! A restriction records that access was withdrawn, for example by a suspension or a token revocation, so that
//! restoring older state does not grant the access again. A [`Restriction`] identifies one restriction. It is *imposed*
//! (added) at a certain time, and may be *lifted* (removed) later.

use super::{
    expelled_nodes,
    revoked_tokens::{self, TokenRevocationDetails, initial_token_revocation_marker},
    settings,
};
use crate::{
    accounts::command::MergeRestrictions,
    certificate_authority::host_key_digest,
    directory::{
        apply::enrolled_keys,
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        format::{self, V13},
        keys::{self, PendingItem},
        read,
        record::{AccessKeyRecord, Account, Cell, KeyState, disaster_recovery::StoredRestrictions},
        rules::{account::is_in_stable_state, cell},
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
    changes.skips_derived_restrictions = true;
    let stored = read::restrictions(changes.view, command.account)?;
    let mut merged = stored.merge_at(&command.restrictions, changes.expiry_time);
    if let Some(account) = command.account {
        enforce_restrictions_on_account(changes, account, &merged, command.must_send_to_cell)?;
    } else {
        publish_expulsions(changes, &stored, &merged)?;
        let misuse = revoked_tokens::enforce_revocations(changes, &stored, &merged)?;
        for name in misuse.token_names {
            merged.impose(Restriction::MisusedToken(name), changes.imposition_time(&merged));
        }

        for (account, new_restrictions) in misuse.restrictions_by_account {
            let mut restrictions = read::restrictions(changes.view, Some(account))?;
            let now = changes.imposition_time(&restrictions);
            new_restrictions.into_iter().for_each(|restriction| restrictions.impose(restriction, now));
            merge(changes, MergeRestrictions { account: Some(account), restrictions, must_send_to_cell: true })?;
        }

        // If a revoked token was used, put the directory on hold, which blocks deletions until an operator has reviewed
        // the token's changes. The hold that the directory's recovery started may already have ended, because a
        // written-off cell can report the revocation long after the recovery has finished.
        let needs_review = merged.imposed().any(|restriction| matches!(restriction, Restriction::MisusedToken(_)));
        if needs_review && !read::is_on_hold(changes.view)? {
            changes.hold_for_token_misuse_review()?;
        }
    }

    if merged != stored {
        expelled_nodes::schedule_search_after_loss(changes, command.account, &merged.newer_than(&stored))?;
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

fn enforce_restrictions_on_account(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    restrictions: &Restrictions,
    must_send_to_cell: bool,
) -> ApplyResult<()> {
    let Some(before) = read::account(changes.view, id)?.filter(|account| is_in_stable_state(account.state)) else {
        return Ok(());
    };
    let mut account =
        Account { allowed_regions: restrictions.apply_to_regions(before.allowed_regions.clone()), ..before.clone() };

    // Only suspend here, and never resume when a restriction is lifted, because the suspension may have another cause:
    // a recovery of the directory suspends an account if it cannot tell whether the account was deleted.
    if account.state == AccountState::Active && restrictions.imposed().any(Restriction::blocks_all_requests) {
        account.state = AccountState::Suspended;
        account.state_entered_at = changes.command_time();
    }

    // A lifted `AccountDeletion` restriction means that the account was undeleted or restored after the snapshot from
    // which the directory was recovered. Cancel the pending purge.
    if account.state == AccountState::Deleted && restrictions.is_imposed(&Restriction::AccountDeletion) == Some(false) {
        changes.remove_soft_deletion(id);
        account.state = AccountState::Suspended;
        account.state_entered_at = changes.command_time();
    }

    let mut has_new_settings = account.state != before.state;
    for key in &before.keys {
        let Some(record) = read::access_key(changes.view, key)? else { continue };
        if restrictions.get(&Restriction::DeletedKey(key.clone())).is_some() {
            super::keys::start_delete(changes, id, key.clone())?;
        } else if restrictions.is_imposed(&Restriction::DisabledKey(key.clone())) == Some(!record.disabled) {
            changes.put_access_key(key, &AccessKeyRecord { disabled: !record.disabled, ..record })?;
            has_new_settings = true;
        }
    }

    if has_new_settings {
        settings::store_changed_settings(changes, id, &mut account)?;
    } else if account != before {
        changes.put_account(id, &account)?;
    }

    if must_send_to_cell {
        changes.mark_pending(&PendingItem::Settings(id));
    }
    Ok(())
}

/// A list of restrictions, each with whether to impose it (true) or lift it (false).
type RestrictionChanges = Vec<(Restriction, bool)>;

/// Adds and removes restrictions to reflect the records that the current command has changed. For example, suspending
/// an account adds a suspension.
pub fn derive_from_mutations(changes: &mut ChangeSet<'_>) -> Result<(), StoreError> {
    if changes.format_version < V13 || changes.skips_derived_restrictions {
        return Ok(());
    }

    let mut changes_by_account = BTreeMap::<_, RestrictionChanges>::new();
    for mutation in changes.mutations() {
        if let Some((account, restriction_changes)) = restriction_changes_for_mutation(changes, mutation)?
            .filter(|(_, restriction_changes)| !restriction_changes.is_empty())
        {
            changes_by_account.entry(account).or_default().extend(restriction_changes);
        }
    }

    for digest in enrolled_keys::remove_departed_nodes(changes)? {
        changes_by_account.entry(None).or_default().push((Restriction::RevokedHostKey(digest), true));
    }

    for (account, restriction_changes) in changes_by_account {
        // Mark the account's settings as pending, so that a change of its allowed regions is sent to its cell. The
        // commands for other kinds of change have already done so.
        if let Some(id) = account.filter(|_| {
            restriction_changes.iter().any(|(restriction, _)| matches!(restriction, Restriction::ForbiddenRegion(_)))
        }) {
            changes.mark_pending(&PendingItem::Settings(id));
        }

        let stored = restrictions_including_uncommitted(changes, account)?;
        let mut updated = stored.clone();
        // The fleet's entries revoke tokens, and a recovery compares their times with those in the audit log.
        let now = if account.is_some() { changes.imposition_time(&stored) } else { changes.command_time() };
        restriction_changes.into_iter().for_each(|(restriction, is_imposed)| updated.set(restriction, is_imposed, now));
        if updated != stored {
            let merged = stored.merge_at(&updated, changes.expiry_time);
            changes.put(keys::META, keys::restrictions(account), &StoredRestrictions(merged));
        }
    }

    Ok(())
}

/// Imposes a restriction again, with the current time, when a command finds it already in effect. This matters only
/// while the directory is on hold after being recovered from a snapshot. A cell may still report that the restriction
/// was lifted after the snapshot was taken, and the newer time keeps that report from overriding the command.
pub(super) fn reimpose(changes: &mut ChangeSet<'_>, id: AccountId, restriction: Restriction) -> ApplyResult<()> {
    if changes.format_version < V13 || !read::is_on_hold(changes.view)? {
        return Ok(());
    }

    let mut restrictions = read::restrictions(changes.view, Some(id))?;
    restrictions.impose(restriction, changes.imposition_time(&restrictions));
    changes.put(keys::META, keys::restrictions(Some(id)), &StoredRestrictions(restrictions));

    let mut account = changes.require_account(id)?;
    Ok(settings::store_changed_settings(changes, id, &mut account)?)
}

/// Returns the restrictions of an account, or of the fleet if `account` is `None`, including those that the current
/// command has stored.
fn restrictions_including_uncommitted(
    changes: &ChangeSet<'_>,
    account: Option<AccountId>,
) -> Result<Restrictions, StoreError> {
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

fn restriction_changes_for_mutation(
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
        let id = read::decode_account_id(key)?;
        let after: Option<Account> = value.map(format::decode).transpose()?;
        read::account(changes.view, id)?
            .map(|before| (Some(id), restriction_changes_for_account(&before, after.as_ref())))
    } else if family == keys::ACCESS_KEYS {
        let id = read::parse_text_id("an access key", key)?;
        let after: Option<AccessKeyRecord> = value.map(format::decode).transpose()?;
        let before = read::access_key(changes.view, &id)?.filter(|before| before.state == KeyState::Active);
        before.map(|before| {
            (Some(before.account), Vec::from_iter(restriction_change_for_key(id, &before, after.as_ref())))
        })
    } else if family == keys::CELLS {
        let after: Option<Cell> = value.map(format::decode).transpose()?;
        let is_new_cell = after.is_some_and(|after| after.state == CellState::Requested);
        if is_new_cell { Some((None, changes_lifting_earlier_expulsions(changes, &name)?)) } else { None }
    } else if family == keys::TOKENS && value.is_none() {
        read::token(changes.view, &name)?.map(|token| {
            let revocation_details =
                TokenRevocationDetails::new(&name, &token, changes.command_time()).to_restriction();
            (None, vec![(Restriction::RevokedOperatorToken(token.digest), true), (revocation_details, true)])
        })
    } else if let Some(digest) = name.strip_prefix(keys::REMOVED_HOST_PREFIX).filter(|_| family == keys::META) {
        Some((None, changes_revoking_host(changes, digest)?))
    } else {
        let digest = name.strip_prefix(keys::REVOKED_TOKEN_PREFIX).filter(|_| family == keys::META);
        digest.map(|digest| {
            (
                None,
                vec![
                    (Restriction::RevokedOperatorToken(digest.into()), true),
                    (initial_token_revocation_marker(), true),
                ],
            )
        })
    })
}

/// Returns changes that revoke a host's token, and the key of the host that had this token before the command.
fn changes_revoking_host(changes: &ChangeSet<'_>, token_digest: &str) -> Result<RestrictionChanges, StoreError> {
    let host = read::hosts::hosts(changes.view)?.into_iter().find(|(_, host)| host.token_digest == token_digest);
    let key = host.map(|(_, host)| Restriction::RevokedHostKey(host_key_digest(&host.public_key)));
    let token = Restriction::RevokedOperatorToken(token_digest.into());
    Ok(key.into_iter().chain([token]).map(|restriction| (restriction, true)).collect())
}

/// Returns changes that lift the node expulsions of an earlier cell with this name, because a new cell reuses the node
/// ids.
fn changes_lifting_earlier_expulsions(changes: &ChangeSet<'_>, name: &str) -> Result<RestrictionChanges, StoreError> {
    let restrictions = read::restrictions(changes.view, None)?;
    let is_expulsion_from_cell = |restriction: &&Restriction| matches!(restriction, Restriction::ExpelledNode { cell, .. } if cell.as_str() == name);
    Ok(restrictions.imposed().filter(is_expulsion_from_cell).map(|restriction| (restriction.clone(), false)).collect())
}

fn restriction_changes_for_account(before: &Account, after: Option<&Account>) -> RestrictionChanges {
    let was_suspended = before.state == AccountState::Suspended;
    let Some(after) = after else {
        // The account's record is being removed, for example because its cell was written off. Record its suspension
        // now, because a suspension that predates version 13 of the directory's data format has no restriction.
        return RestrictionChanges::from_iter(was_suspended.then_some((Restriction::Suspension, true)));
    };

    let mut restriction_changes =
        RestrictionChanges::from_iter(restriction_change_for_deletion(before.state, after.state));
    if after.state == if was_suspended { AccountState::Active } else { AccountState::Suspended } {
        restriction_changes.push((Restriction::Suspension, !was_suspended));
    }

    // Record the allowed regions when they change, and when an account is created with several. A single region needs
    // no restriction, because an account without region restrictions is limited to the region of its cell.
    let is_created = before.state == AccountState::Creating && after.state == AccountState::Active;
    if before.allowed_regions != after.allowed_regions || is_created && after.allowed_regions.len() > 1 {
        let regions = before.allowed_regions.iter().chain(&after.allowed_regions);
        restriction_changes.extend(
            regions
                .map(|region| (Restriction::ForbiddenRegion(region.clone()), !after.allowed_regions.contains(region))),
        );
    }

    restriction_changes
}

fn restriction_change_for_deletion(before: AccountState, after: AccountState) -> Option<(Restriction, bool)> {
    if before == after || before == AccountState::Creating {
        return None;
    }
    let is_deleted = matches!(after, AccountState::Deleted | AccountState::Deleting | AccountState::Purging);
    Some((Restriction::AccountDeletion, is_deleted))
}

fn restriction_change_for_key(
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

//! Ends the role sessions that may have been issued only because a revocation arrived late, and reports the keys
//! that may have made other changes meanwhile.

use super::{impose, rows::ItemRow};
use crate::{
    apply::draft::Draft,
    copy,
    format::{self, Record},
    identity::{Identity, IdentityKind},
    keys::{
        Row, identities,
        restrictions::{paused, unreported},
    },
    restrictions::{self, CHAINED_SESSIONS, Item, ItemKind, Paused, WEB_SESSIONS, revocations::Revocation},
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

/// Call this after the command has applied restrictions to an account that was already in service.
pub(super) fn revoke_undue(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Result<(), StoreError> {
    let own = restrictions::of(draft.view(), account)?;
    let mut issuers = restricted_roles_and_providers(draft)?;
    issuers.extend(repeated(&own, new, Revocation::Trust));

    let users = repeated(&own, new, Revocation::Other);
    for key in restricted_keys(draft, account, &users)?.into_iter().chain(repeated(&own, new, Revocation::Key)) {
        let item = Item::new(ItemKind::LateRevocation, &key);
        draft.put(paused(account, &item), &Paused(item));
        issuers.insert(key);
    }
    if issuers.is_empty() {
        return Ok(());
    }

    // A token does not record the whole chain of roles that led to it.
    issuers.insert(CHAINED_SESSIONS.into());

    draft.put(unreported(account), &());
    impose(draft, account, issuers.into_iter().map(Subject::RoleSessions))
}

/// The targets of the revocations that may have repeated an unsent one of the same kind.
fn repeated(own: &Restrictions, new: &Restrictions, kind: Revocation) -> BTreeSet<String> {
    let markers = new.entries().filter(|(subject, _)| Revocation::of_marker(subject) == Some(kind));
    let Some(since) = markers.map(|(_, entry)| entry.imposed).min() else { return BTreeSet::new() };

    own.entries()
        .filter(|(_, entry)| entry.imposed > since)
        .filter_map(|(subject, _)| Revocation::of(subject).filter(|(other, _)| *other == kind))
        .map(|(_, target)| target.into())
        .collect()
}

fn restricted_roles_and_providers(draft: &Draft<'_>) -> Result<BTreeSet<String>, StoreError> {
    let mut issuers = BTreeSet::new();
    for ((family, key), value) in draft.writes() {
        let Some(ItemRow { item, .. }) = ItemRow::at(draft, *family, key)? else { continue };
        if item.kind == ItemKind::Provider {
            issuers.insert(WEB_SESSIONS.into());
        } else if matches!(item.kind, ItemKind::Role | ItemKind::Policy) {
            issuers.insert(CHAINED_SESSIONS.into());
        }

        if item.kind == ItemKind::Role
            && let Some((before, after)) = draft.stored(*family, key)?.zip(value.as_deref())
        {
            let before: Identity = format::decode(&before)?;
            let after: Identity = format::decode(after)?;
            if before.role != after.role {
                issuers.insert(after.id);
            }
        }
    }
    Ok(issuers)
}

/// The ids of the access keys that the command has revoked, or whose users it has restricted. Includes the keys of the
/// users with the ids `users`.
fn restricted_keys(draft: &Draft<'_>, account: AccountId, users: &BTreeSet<String>) -> Result<Vec<String>, StoreError> {
    let mut ids = Vec::new();
    for id in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
        let row = identities::user_key(&id);
        let Some(key) = row.get(draft.view())? else { continue };
        let user = draft.get(&identities::identity(account, IdentityKind::User, &key.user))?;
        if user.is_some_and(|user| users.contains(&user.id))
            || is_changed(draft, &row)?
            || is_restricted(draft, account, IdentityKind::User, &key.user)?
        {
            ids.push(id.to_string());
        }
    }
    Ok(ids)
}

/// Whether the command has changed an identity, or one of its groups or managed policies.
fn is_restricted(draft: &Draft<'_>, account: AccountId, kind: IdentityKind, name: &str) -> Result<bool, StoreError> {
    let row = identities::identity(account, kind, name);
    let Some(identity) = row.get(draft.view())? else { return Ok(false) };

    let mut found = is_changed(draft, &row)?;
    for policy in &identity.attached {
        found |= is_changed(draft, &identities::policy(account, policy))?;
    }
    for group in &identity.groups {
        found |= is_restricted(draft, account, IdentityKind::Group, group)?;
    }
    Ok(found)
}

fn is_changed<T: Record>(draft: &Draft<'_>, row: &Row<T>) -> Result<bool, StoreError> {
    Ok(draft.now(row.family, &row.key)? != draft.stored(row.family, &row.key)?)
}

//! Ends the role sessions that may have been issued only because a revocation arrived late, and reports the keys
//! that may have made other changes meanwhile.

use super::{impose, pause_deliveries, principals, rows::ItemRow, untested_keys};
use crate::{
    apply::draft::Draft,
    copy,
    format::{self, Record},
    identity::{Identity, IdentityKind},
    keys::{
        Row, identities,
        restrictions::{entry, paused, unreported},
    },
    restrictions::{
        self, CHAINED_SESSIONS, Item, ItemKind, Paused, WEB_SESSIONS, attributes, gaps,
        revocations::{self, Revocation},
        texts, undue,
    },
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Entry, Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

const ROLE_ID_PREFIX: &str = "AROA";

/// Call this after the command has applied restrictions to an account that was already in service.
pub(super) fn revoke_undue(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Result<(), StoreError> {
    let own = restrictions::of(draft.view(), account)?;
    let mut issuers = restricted_roles_and_providers(draft)?;
    issuers.extend(repeated(&own, new, Revocation::Trust));
    issuers.extend(retagged_roles(draft, account, &own, new)?);

    let scopes = repeated(&without_labels(draft, account, own.clone())?, new, Revocation::Other);
    if scopes.iter().any(|scope| scope.starts_with("provider ")) {
        issuers.insert(WEB_SESSIONS.into());
    }
    for key in restricted_keys(draft, account, &scopes)?.into_iter().chain(repeated(&own, new, Revocation::Key)) {
        report(draft, account, &key);
        issuers.insert(key);
    }
    let since = missing_since(draft, account, new)?;
    // A key that was deleted meanwhile no longer shows whose permissions it had.
    for (subject, entry) in own.entries() {
        if let Subject::DeletedKey(key) = subject
            && entry.imposed > since
            && first_marker(new, Revocation::Other).is_some()
        {
            issuers.insert(key.to_string());
        }
    }
    if has_late_revocation(new) {
        hold_back_new_access(draft, account, since)?;

        let late = new.merge(&revocations::repetitions(&own, new));
        principals::report_late(draft, account, &texts::expand(&late, &own))?;
    }
    // The link of a role does not record which session of a user has assumed that role.
    if new.imposed().any(|subject| matches!(subject, Subject::Session(_) | Subject::Links(_))) {
        issuers.insert(undue::USER_SESSIONS.into());
    }

    let is_of_role = |scope: &String| scope.starts_with(ROLE_ID_PREFIX) || scope.starts_with("policy ");
    if issuers.contains(CHAINED_SESSIONS) || scopes.iter().any(is_of_role) {
        issuers.insert(undue::LINKS_OF_ROLES.into());
    }
    if issuers.is_empty() {
        return Ok(());
    }

    // A token does not record the whole chain of roles that led to it.
    issuers.insert(CHAINED_SESSIONS.into());
    report(draft, account, CHAINED_SESSIONS);

    draft.put(unreported(account), &());
    impose(draft, account, issuers.iter().flat_map(|issuer| undue::subjects(issuer, since)))
}

/// Leaves out the changes of tags that no policy of the account tests.
fn without_labels(draft: &Draft<'_>, account: AccountId, all: Restrictions) -> Result<Restrictions, StoreError> {
    let key = |subject: &Subject| attributes::key(subject, attributes::OF_RESOURCE);
    let mut labels = untested_keys(draft, account, all.entries().filter_map(|(subject, _)| key(subject)).collect())?;
    labels.retain(|key| !restrictions::requests::is_tested_by_sessions(&all, key));
    Ok(all.filter(|subject, _| key(subject).is_none_or(|key| !labels.contains(&key))))
}

pub(super) fn has_late_revocation(new: &Restrictions) -> bool {
    new.imposed().any(is_marker)
}

fn is_marker(subject: &Subject) -> bool {
    Revocation::of_marker(subject).is_some() || matches!(subject, Subject::Session(_) | Subject::Links(_))
}

/// The time of the first new entry, or of the last recovery if the other cell went on serving after that.
/// The recovery also counts by this cell's clock, which has dated the sessions.
fn missing_since(draft: &Draft<'_>, account: AccountId, new: &Restrictions) -> Result<Timestamp, StoreError> {
    let losses = restrictions::losses(draft.view(), account)?;
    let recovered = losses.map(|loss| loss.entry.imposed.min(loss.applied)).max();

    // The values of tags can be backdated.
    let changes = new.entries().filter(|(subject, entry)| !entry.is_lifted && !attributes::is_tag(subject));
    let imposed = changes.map(|(_, entry)| entry.imposed);
    Ok(imposed.chain(recovered).min().unwrap_or_default())
}

/// When a copy with the restrictions `own` is activated, returns those that the account may have lacked since an
/// earlier recovery. The sessions of that time are valid in every cell.
pub(super) fn missed_before_activation(own: &Restrictions, known: &Restrictions) -> Restrictions {
    let new = known.unknown_to(own);

    // The last gap is that of this activation.
    let mut unseen = gaps(&new);
    unseen.pop();
    let last_own = gaps(own).last().map(|gap| *gap.end());
    let was_missed = |at| Some(at) <= last_own || unseen.iter().any(|gap| gap.contains(&at));
    let mut missed = new.filter(|subject, entry| !subject.is_loss() && was_missed(entry.imposed));

    // This copy may itself have had unsent revocations.
    for gap in unseen {
        let unsent = own.entries().filter(|(_, entry)| entry.imposed >= *gap.start());
        let markers = unsent.filter(|(subject, _)| is_marker(subject));
        let entry = Entry { imposed: *gap.start(), is_lifted: false };
        missed = missed.merge(&Vec::from_iter(markers.map(|(subject, _)| (subject.clone(), entry))).into());
    }
    missed
}

pub(super) fn report(draft: &mut Draft<'_>, account: AccountId, key: &str) {
    let item = Item::new(ItemKind::LateRevocation, key);
    draft.put(paused(account, &item), &Paused(item));
}

/// Somebody who had lost access may have enabled keys, or created keys, webhooks or replication rules.
fn hold_back_new_access(draft: &mut Draft<'_>, account: AccountId, since: Timestamp) -> Result<(), StoreError> {
    for id in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
        let disabling = draft.get(&entry(account, &Subject::DisabledKey(id.clone())))?;
        let was_enabled = disabling.is_some_and(|stored| stored.entry.is_lifted && stored.applied > since);
        if draft.get(&identities::user_key(&id))?.is_some_and(|key| key.created > since || key.is_active && was_enabled)
        {
            report(draft, account, id.as_str());
        }
    }
    pause_deliveries(draft, &ItemRow::all(draft, account)?)
}

fn first_marker(new: &Restrictions, kind: Revocation) -> Option<Timestamp> {
    let markers = new.entries().filter(|(subject, _)| Revocation::of_marker(subject) == Some(kind));
    markers.map(|(_, entry)| entry.imposed).min()
}

/// The targets of the revocations that may have repeated an unsent one of the same kind.
fn repeated(own: &Restrictions, new: &Restrictions, kind: Revocation) -> BTreeSet<String> {
    let Some(since) = first_marker(new, kind) else { return BTreeSet::new() };

    own.entries()
        .filter(|(_, entry)| entry.imposed > since)
        .filter_map(|(subject, _)| Revocation::of(subject).filter(|(other, _)| *other == kind))
        .map(|(_, target)| target.into())
        .collect()
}

/// The roles with a late change of a tag by which a policy may permit assuming them.
fn retagged_roles(
    draft: &Draft<'_>,
    account: AccountId,
    own: &Restrictions,
    new: &Restrictions,
) -> Result<Vec<String>, StoreError> {
    let since = first_marker(new, Revocation::Other);
    let repeated = own.entries().filter(|(_, entry)| since.is_some_and(|since| entry.imposed > since));

    let mut changes = Vec::new();
    for (subject, _) in new.entries().chain(repeated) {
        if let Some((key, (_, id))) = attributes::key(subject, attributes::OF_RESOURCE).zip(Revocation::of(subject))
            && id.starts_with(ROLE_ID_PREFIX)
        {
            changes.push((id.to_owned(), format!("resource{key}")));
        }
    }

    let untested = untested_keys(draft, account, changes.iter().map(|(_, key)| key.clone()).collect())?;
    Ok(changes.into_iter().filter(|(_, key)| !untested.contains(key)).map(|(id, _)| id).collect())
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

/// The ids of the access keys that the command has revoked, or whose users it has restricted.
fn restricted_keys(
    draft: &Draft<'_>,
    account: AccountId,
    scopes: &BTreeSet<String>,
) -> Result<Vec<String>, StoreError> {
    let mut ids = Vec::new();
    for id in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
        let row = identities::user_key(&id);
        let Some(key) = row.get(draft.view())? else { continue };
        if is_changed(draft, &row)? || is_restricted(draft, account, scopes, IdentityKind::User, &key.user)? {
            ids.push(id.to_string());
        }
    }
    Ok(ids)
}

/// Whether the command has changed an identity, or one of its groups or managed policies. Those among `scopes`
/// count as changed.
fn is_restricted(
    draft: &Draft<'_>,
    account: AccountId,
    scopes: &BTreeSet<String>,
    kind: IdentityKind,
    name: &str,
) -> Result<bool, StoreError> {
    let row = identities::identity(account, kind, name);
    let Some(identity) = row.get(draft.view())? else { return Ok(false) };

    let mut found =
        scopes.contains(&identity.id) || has_other_permissions(draft, account, &identity, draft.get(&row)?)?;
    for policy in &identity.attached {
        found |= scopes.contains(&format!("policy {}", policy.to_ascii_lowercase()));
        found |= is_changed(draft, &identities::policy(account, policy))?;
    }
    for group in &identity.groups {
        found |= is_restricted(draft, account, scopes, IdentityKind::Group, group)?;
    }
    Ok(found)
}

/// Whether an identity has changed in more than its labels.
fn has_other_permissions(
    draft: &Draft<'_>,
    account: AccountId,
    before: &Identity,
    after: Option<Identity>,
) -> Result<bool, StoreError> {
    let Some(after) = after else { return Ok(true) };
    let changed =
        before.tags.iter().chain(&after.tags).filter(|tag| before.tags.contains(tag) != after.tags.contains(tag));
    let keys: BTreeSet<_> = changed.map(|tag| attributes::key_of(&attributes::of_resource(tag))).collect();

    Ok(*before != Identity { tags: before.tags.clone(), ..after }
        || untested_keys(draft, account, keys.clone())? != keys)
}

fn is_changed<T: Record>(draft: &Draft<'_>, row: &Row<T>) -> Result<bool, StoreError> {
    Ok(draft.now(row.family, &row.key)? != draft.stored(row.family, &row.key)?)
}

//! Pauses the access that the ACLs and tags of objects grant, if some of them may have come back after a change.

use super::{inherit_denials, update};
use crate::{
    access::Ownership,
    apply::{Decision, draft::Draft},
    bookkeeping::BucketState,
    command::ObjectChange,
    copy,
    encryption::{KeyKind, NamedKeyUse},
    format::V15,
    keys,
    record::{BucketId, Object},
    restrictions::{self, Item, ItemKind, Paused, StoredRestriction, guards::Guard},
    version::Marks,
};
use bulkhead_model::{
    AccountId, Epoch, Timestamp,
    restrictions::{Entry, Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

/// The kinds of access that an object with the `old` marks may have in addition.
pub fn differences(old: &Marks, new: &Marks) -> impl Iterator<Item = ItemKind> + use<> {
    let has_lost_grant = old.acl.iter().any(|grant| !new.acl.contains(grant));
    has_lost_grant
        .then_some(ItemKind::ObjectAcls)
        .into_iter()
        .chain((old.tags != new.tags).then_some(ItemKind::ObjectTags))
}

/// The kinds of access that an object may have lost between the `old` state that comes back and the present.
///
/// The present object does not tell, because it may have replaced the old one after such a change.
pub fn possible_losses(old: &Marks) -> impl Iterator<Item = ItemKind> + use<> {
    (!old.acl.is_empty())
        .then_some(ItemKind::ObjectAcls)
        .into_iter()
        .chain([ItemKind::ObjectTags, ItemKind::ObjectProtection])
}

/// Records that an object has lost these kinds of access.
pub fn track(
    draft: &mut Draft<'_>,
    state: &BucketState,
    kinds: impl IntoIterator<Item = ItemKind>,
) -> Result<(), StoreError> {
    if draft.cell_format < V15 || state.owner.is_reserved() {
        return Ok(());
    }
    kinds.into_iter().try_for_each(|kind| impose(draft, state.owner, state.name.clone(), kind))
}

/// A request may withdraw nothing here, and yet override an unsent change or write of the object.
pub fn track_unseen(draft: &mut Draft<'_>, state: &BucketState, change: &ObjectChange) -> Result<(), StoreError> {
    let kind = match change {
        ObjectChange::Acl(_) => ItemKind::ObjectAcls,
        ObjectChange::Tags(_) => ItemKind::ObjectTags,
        ObjectChange::LegalHold(true) | ObjectChange::Retention { retention: Some(_), .. } => {
            ItemKind::ObjectProtection
        }
        ObjectChange::LegalHold(false) | ObjectChange::Retention { .. } | ObjectChange::Restore => return Ok(()),
    };

    let may_have_unsent = restrictions::may_have_unsent(draft.view(), state.owner)?;
    track(draft, state, may_have_unsent.then_some(kind))
}

/// Overwriting an object is another way to make it private or, if its contents stay the same, to change its tags or
/// its KMS key.
pub fn track_overwrite(
    draft: &mut Draft<'_>,
    bucket: BucketId,
    state: &BucketState,
    old: &Object,
    new: &Object,
) -> Result<(), StoreError> {
    // The ETag of an encrypted object changes with every copy.
    let may_be_copy = old.len == new.len;
    let has_new_key = protecting_key(new).is_some() && protecting_key(new) != protecting_key(old);

    // A copy onto itself also overrides unsent changes of the object.
    let has_same_contents = may_be_copy && (old.etag == new.etag || protecting_key(new).is_some());
    if has_same_contents && restrictions::may_have_unsent(draft.view(), state.owner)? {
        let has_acls =
            draft.get(&keys::buckets::access(bucket))?.is_some_and(|access| access.ownership != Ownership::Enforced);
        track(draft, state, has_acls.then_some(ItemKind::ObjectAcls))?;
        track(draft, state, (!new.marks.tags.is_empty()).then_some(ItemKind::ObjectTags))?;
    }

    let kinds = differences(&old.marks, &new.marks).chain(has_new_key.then_some(ItemKind::ObjectProtection));
    track(draft, state, kinds.filter(|kind| may_be_copy || *kind == ItemKind::ObjectAcls))
}

/// The key and context that a reader needs permission for, or must present.
fn protecting_key(object: &Object) -> Option<KeyKind> {
    match &object.encryption.as_ref()?.kind {
        KeyKind::Named(named) => Some(KeyKind::Named(Box::new(NamedKeyUse { version: 0, ..(**named).clone() }))),
        customer @ KeyKind::Customer { .. } => Some(customer.clone()),
        KeyKind::Account => None,
    }
}

pub(super) fn impose(
    draft: &mut Draft<'_>,
    account: AccountId,
    bucket: String,
    kind: ItemKind,
) -> Result<(), StoreError> {
    let Some(epoch) = restrictions::recording_epoch(draft.view(), account)? else { return Ok(()) };
    let subject = if kind == ItemKind::ObjectAcls {
        Subject::ObjectAcls { bucket, epoch }
    } else if kind == ItemKind::ObjectProtection {
        Subject::ObjectProtection { bucket, epoch }
    } else {
        Subject::ObjectTags { bucket, epoch }
    };

    let now = draft.time();
    let row = keys::restrictions::entry(account, &subject);
    let Some(known) = draft.get(&row)? else {
        return update(draft, account, |record| record.impose(subject, now));
    };
    // The record does not grow, so a frequent call need not read all of it.
    let entry = Entry { imposed: now.max(Timestamp(known.entry.imposed.0 + 1)), is_lifted: false };
    draft.put(row, &StoredRestriction { subject, entry, applied: now });
    Ok(())
}

/// A rewind, a restore or a merge has brought back ACLs or tags of these kinds, from the time `target` or later.
pub fn restrict_revived(
    draft: &mut Draft<'_>,
    account: AccountId,
    bucket: &str,
    kinds: &[ItemKind],
    target: Timestamp,
) -> Result<(), StoreError> {
    if kinds.is_empty() {
        return Ok(());
    }
    let since = restrictions::since(draft.view(), account, target)?;
    let mut items = affected(draft, account, &since)?;
    items.retain(|item| item.name == bucket.as_bytes() && kinds.contains(&item.kind));
    pause(draft, account, items)
}

/// Objects from the time `written` come back. If they belonged to an earlier bucket of this name, its policy may have
/// protected them.
pub fn inherit_from_earlier_bucket(draft: &mut Draft<'_>, name: &str, written: Timestamp) -> Result<(), StoreError> {
    let Some(bucket) = draft.get(&keys::buckets::by_name(name))? else { return Ok(()) };
    inherit_denials(draft, bucket.owner, Item::new(ItemKind::BucketAccess, name), bucket.created, written)
}

/// Removes the public grants of a version that another cell has accepted although the bucket blocked them by then.
pub fn remove_blocked_grants(
    draft: &Draft<'_>,
    state: &BucketState,
    marks: &mut Marks,
    written: Timestamp,
) -> Result<(), StoreError> {
    if !marks.acl.is_empty()
        && Guard::BlockPublicAcls.was_on(&restrictions::of(draft.view(), state.owner)?, &state.name, written)
    {
        marks.acl.retain(|grant| !grant.to.is_public());
    }
    Ok(())
}

/// Applies restrictions that the account's objects do not reflect.
pub(super) fn restrict(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Decision<()> {
    let mut items = affected(draft, account, new)?;
    for copy in copies_of_outdated_tags(draft, account, new)? {
        // A deleted bucket cannot be paused, but may come back.
        impose(draft, account, keys::buckets::name(&copy.name)?, copy.kind)?;
        draft.put(keys::restrictions::unreported(account), &());
        items.push(copy);
    }

    for item in items.iter().filter(|item| item.kind == ItemKind::ObjectProtection) {
        if let Some(bucket) = draft.get(&keys::buckets::by_name(&keys::buckets::name(&item.name)?))?
            && bucket.owner == account
            && bucket.mode.object_lock.is_some()
        {
            pause(draft, account, vec![Item::new(ItemKind::ObjectLocks, &item.name)])?;
        }
    }
    Ok(pause(draft, account, items)?)
}

/// Pauses the tags in the destination if those in the source are paused, and otherwise prepares for that.
pub(super) fn record_copy(
    draft: &mut Draft<'_>,
    account: AccountId,
    source: &str,
    destination: &str,
) -> Result<(), StoreError> {
    let Some(epoch) = restrictions::recording_epoch(draft.view(), account)? else { return Ok(()) };
    if !restrictions::is_paused(draft.view(), account, ItemKind::ObjectTags, source)? {
        return super::impose(draft, account, [Subject::copy(source, destination, epoch)]);
    }

    super::impose(draft, account, [Subject::ObjectTags { bucket: destination.into(), epoch }])?;
    pause(draft, account, vec![Item::new(ItemKind::ObjectTags, destination)])
}

/// The buckets to which objects were copied or replicated, directly or not, before the changes of tags in `new` arrived.
fn copies_of_outdated_tags(draft: &Draft<'_>, account: AccountId, new: &Restrictions) -> Result<Vec<Item>, StoreError> {
    let own = restrictions::of(draft.view(), account)?;
    let mut pending = Vec::new();
    for subject in new.imposed() {
        if let Subject::ObjectTags { bucket, epoch } = subject {
            pending.push((bucket.clone(), *epoch));
        }
    }

    let mut found = BTreeSet::new();
    while let Some((source, changed_in)) = pending.pop() {
        for subject in own.imposed() {
            if let Subject::Denial { what, .. } = subject
                && let Some((destination, epoch)) = what.split_once(' ')
                && let Some(epoch) = epoch.parse().ok().map(Epoch).filter(|epoch| *epoch > changed_in)
                && *subject == Subject::copy(&source, destination, epoch)
                && found.insert(destination.to_owned())
            {
                pending.push((destination.into(), changed_in));
            }
        }

        let Some(bucket) = draft.get(&keys::buckets::by_name(&source))?.filter(|bucket| bucket.owner == account) else {
            continue;
        };
        for rule in draft.get(&keys::buckets::replication(bucket.id))?.into_iter().flat_map(|all| all.rules) {
            if found.insert(rule.destination.bucket.clone()) {
                pending.push((rule.destination.bucket, changed_in));
            }
        }
    }
    Ok(found.into_iter().map(|bucket| Item::new(ItemKind::ObjectTags, bucket)).collect())
}

fn affected(draft: &Draft<'_>, account: AccountId, restrictions: &Restrictions) -> Result<Vec<Item>, StoreError> {
    let mut items = Vec::new();
    for subject in restrictions.imposed() {
        if let Subject::ObjectAcls { bucket, .. } = subject {
            items.push(Item::new(ItemKind::ObjectAcls, bucket));
        } else if let Subject::ObjectTags { bucket, .. } = subject {
            items.push(Item::new(ItemKind::ObjectTags, bucket));
        } else if let Subject::ObjectProtection { bucket, .. } = subject {
            items.push(Item::new(ItemKind::ObjectProtection, bucket));
        } else if *subject == Subject::Forgotten {
            for (bucket, _) in copy::buckets(draft.view(), account)? {
                items.extend(
                    [ItemKind::ObjectAcls, ItemKind::ObjectTags, ItemKind::ObjectProtection]
                        .map(|kind| Item::new(kind, &bucket)),
                );
            }
        }
    }
    Ok(items)
}

pub(super) fn pause(draft: &mut Draft<'_>, account: AccountId, items: Vec<Item>) -> Result<(), StoreError> {
    for item in items {
        let bucket = draft.get(&keys::buckets::by_name(&keys::buckets::name(&item.name)?))?;
        if bucket.is_some_and(|bucket| bucket.owner == account) {
            draft.put(keys::restrictions::paused(account, &item), &Paused(item));
        }
    }
    Ok(())
}

pub(super) fn resume(draft: &mut Draft<'_>, account: AccountId, bucket: Option<&str>) -> Result<(), StoreError> {
    for item in restrictions::paused(draft.view(), account)? {
        if item.is_object_access() && bucket.is_none_or(|name| item.name == name.as_bytes()) {
            draft.delete(keys::restrictions::paused(account, &item));

            // A state from the time of the pause still has the outdated ACLs or tags.
            let name = keys::buckets::name(&item.name)?;
            if item.kind == ItemKind::ObjectTags {
                super::impose(draft, account, [restrictions::confirmed_tags(&name)])?;
            }
            impose(draft, account, name, item.kind)?;
        }
    }
    Ok(())
}

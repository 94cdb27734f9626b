//! Pauses the access that object ACLs and tags grant in a bucket, if a failover, restore or rewind may have brought
//! back outdated ACLs or tags. Also reports the buckets whose objects may have lost a change of their encryption key or
//! object lock.
//!
//! There are too many objects to track each one. Each such change is therefore recorded as one *restriction* for the
//! whole bucket. A change is *unsent* if a cell acknowledged it but had not copied it to the standby before a failover.

use super::inherit_denials;
use crate::{
    access::ObjectOwnership,
    account_scan,
    apply::{ApplyResult, transaction::Transaction},
    bookkeeping::BucketState,
    command::ObjectChange,
    encryption::{EncryptionKeyKind, NamedKeyRef},
    format::V15,
    keys,
    record::{BucketId, Object},
    restrictions::{self, ConfigItem, ConfigItemKind, PausedItem, StoredRestriction, safeguards::BucketSafeguard},
    version::VersionAttributes,
};
use bulkhead_model::{
    AccountId, Epoch, Timestamp,
    restrictions::{Restriction, RestrictionState, Restrictions},
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

/// Returns the kinds of access that the `old` attributes may grant and the `new` attributes do not.
pub fn withdrawn_access_kinds(
    old: &VersionAttributes,
    new: &VersionAttributes,
) -> impl Iterator<Item = ConfigItemKind> + use<> {
    let has_removed_grant = old.acl.iter().any(|grant| !new.acl.contains(grant));
    has_removed_grant
        .then_some(ConfigItemKind::ObjectAcls)
        .into_iter()
        .chain((old.tags != new.tags).then_some(ConfigItemKind::ObjectTags))
}

/// Returns the kinds of access that the tenant may have withdrawn from an object since it had the `old` attributes,
/// which are being restored.
///
/// Comparing with the current object is not enough, because the tenant may have withdrawn the access first and
/// overwritten the object later.
pub fn possibly_withdrawn_access_kinds(old: &VersionAttributes) -> impl Iterator<Item = ConfigItemKind> + use<> {
    (!old.acl.is_empty())
        .then_some(ConfigItemKind::ObjectAcls)
        .into_iter()
        .chain([ConfigItemKind::ObjectTags, ConfigItemKind::LostKeyOrLockChange])
}

/// Records, as restrictions of the whole bucket, that an object's ACL, tags, encryption key or lock has changed.
/// `kinds` specifies which.
pub fn record_bucket_restrictions(
    transaction: &mut Transaction<'_>,
    state: &BucketState,
    kinds: impl IntoIterator<Item = ConfigItemKind>,
) -> Result<(), StoreError> {
    if transaction.cell_format < V15 || state.owner.is_reserved_for_testing() {
        return Ok(());
    }
    kinds.into_iter().try_for_each(|kind| impose_bucket_restriction(transaction, state.owner, state.name.clone(), kind))
}

/// Records a restriction for `change` if the account may have unsent writes. The change may withdraw access that an
/// unsent write granted, even if it withdraws none in this cell.
pub fn track_override_of_unsent_writes(
    transaction: &mut Transaction<'_>,
    state: &BucketState,
    change: &ObjectChange,
) -> Result<(), StoreError> {
    let kind = match change {
        ObjectChange::Acl(_) => ConfigItemKind::ObjectAcls,
        ObjectChange::Tags(_) => ConfigItemKind::ObjectTags,
        ObjectChange::LegalHold(true) | ObjectChange::Retention { retention: Some(_), .. } => {
            ConfigItemKind::LostKeyOrLockChange
        }
        ObjectChange::LegalHold(false) | ObjectChange::Retention { .. } | ObjectChange::RestoreObject => return Ok(()),
    };

    let may_have_unsent_writes = restrictions::may_have_unsent_writes(transaction.view_before_command(), state.owner)?;
    record_bucket_restrictions(transaction, state, may_have_unsent_writes.then_some(kind))
}

/// Records the access that an overwrite withdraws. Overwriting an object is another way to make it private or, if its
/// contents stay the same, to change its tags or its KMS key.
pub fn track_overwrite(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    state: &BucketState,
    old: &Object,
    new: &Object,
) -> Result<(), StoreError> {
    // Use the size to detect a possible copy of the same object. ETags cannot be used, because an encrypted object gets
    // a new one with every copy.
    let may_be_same_object = old.len == new.len;
    let has_new_encryption_key = access_limiting_encryption_key(new).is_some()
        && access_limiting_encryption_key(new) != access_limiting_encryption_key(old);

    // Copying an object onto itself also replaces any unsent ACL or tags of the object, so record that it may have
    // withdrawn access.
    let may_have_same_contents =
        may_be_same_object && (old.etag == new.etag || access_limiting_encryption_key(new).is_some());
    if may_have_same_contents {
        let has_acls = transaction
            .get(&keys::buckets::access(bucket))?
            .is_some_and(|access| access.ownership != ObjectOwnership::BucketOwnerEnforced);
        let has_tags = !new.attributes.tags.is_empty();

        // The search for unsent writes comes last, because it needs two cursors.
        if (has_acls || has_tags)
            && restrictions::may_have_unsent_writes(transaction.view_before_command(), state.owner)?
        {
            record_bucket_restrictions(transaction, state, has_acls.then_some(ConfigItemKind::ObjectAcls))?;
            record_bucket_restrictions(transaction, state, has_tags.then_some(ConfigItemKind::ObjectTags))?;
        }
    }

    let kinds = withdrawn_access_kinds(&old.attributes, &new.attributes)
        .chain(has_new_encryption_key.then_some(ConfigItemKind::LostKeyOrLockChange));
    record_bucket_restrictions(
        transaction,
        state,
        kinds.filter(|kind| may_be_same_object || *kind == ConfigItemKind::ObjectAcls),
    )
}

/// Returns the key that limits who can read the object: a KMS key with its encryption context, or an SSE-C key. The
/// version of a KMS key is ignored.
fn access_limiting_encryption_key(object: &Object) -> Option<EncryptionKeyKind> {
    match &object.encryption.as_ref()?.key_kind {
        EncryptionKeyKind::Named(named_key) => {
            Some(EncryptionKeyKind::Named(Box::new(NamedKeyRef { version: 0, ..(**named_key).clone() })))
        }
        customer_key @ EncryptionKeyKind::Customer { .. } => Some(customer_key.clone()),
        EncryptionKeyKind::Account => None,
    }
}

pub(super) fn impose_bucket_restriction(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: String,
    kind: ConfigItemKind,
) -> Result<(), StoreError> {
    let Some(epoch) = restrictions::epoch_for_new_restrictions(transaction.view_before_command(), account)? else {
        return Ok(());
    };
    let restriction = if kind == ConfigItemKind::ObjectAcls {
        Restriction::RevokedObjectAclGrant { bucket, epoch }
    } else if kind == ConfigItemKind::LostKeyOrLockChange {
        Restriction::ObjectKeyOrLockChange { bucket, epoch }
    } else {
        Restriction::ChangedObjectTags { bucket, epoch }
    };

    let now = transaction.time();
    let row = keys::restrictions::entry(account, &restriction);
    let Some(existing) = transaction.get(&row)? else {
        return super::impose(transaction, account, [restriction]);
    };

    // Update the existing entry directly. This case is frequent and adds no entry, so there is no need to load all
    // restrictions and enforce their size limit.
    let state = RestrictionState { imposed_at: now.max(Timestamp(existing.state.imposed_at.0 + 1)), is_lifted: false };
    transaction.put(row, &StoredRestriction { restriction, state, applied_at: now });
    Ok(())
}

/// Called after a rewind, a restore or a merge of unsent writes has brought back objects as they were at `target_time`.
/// Pauses each kind of access in `kinds` that the tenant has withdrawn in the bucket since then.
pub fn pause_restored_object_access(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    kinds: &[ConfigItemKind],
    target_time: Timestamp,
) -> Result<(), StoreError> {
    if kinds.is_empty() {
        return Ok(());
    }
    let recent_restrictions = restrictions::load_since(transaction.view_before_command(), account, target_time)?;
    let mut items = affected_items(transaction, account, &recent_restrictions)?;
    items.retain(|item| item.name == bucket.as_bytes() && kinds.contains(&item.kind));
    pause_items(transaction, account, items)
}

/// Called when objects from the time `written_at` are restored. If they belonged to an earlier bucket of this name,
/// that bucket's policy may have protected them, so its denials are applied.
pub fn inherit_earlier_bucket_denials(
    transaction: &mut Transaction<'_>,
    name: &str,
    written_at: Timestamp,
) -> Result<(), StoreError> {
    let Some(bucket) = transaction.get(&keys::buckets::by_name(name))? else { return Ok(()) };
    inherit_denials(
        transaction,
        bucket.owner,
        ConfigItem::new(ConfigItemKind::BucketAccess, name),
        bucket.created_at,
        written_at,
    )
}

/// Removes the public grants from a version that another cell accepted, if `BlockPublicAcls` was already enabled for
/// the bucket when the version was written.
pub fn remove_blocked_public_grants(
    transaction: &Transaction<'_>,
    state: &BucketState,
    attributes: &mut VersionAttributes,
    written_at: Timestamp,
) -> Result<(), StoreError> {
    if !attributes.acl.is_empty()
        && BucketSafeguard::BlockPublicAcls.was_enabled_at(
            &restrictions::load(transaction.view_before_command(), state.owner)?,
            &state.name,
            written_at,
        )
    {
        attributes.acl.retain(|grant| !grant.grantee.is_public());
    }
    Ok(())
}

/// Pauses the object access that `new_restrictions` affect, because the account's objects may still have the ACLs, tags
/// or locks from before those restrictions.
pub(super) fn pause_affected_access(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
) -> ApplyResult<()> {
    let mut items = affected_items(transaction, account, new_restrictions)?;
    for destination_item in buckets_with_outdated_tags(transaction, account, new_restrictions)? {
        // Also record a restriction. If the bucket has been deleted, tag-based access to its objects cannot be paused
        // now, but must be paused if the bucket is restored.
        impose_bucket_restriction(
            transaction,
            account,
            keys::buckets::parse_name(&destination_item.name)?,
            destination_item.kind,
        )?;
        transaction.put(keys::restrictions::unreported_changes_marker(account), &());
        items.push(destination_item);
    }

    for item in items.iter().filter(|item| item.kind == ConfigItemKind::LostKeyOrLockChange) {
        if let Some(bucket) = transaction.get(&keys::buckets::by_name(&keys::buckets::parse_name(&item.name)?))?
            && bucket.owner == account
            && bucket.mode.object_lock.is_some()
        {
            pause_items(transaction, account, vec![ConfigItem::new(ConfigItemKind::LostObjectLocks, &item.name)])?;
        }
    }

    Ok(pause_items(transaction, account, items)?)
}

/// Handles the copying of objects from one bucket to another. If access through the source's object tags is paused,
/// pauses it for the destination too. Otherwise records that objects were copied, so that the destination is included
/// if the source is paused later.
pub(super) fn record_object_copy(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    source: &str,
    destination: &str,
) -> Result<(), StoreError> {
    let Some(epoch) = restrictions::epoch_for_new_restrictions(transaction.view_before_command(), account)? else {
        return Ok(());
    };
    if !restrictions::is_paused(transaction.view_before_command(), account, ConfigItemKind::ObjectTags, source)? {
        return super::impose(
            transaction,
            account,
            [Restriction::for_copy_between_buckets(source, destination, epoch)],
        );
    }

    super::impose(transaction, account, [Restriction::ChangedObjectTags { bucket: destination.into(), epoch }])?;
    pause_items(transaction, account, vec![ConfigItem::new(ConfigItemKind::ObjectTags, destination)])
}

/// Returns the buckets to which objects were copied or replicated, directly or indirectly, before the tag changes in
/// `new_restrictions` arrived.
fn buckets_with_outdated_tags(
    transaction: &Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
) -> Result<Vec<ConfigItem>, StoreError> {
    let local_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    let mut buckets_to_visit = Vec::new();
    for restriction in new_restrictions.imposed() {
        if let Restriction::ChangedObjectTags { bucket, epoch } = restriction {
            buckets_to_visit.push((bucket.clone(), *epoch));
        }
    }

    let mut destinations = BTreeSet::new();
    while let Some((source, change_epoch)) = buckets_to_visit.pop() {
        for restriction in local_restrictions.imposed() {
            // A copy between buckets is stored as a `Denial` entry whose description is "DESTINATION EPOCH".
            if let Restriction::Denial { description: copy_entry_text, .. } = restriction
                && let Some((destination, epoch)) = copy_entry_text.split_once(' ')
                && let Some(epoch) = epoch.parse().ok().map(Epoch).filter(|epoch| *epoch > change_epoch)
                && *restriction == Restriction::for_copy_between_buckets(&source, destination, epoch)
                && destinations.insert(destination.to_owned())
            {
                buckets_to_visit.push((destination.into(), change_epoch));
            }
        }

        let Some(bucket) = transaction.get(&keys::buckets::by_name(&source))?.filter(|bucket| bucket.owner == account)
        else {
            continue;
        };

        for rule in transaction
            .get(&keys::buckets::replication(bucket.id))?
            .into_iter()
            .flat_map(|replication| replication.rules)
        {
            if destinations.insert(rule.destination.bucket.clone()) {
                buckets_to_visit.push((rule.destination.bucket, change_epoch));
            }
        }
    }

    Ok(destinations.into_iter().map(|bucket| ConfigItem::new(ConfigItemKind::ObjectTags, bucket)).collect())
}

fn affected_items(
    transaction: &Transaction<'_>,
    account: AccountId,
    restrictions: &Restrictions,
) -> Result<Vec<ConfigItem>, StoreError> {
    let mut items = Vec::new();
    for restriction in restrictions.imposed() {
        if let Restriction::RevokedObjectAclGrant { bucket, .. } = restriction {
            items.push(ConfigItem::new(ConfigItemKind::ObjectAcls, bucket));
        } else if let Restriction::ChangedObjectTags { bucket, .. } = restriction {
            items.push(ConfigItem::new(ConfigItemKind::ObjectTags, bucket));
        } else if let Restriction::ObjectKeyOrLockChange { bucket, .. } = restriction {
            items.push(ConfigItem::new(ConfigItemKind::LostKeyOrLockChange, bucket));
        } else if *restriction == Restriction::EvictionMarker {
            for (bucket, _) in account_scan::buckets(transaction.view_before_command(), account)? {
                items.extend(
                    [ConfigItemKind::ObjectAcls, ConfigItemKind::ObjectTags, ConfigItemKind::LostKeyOrLockChange]
                        .map(|kind| ConfigItem::new(kind, &bucket)),
                );
            }
        }
    }

    Ok(items)
}

pub(super) fn pause_items(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    items: Vec<ConfigItem>,
) -> Result<(), StoreError> {
    for item in items {
        let bucket = transaction.get(&keys::buckets::by_name(&keys::buckets::parse_name(&item.name)?))?;
        if bucket.is_some_and(|bucket| bucket.owner == account) {
            transaction.put(keys::restrictions::paused_item(account, &item), &PausedItem(item));
        }
    }
    Ok(())
}

pub(super) fn resume_object_access(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: Option<&str>,
) -> Result<(), StoreError> {
    for item in restrictions::paused_config_items(transaction.view_before_command(), account)? {
        if item.is_object_acls_or_tags() && bucket.is_none_or(|name| item.name == name.as_bytes()) {
            transaction.delete(keys::restrictions::paused_item(account, &item));

            // Record the restriction again at the current time. A later restore to a time during the pause would bring
            // back the outdated ACLs or tags, and must pause the bucket again.
            let name = keys::buckets::parse_name(&item.name)?;
            if item.kind == ConfigItemKind::ObjectTags {
                super::impose(transaction, account, [restrictions::tag_access_resumed_marker(&name)])?;
            }
            impose_bucket_restriction(transaction, account, name, item.kind)?;
        }
    }

    Ok(())
}

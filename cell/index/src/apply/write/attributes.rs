//! Changes the tags, locks and ACL of a version, either at its owner's request or because S3 replication copies them
//! from the source version to its replica. The bucket's usage does not change.

use super::{
    ObjectRef, named_keys, newest_delete_marker, provisional_replica_retention, replication_status,
    with_default_retention, with_version_id,
};
use crate::{
    apply::{ApplyResult, locks, restrictions, transaction::Transaction, usage},
    bookkeeping::BucketState,
    command::{CommandResponse, ObjectChange, Rejection},
    format::V15,
    keys::{Row, objects, versions},
    notification::{Kind, ObjectEvent},
    record::Object,
    replication::{ReplicationCandidate, ReplicationStatus, tags_digest},
    restrictions::ConfigItemKind,
    unsent::VersionLocks,
    version::{ClientVersionId, VersionAttributes},
    version_lookup::{self, StoredVersion},
};
use bulkhead_model::Timestamp;

/// How the legal hold of a source version is applied to its replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LegalHoldPolicy {
    /// The source can remove only a hold that was replicated from it, and not one that the replica's owner has placed.
    KeepReplicaOwnerHold,
    /// The source's value replaces the replica's. Commands of cell format version 13 use this policy.
    Overwrite,
}

impl LegalHoldPolicy {
    /// Returns the status of a replica whose legal hold was copied from its source.
    pub(super) fn replica_status(self, has_legal_hold: bool) -> ReplicationStatus {
        if self == Self::KeepReplicaOwnerHold && has_legal_hold {
            ReplicationStatus::ReplicaWithSourceLegalHold
        } else {
            ReplicationStatus::Replica
        }
    }
}

/// Makes a change that the bucket's owner has requested.
pub(in crate::apply) fn change_attributes(
    transaction: &mut Transaction<'_>,
    object_ref: ObjectRef<'_>,
    version_id: Option<ClientVersionId>,
    change: ObjectChange,
) -> ApplyResult {
    let state = usage::load_bucket_state(transaction, object_ref.bucket)?;
    if state.mode.object_lock.is_none() && matches!(change, ObjectChange::Retention { .. } | ObjectChange::LegalHold(_))
    {
        return Err(Rejection::ObjectLockNotEnabled.into());
    }

    let stored_version = match version_id {
        None => match transaction.get(&objects::row(object_ref.bucket, object_ref.key))? {
            Some(object) => StoredVersion::Current(object),
            None => {
                StoredVersion::DeleteMarker(newest_delete_marker(transaction, object_ref)?.ok_or(Rejection::NoSuchKey)?)
            }
        },
        Some(version_id) => version_lookup::find_version(transaction, object_ref.bucket, object_ref.key, version_id)?
            .ok_or(Rejection::NoSuchVersion)?,
    };

    let version = stored_version.version();
    let (row, mut object) =
        row_and_object(object_ref, stored_version).ok_or(Rejection::IsDeleteMarker { version, is_current: false })?;
    if change == ObjectChange::RestoreObject {
        let event = |kind| ObjectEvent::for_object(kind, object_ref.key, &object);
        transaction.record_event(object_ref.bucket, || event(Kind::RestoreRequested));
        transaction.record_event(object_ref.bucket, || ObjectEvent {
            storage_class: Some(object.headers.storage_class()),
            ..event(Kind::RestoreCompleted)
        });
        return Ok(with_version_id(state.mode.versioning, &object, CommandResponse::Ok));
    }

    // Replicate the change, unless it is an ACL change, the version is itself a replica, or the version predates the
    // replication rules.
    let should_replicate =
        !matches!(change, ObjectChange::Acl(_)) && object.replication_status.is_some_and(|status| !status.is_replica());
    if let Some(status) = object.replication_status.as_mut().filter(|status| status.is_replica()) {
        // Record that the replica's owner has changed the legal hold or the tags, so that replication does not
        // overwrite the change.
        let owner_takes_over_legal_hold = status.has_source_legal_hold() && change == ObjectChange::LegalHold(true);
        restrictions::objects::record_bucket_restrictions(
            transaction,
            &state,
            owner_takes_over_legal_hold.then_some(ConfigItemKind::LostKeyOrLockChange),
        )?;

        let has_source_legal_hold = status.has_source_legal_hold() && !matches!(change, ObjectChange::LegalHold(_));
        let is_retagged = matches!(change, ObjectChange::Tags(_)) && transaction.cell_format >= V15;
        let source_tags_digest =
            status.source_tags_digest().or(is_retagged.then(|| tags_digest(&object.attributes.tags)));
        *status = ReplicationStatus::for_replica(has_source_legal_hold, source_tags_digest);
    }

    if matches!(change, ObjectChange::Retention { .. }) {
        object.provisional_retention = None;
    }

    let old_attributes = object.attributes.clone();
    restrictions::objects::track_override_of_unsent_writes(transaction, &state, &change)?;
    apply_change(&mut object.attributes, change, transaction.expiry_time())?;
    if should_replicate {
        object.replication_status = replication_status(
            transaction,
            (object_ref.bucket, &state),
            ReplicationCandidate::object(object_ref.key, &object),
        )?
        .or(object.replication_status);

        // Record a new legal hold as a change of tags too. If a recovery loses the legal hold, replicating the
        // version's tags would also remove it from the replica.
        let has_new_legal_hold = object.attributes.has_legal_hold && !old_attributes.has_legal_hold;
        restrictions::objects::record_bucket_restrictions(
            transaction,
            &state,
            has_new_legal_hold.then_some(ConfigItemKind::ObjectTags),
        )?;
    }

    store_changed_version(transaction, (object_ref, &state), row, &object, &old_attributes)?;
    Ok(with_version_id(state.mode.versioning, &object, CommandResponse::Ok))
}

/// Copies the tags and locks of the source version to an existing replica, as far as the replica's own locks allow.
pub(in crate::apply) fn update_replica(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, &BucketState),
    stored_version: StoredVersion,
    source: Object,
    legal_hold_policy: LegalHoldPolicy,
) -> ApplyResult<()> {
    let is_retention_provisional = provisional_replica_retention(transaction, state, &source).is_some();
    let VersionAttributes { tags, retention, has_legal_hold, .. } =
        with_default_retention(state, source.attributes, source.modified_at)?;
    let (row, mut replica) = row_and_object(object_ref, stored_version).ok_or(Rejection::InvalidImport)?;
    let Some(status) = replica.replication_status.filter(|status| status.is_replica() && replica.etag == source.etag)
    else {
        return Err(Rejection::InvalidImport.into());
    };
    let now = transaction.expiry_time();
    let old_attributes = replica.attributes.clone();
    let unchanged_source_tags_digest = status.source_tags_digest().filter(|digest| *digest == tags_digest(&tags));
    if unchanged_source_tags_digest.is_none() {
        apply_change(&mut replica.attributes, ObjectChange::Tags(tags), now)?;
    }

    // The replica was created with the provisional retention, and may have had it corrected since.
    if !is_retention_provisional {
        replica.provisional_retention = None;
        let change = ObjectChange::Retention { retention, bypass_governance: false };
        match apply_change(&mut replica.attributes, change, now) {
            // If the source's retention would shorten the replica's, keep the replica's.
            Ok(()) | Err(Rejection::ObjectLocked { .. }) => {}
            Err(rejection) => return Err(rejection.into()),
        }
    }

    let has_owner_legal_hold = replica.attributes.has_legal_hold && !status.has_source_legal_hold();
    if !has_owner_legal_hold || legal_hold_policy == LegalHoldPolicy::Overwrite {
        apply_change(&mut replica.attributes, ObjectChange::LegalHold(has_legal_hold), now)?;
    }

    let has_source_legal_hold =
        !has_owner_legal_hold && legal_hold_policy.replica_status(has_legal_hold).has_source_legal_hold();
    replica.replication_status =
        Some(ReplicationStatus::for_replica(has_source_legal_hold, unchanged_source_tags_digest));
    store_changed_version(transaction, (object_ref, state), row, &replica, &old_attributes)
}

fn apply_change(attributes: &mut VersionAttributes, change: ObjectChange, now: Timestamp) -> Result<(), Rejection> {
    match change {
        ObjectChange::Tags(tags) => attributes.tags = tags,
        ObjectChange::LegalHold(is_on) => attributes.has_legal_hold = is_on,
        ObjectChange::Acl(grants) => attributes.acl = grants,
        ObjectChange::RestoreObject => {}
        ObjectChange::Retention { retention, bypass_governance } => {
            locks::check_retention_change(attributes.retention, retention, now, bypass_governance)?;
            attributes.retention = retention;
        }
    }

    Ok(())
}

fn store_changed_version(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, &BucketState),
    row: Row<Object>,
    object: &Object,
    old_attributes: &VersionAttributes,
) -> ApplyResult<()> {
    named_keys::postpone_key_deletion_if_locked(transaction, state.owner, object)?;
    restrictions::objects::record_bucket_restrictions(
        transaction,
        state,
        restrictions::objects::withdrawn_access_kinds(old_attributes, &object.attributes),
    )?;

    if !VersionLocks::from_attributes(old_attributes, transaction.expiry_time())
        .covers(VersionLocks::from_attributes(&object.attributes, transaction.expiry_time()))
    {
        restrictions::objects::record_bucket_restrictions(transaction, state, [ConfigItemKind::LostKeyOrLockChange])?;
    }

    transaction.put(row, object);
    let VersionAttributes { tags, retention, acl, .. } = &object.attributes;
    for (has_changed, kind) in [
        (*tags != old_attributes.tags, if tags.is_empty() { Kind::TagsDeleted } else { Kind::TagsPut }),
        (*retention != old_attributes.retention, Kind::RetentionPut),
        (*acl != old_attributes.acl, Kind::AclPut),
    ] {
        if has_changed {
            transaction.record_event(object_ref.bucket, || ObjectEvent::for_object(kind, object_ref.key, object));
        }
    }

    Ok(())
}

/// Returns a version's row and its object, or `None` for a delete marker.
pub(in crate::apply) fn row_and_object(
    object_ref: ObjectRef<'_>,
    stored_version: StoredVersion,
) -> Option<(Row<Object>, Object)> {
    match stored_version {
        StoredVersion::Current(object) => Some((objects::row(object_ref.bucket, object_ref.key), object)),
        StoredVersion::Noncurrent(object) => {
            Some((versions::object(object_ref.bucket, object_ref.key, object.version().id), object))
        }
        StoredVersion::DeleteMarker(_) => None,
    }
}

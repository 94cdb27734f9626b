//! Adds and deletes the versions of a key.
//!
//! The current object is in the column family `objects`, so that a GET is one lookup and a listing never encounters old
//! versions. All other versions are in the column family `versions`. A key without a current object has a delete marker
//! as its newest version, or no versions at all.

use super::ObjectRef;
use crate::{
    apply::{ApplyResult, blobs, dates, locks, transaction::Transaction},
    bookkeeping::BucketState,
    command::{DeleteResult, Rejection},
    keys::{
        objects,
        versions::{self, VersionRowKind},
    },
    record::{Object, Usage},
    replication::ReplicationStatus,
    restrictions::{ConfigItemKind, is_bucket_config_paused},
    version::{ClientVersionId, DeleteMarker, Version, VersionId, VersionName, Versioning},
    version_lookup::{self, StoredVersion},
};
use bulkhead_model::Timestamp;

/// The result of preparing a key for a new version.
pub(super) struct NewVersion {
    /// `None` in a bucket without versioning.
    pub version: Option<Version>,
    /// The usage of the version that the new one replaces, if that was deleted.
    pub removed_usage: Usage,
}

/// Prepares a key for a new current version. The previous current version becomes noncurrent, or is deleted if both are
/// `null` versions. Its row in `objects` remains, and the caller must overwrite or delete it.
pub(super) fn prepare_new_version(
    transaction: &mut Transaction<'_>,
    state: &mut BucketState,
    object_ref: ObjectRef<'_>,
    current: Option<&Object>,
) -> ApplyResult<NewVersion> {
    let versioning = state.mode.versioning;
    let written_at = time_for_new_version(transaction, versioning, object_ref, current)?;
    let removed_usage = match current {
        Some(current) if versioning == Versioning::Never => {
            return Ok(NewVersion {
                version: None,
                removed_usage: check_locks_and_release(transaction, current, false)?,
            });
        }
        None if versioning == Versioning::Never => {
            return Ok(NewVersion { version: None, removed_usage: Usage::default() });
        }
        Some(current) if versioning == Versioning::Suspended && current.version().is_null() => {
            check_locks_and_release(transaction, current, false)?
        }
        current => {
            if let Some(current) = current {
                store_noncurrent(transaction, object_ref, current);
            }
            if versioning == Versioning::Suspended {
                remove_noncurrent_null_version(transaction, object_ref)?
            } else {
                Usage::default()
            }
        }
    };

    state.version_counter += 1;
    let id = VersionId::new(written_at, state.version_counter);
    let name = if versioning == Versioning::Suspended { VersionName::Null } else { VersionName::Own };
    Ok(NewVersion { version: Some(Version { id, name }), removed_usage })
}

/// Returns the time in the id of a key's next version. It is the present, unless a wrong clock has given the key's
/// newest version a later one.
fn time_for_new_version(
    transaction: &Transaction<'_>,
    versioning: Versioning,
    object_ref: ObjectRef<'_>,
    current: Option<&Object>,
) -> ApplyResult<Timestamp> {
    let now = transaction.time();
    if versioning == Versioning::Never || transaction.cell_state.dates.latest_version_time <= now {
        return Ok(now);
    }

    let newest_version = match current {
        Some(current) => Some(current.version()),
        None => newest_delete_marker(transaction, object_ref)?,
    };
    Ok(newest_version.map_or(now, |version| version.id.written_at().max(now)))
}

/// Prepares a key for a version that already has an id (a replica or an unsent write), and ensures that later writes
/// get higher ids. Returns whether it is the newest version of its key. If so, the current object has become
/// noncurrent.
pub(super) fn prepare_version_with_given_id(
    transaction: &mut Transaction<'_>,
    state: &mut BucketState,
    object_ref: ObjectRef<'_>,
    id: VersionId,
) -> ApplyResult<bool> {
    if state.mode.versioning != Versioning::Enabled {
        return Err(Rejection::InvalidImport.into());
    }
    if transaction.time() < id.written_at() && !dates::is_from_wrong_clock(transaction, id.written_at()) {
        return Err(Rejection::ClockBehind.into());
    }

    dates::track_version_id(transaction, id);
    state.version_counter = state.version_counter.max(id.number());
    let row = objects::row(object_ref.bucket, object_ref.key);
    let Some(current) = transaction.get(&row)? else {
        return Ok(newest_delete_marker(transaction, object_ref)?.is_none_or(|marker| marker.id < id));
    };
    let is_newest = current.version().id < id;
    if is_newest {
        store_noncurrent(transaction, object_ref, &current);
        transaction.delete(row);
    }
    Ok(is_newest)
}

/// Returns the newest delete marker of a key that has no current object, or `None` if the key has no versions.
pub(in crate::apply) fn newest_delete_marker(
    transaction: &Transaction<'_>,
    object_ref: ObjectRef<'_>,
) -> ApplyResult<Option<Version>> {
    let key_prefix = versions::versions_prefix(object_ref.bucket, object_ref.key);
    let Some(row) = transaction.first_key(versions::FAMILY, &key_prefix, &key_prefix)? else { return Ok(None) };
    let VersionRowKind::DeleteMarker(id) = versions::parse_key(&row)?.1 else { return Ok(None) };
    let marker = transaction.get(&versions::delete_marker(object_ref.bucket, object_ref.key, id))?;
    Ok(Some(Version { id, name: marker.unwrap_or_default().name }))
}

/// Deletes like a DELETE without a version id: removes the object in a bucket without versioning, and otherwise adds a
/// delete marker. Also returns the number of added markers and the removed usage.
pub(super) fn delete_current(
    transaction: &mut Transaction<'_>,
    state: &mut BucketState,
    object_ref: ObjectRef<'_>,
    current: Option<&Object>,
) -> ApplyResult<(DeleteResult, u64, Usage)> {
    let NewVersion { version, removed_usage } = prepare_new_version(transaction, state, object_ref, current)?;
    if current.is_some() {
        transaction.delete(objects::row(object_ref.bucket, object_ref.key));
    }

    let Some(version) = version else { return Ok((DeleteResult::default(), 0, removed_usage)) };
    store_delete_marker(transaction, object_ref, version, None);
    Ok((DeleteResult { version: Some(version.client_version_id()), is_delete_marker: true }, 1, removed_usage))
}

/// Deletes a version permanently, if `check_preconditions` allows it. The next older version may become current.
/// Deleting a version that does not exist succeeds.
pub(super) fn delete_version(
    transaction: &mut Transaction<'_>,
    object_ref: ObjectRef<'_>,
    version_id: ClientVersionId,
    bypass_governance: bool,
    check_preconditions: impl FnOnce(Option<&Object>) -> Result<(), Rejection>,
) -> ApplyResult<(DeleteResult, Usage)> {
    let delete_result = |is_marker| DeleteResult { version: Some(version_id), is_delete_marker: is_marker };
    let stored_version = version_lookup::find_version(transaction, object_ref.bucket, object_ref.key, version_id)?;
    // Refuse to delete any version while the bucket's object locks await an operator's review, because a recovery may
    // have lost the version's lock.
    if matches!(stored_version, Some(StoredVersion::Current(_) | StoredVersion::Noncurrent(_)))
        && is_bucket_config_paused(
            transaction.view_before_command(),
            object_ref.bucket,
            ConfigItemKind::LostObjectLocks,
        )?
    {
        return Err(Rejection::ObjectLocked { until: None }.into());
    }

    match stored_version {
        None => {
            check_preconditions(None)?;
            Ok((delete_result(false), Usage::default()))
        }
        Some(StoredVersion::Current(object)) => {
            check_preconditions(Some(&object))?;
            let removed_usage = check_locks_and_release(transaction, &object, bypass_governance)?;
            transaction.delete(objects::row(object_ref.bucket, object_ref.key));
            promote_to_current(
                transaction,
                object_ref,
                &versions::seek_key_older_than(object_ref.bucket, object_ref.key, object.version().id),
            )?;

            Ok((delete_result(false), removed_usage))
        }
        Some(StoredVersion::Noncurrent(object)) => {
            check_preconditions(Some(&object))?;
            let removed_usage = check_locks_and_release(transaction, &object, bypass_governance)?;
            transaction.delete(versions::object(object_ref.bucket, object_ref.key, object.version().id));
            remove_pointer(transaction, object_ref, object.version());
            Ok((delete_result(false), removed_usage))
        }
        Some(StoredVersion::DeleteMarker(version)) => {
            check_preconditions(None)?;
            remove_delete_marker(transaction, object_ref, version)?;
            Ok((delete_result(true), Usage { bytes: 0, objects: 1 }))
        }
    }
}

/// Deletes a marker. If it was the newest version, the next older version becomes current.
fn remove_delete_marker(
    transaction: &mut Transaction<'_>,
    object_ref: ObjectRef<'_>,
    version: Version,
) -> ApplyResult<()> {
    transaction.delete(versions::delete_marker(object_ref.bucket, object_ref.key, version.id));
    remove_pointer(transaction, object_ref, version);
    if transaction.get(&objects::row(object_ref.bucket, object_ref.key))?.is_none() {
        promote_to_current(transaction, object_ref, &versions::versions_prefix(object_ref.bucket, object_ref.key))?;
    }
    Ok(())
}

/// Makes the first version at or after the row key `from` current, unless it is a delete marker.
fn promote_to_current(transaction: &mut Transaction<'_>, object_ref: ObjectRef<'_>, from: &[u8]) -> ApplyResult<()> {
    let key_prefix = versions::versions_prefix(object_ref.bucket, object_ref.key);
    let Some(row) = transaction.first_key(versions::FAMILY, from, &key_prefix)? else { return Ok(()) };
    let VersionRowKind::Object(id) = versions::parse_key(&row)?.1 else { return Ok(()) };
    let row = versions::object(object_ref.bucket, object_ref.key, id);
    if let Some(object) = transaction.get(&row)? {
        transaction.delete(row);
        remove_pointer(transaction, object_ref, object.version());
        transaction.put(objects::row(object_ref.bucket, object_ref.key), &object);
    }

    Ok(())
}

/// Stores an object among the noncurrent versions.
pub(super) fn store_noncurrent(transaction: &mut Transaction<'_>, object_ref: ObjectRef<'_>, object: &Object) {
    let version = object.version();
    transaction.put(versions::object(object_ref.bucket, object_ref.key, version.id), object);
    store_pointer(transaction, object_ref, version);
}

pub(super) fn store_delete_marker(
    transaction: &mut Transaction<'_>,
    object_ref: ObjectRef<'_>,
    version: Version,
    replication_status: Option<ReplicationStatus>,
) {
    let now = transaction.time();
    let corrected_date = dates::is_from_wrong_clock(transaction, version.id.written_at()).then_some(now);
    let marker = DeleteMarker { name: version.name, replication_status, corrected_date };
    transaction.put(versions::delete_marker(object_ref.bucket, object_ref.key, version.id), &marker);
    store_pointer(transaction, object_ref, version);
}

fn store_pointer(transaction: &mut Transaction<'_>, object_ref: ObjectRef<'_>, version: Version) {
    if let Some(row) = versions::pointer(object_ref.bucket, object_ref.key, version.name) {
        transaction.put(row, &version.id);
    }
}

/// Deletes the key's `null` version if it is noncurrent, and returns the freed usage.
fn remove_noncurrent_null_version(transaction: &mut Transaction<'_>, object_ref: ObjectRef<'_>) -> ApplyResult<Usage> {
    let pointer_row = versions::null_version_pointer(object_ref.bucket, object_ref.key);
    let Some(id) = transaction.get(&pointer_row)? else { return Ok(Usage::default()) };
    transaction.delete(pointer_row);
    match version_lookup::find_noncurrent(transaction, object_ref.bucket, object_ref.key, id)? {
        Some(StoredVersion::Noncurrent(object) | StoredVersion::Current(object)) => {
            let removed_usage = check_locks_and_release(transaction, &object, false)?;
            transaction.delete(versions::object(object_ref.bucket, object_ref.key, id));
            Ok(removed_usage)
        }
        Some(StoredVersion::DeleteMarker(_)) => {
            transaction.delete(versions::delete_marker(object_ref.bucket, object_ref.key, id));
            Ok(Usage { bytes: 0, objects: 1 })
        }
        None => Ok(Usage::default()),
    }
}

fn remove_pointer(transaction: &mut Transaction<'_>, object_ref: ObjectRef<'_>, version: Version) {
    if let Some(row) = versions::pointer(object_ref.bucket, object_ref.key, version.name) {
        transaction.delete(row);
    }
}

/// Releases the bytes of an object that is deleted permanently, and returns its usage. Every deletion calls this
/// function, so none can skip the lock check.
fn check_locks_and_release(
    transaction: &mut Transaction<'_>,
    object: &Object,
    bypass_governance: bool,
) -> ApplyResult<Usage> {
    locks::check_deletion_allowed(&object.attributes, transaction.expiry_time(), bypass_governance)?;
    blobs::drop_references(transaction, &object.layout)?;
    Ok(Usage { bytes: object.len, objects: 1 })
}

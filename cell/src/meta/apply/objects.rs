//! Puts and deletes objects. The bytes of a replaced object are released in the same command.

use super::{
    Decision, Stop, blobs, condition,
    draft::Draft,
    encryption::check_key,
    marks::{self, versioned},
    named_keys, replicas,
    usage::{self, Change},
    versions::{self, At, Place},
};
use crate::{
    limits::{DELETE_COMMAND_KEYS_MAX, PART_BYTES_MAX},
    meta::{
        bookkeeping::BucketState,
        command::{DeleteObject, Deleted, Done, PutObject, Refusal},
        keys,
        record::{BucketId, Object, Usage},
        replication::Selected,
        version::{Marker, Marks, VersionName, Versioning},
    },
};
use bulkhead_model::Timestamp;

/// Puts an object whose bytes are durable or in the command.
pub(super) fn put(draft: &mut Draft<'_>, put: PutObject) -> Decision {
    if put.len > PART_BYTES_MAX {
        return Err(Refusal::EntityTooLarge { len: put.len, max: PART_BYTES_MAX }.into());
    }
    let mut state = usage::bucket(draft, put.bucket)?;
    if state.has_default_key && (put.assumes_no_default_key || put.encryption.is_none()) {
        return Err(Refusal::KeysChanged.into());
    }
    check_key(draft, state.owner, put.encryption.as_ref())?;
    let row = keys::objects::row(put.bucket, &put.key);
    let old = draft.get(&row)?;
    condition::check(&put.condition, old.as_ref().map(|object| object.etag))?;
    let marks = with_default_retention(&state, put.marks, draft.time())?;
    let Place { version, removed } =
        versions::make_way(draft, &mut state, At { bucket: put.bucket, key: &put.key }, old.as_ref())?;
    let added = Usage { bytes: put.len, objects: 1 };
    usage::charge(draft, put.bucket, &state, Change { added, removed, ..Change::default() })?;
    let (etag, modified) = (put.etag, draft.time());
    let PutObject { len, checksum, headers, layout, encryption, .. } = put;
    let (parts, replication) = (Vec::new(), None);
    let mut object =
        Object { len, etag, modified, checksum, headers, layout, parts, version, marks, encryption, replication };
    object.replication = replicas::status(draft, (put.bucket, &state), Selected::object(&put.key, &object))?;
    blobs::keep(draft, At { bucket: put.bucket, key: &put.key }, &object, put.body)?;
    named_keys::keep_for(draft, state.owner, &object)?;
    draft.put(row, &object);
    Ok(versioned(state.mode.versioning, &object, Done::ObjectPut { etag, modified }))
}

/// The marks of a new object, with the bucket's default retention if none is stated.
pub(super) fn with_default_retention(state: &BucketState, marks: Marks, now: Timestamp) -> Result<Marks, Refusal> {
    match state.mode.object_lock {
        None if marks.retention.is_some() || marks.legal_hold => Err(Refusal::NoObjectLock),
        None => Ok(marks),
        Some(lock) => {
            Ok(Marks { retention: marks.retention.or(lock.default.map(|default| default.from(now))), ..marks })
        }
    }
}

/// Deletes each object independently: a refused one does not stop the others. Deleting a key without an object succeeds.
pub(super) fn delete(draft: &mut Draft<'_>, bucket: BucketId, objects: Vec<DeleteObject>, bypass: bool) -> Decision {
    let (keys, max) = (objects.len(), DELETE_COMMAND_KEYS_MAX);
    if keys > max {
        return Err(Refusal::TooManyDeletes { keys: keys as u64, max: max as u64 }.into());
    }
    let mut state = usage::bucket(draft, bucket)?;
    let mut change = Change::default();
    let mut outcomes = Vec::with_capacity(objects.len());
    for object in objects {
        outcomes.push(
            match delete_one(draft, &mut state, At { bucket, key: &object.key }, &object, bypass, &mut change) {
                Ok(deleted) => Ok(deleted),
                Err(Stop::Refused(refusal)) => Err(refusal),
                Err(Stop::Store(error)) => return Err(error.into()),
            },
        );
    }
    usage::charge(draft, bucket, &state, change)?;
    if state.mode.versioning == Versioning::Never {
        return Ok(Done::ObjectsDeleted(outcomes.into_iter().map(|outcome| outcome.map(|_| ())).collect()));
    }
    Ok(Done::VersionsDeleted(outcomes))
}

/// Adds to `change` what the deletion adds and removes.
fn delete_one(
    draft: &mut Draft<'_>,
    state: &mut BucketState,
    at: At<'_>,
    object: &DeleteObject,
    bypass: bool,
    change: &mut Change,
) -> Decision<Deleted> {
    let check = |found: Option<&Object>| {
        condition::check(&object.condition, found.map(|found| found.etag))?;
        condition::check_size_and_time(object.len, object.modified, found.map(|found| (found.len, found.modified)))
    };
    if let Some(name) = object.version {
        let (deleted, removed) = versions::remove(draft, at, name, bypass, check)?;
        change.remove(removed);
        return Ok(deleted);
    }
    let current = draft.get(&keys::objects::row(at.bucket, at.key))?;
    check(current.as_ref())?;
    if current.is_none() && state.mode.versioning != Versioning::Never {
        let mut with_marker = *change;
        with_marker.added.objects += 1;
        if let Err(Stop::Refused(refusal)) = usage::check(draft, state, with_marker) {
            // Without room, a repeated deletion has the marker that is there.
            let marker = marks::newest_marker(draft, at)?;
            let marker = marker.map(|marker| Deleted { version: Some(marker.name()), is_marker: true });
            return Ok(marker.ok_or(refusal)?);
        }
    }
    let (deleted, markers, removed) = versions::delete(draft, state, at, current.as_ref())?;
    if let Some(VersionName::Id(id)) = deleted.version
        && let replication @ Some(_) = replicas::status(draft, (at.bucket, state), Selected::Marker { key: at.key })?
    {
        draft.put(keys::versions::marker(at.bucket, at.key, id), &Marker { is_null: false, replication });
    }
    change.remove(removed);
    change.added.objects += markers;
    if current.is_some() {
        change.hiding += markers;
    }
    Ok(deleted)
}

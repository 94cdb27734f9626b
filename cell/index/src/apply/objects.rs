//! Puts and deletes objects for tenants. The bytes of a replaced object are released in the same command.

use super::{
    Decision, Stop, condition,
    draft::Draft,
    usage,
    write::{self, Content, Limit, Replicate, Writer, versioned},
};
use crate::{
    command::{DeleteObject, Deleted, Done, PutObject, Refusal},
    manifest::Manifest,
    record::{BucketId, Object},
    sharing::References,
    version::Versioning,
};
use bulkhead_cell_limits::{DELETE_COMMAND_KEYS_MAX, PART_BYTES_MAX};

/// Puts an object whose bytes are durable or in the command.
pub(super) fn put(
    draft: &mut Draft<'_>,
    put: PutObject,
    manifest: Option<Box<Manifest>>,
    references: Option<&References>,
) -> Decision {
    if put.len > PART_BYTES_MAX {
        return Err(Refusal::EntityTooLarge { len: put.len, max: PART_BYTES_MAX }.into());
    }
    let state = usage::bucket(draft, put.bucket)?;
    if state.has_default_key && (put.assumes_no_default_key || put.encryption.is_none()) {
        return Err(Refusal::KeysChanged.into());
    }
    let PutObject { bucket, key, condition, len, etag, checksum, headers, layout, body, marks, encryption, .. } = put;
    let versioning = state.mode.versioning;
    let modified = draft.time();
    let parts = Vec::new();
    let version = None;
    let replication = None;
    let object = Object {
        len,
        etag,
        modified,
        checksum,
        headers,
        layout,
        parts,
        version,
        marks,
        encryption,
        replication,
        manifest,
    };
    let object = write::batch(draft, (bucket, state), Limit::Quota, |writer| {
        writer.put(&key, &condition, object, references.map_or(Content::New(body), Content::Shared))
    })?;
    Ok(versioned(versioning, &object, Done::ObjectPut { etag, modified }))
}

/// Deletes each object independently: a refused one does not stop the others. Deleting a key without an object succeeds.
pub(super) fn delete(draft: &mut Draft<'_>, bucket: BucketId, objects: Vec<DeleteObject>, bypass: bool) -> Decision {
    let keys = objects.len();
    let max = DELETE_COMMAND_KEYS_MAX;
    if keys > max {
        return Err(Refusal::TooManyDeletes { keys: keys as u64, max: max as u64 }.into());
    }
    let state = usage::bucket(draft, bucket)?;
    let versioning = state.mode.versioning;
    let mut outcomes = Vec::with_capacity(objects.len());
    write::batch(draft, (bucket, state), Limit::Quota, |writer| {
        for object in objects {
            outcomes.push(match delete_one(writer, &object, bypass) {
                Ok(deleted) => Ok(deleted),
                Err(Stop::Refused(refusal)) => Err(refusal),
                Err(Stop::Store(error)) => return Err(error.into()),
            });
        }
        Ok(())
    })?;
    if versioning == Versioning::Never {
        return Ok(Done::ObjectsDeleted(outcomes.into_iter().map(|outcome| outcome.map(|_| ())).collect()));
    }
    Ok(Done::VersionsDeleted(outcomes))
}

fn delete_one(writer: &mut Writer<'_, '_>, object: &DeleteObject, bypass: bool) -> Decision<Deleted> {
    let check = |found: Option<&Object>| {
        condition::check(&object.condition, found.map(|found| found.etag))?;
        condition::check_size_and_time(object.len, object.modified, found.map(|found| (found.len, found.modified)))
    };
    match object.version {
        Some(name) => writer.remove(&object.key, name, bypass, check),
        None => writer.delete(&object.key, Replicate::ByRules, check),
    }
}

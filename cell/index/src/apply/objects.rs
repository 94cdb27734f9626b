//! Applies tenants' requests to put and delete objects. The command that replaces an object also releases the old
//! object's blobs.

use super::{
    ApplyError, ApplyResult, condition,
    transaction::Transaction,
    usage,
    write::{self, BucketWriter, ContentSource, DeleteMarkerReplication, UsageLimit, with_version_id},
};
use crate::{
    command::{CommandResponse, DeleteObject, DeleteResult, PutObject, Rejection},
    manifest::Manifest,
    record::{BucketId, Object},
    sharing::BlobReferences,
    version::Versioning,
};
use bulkhead_cell_limits::{DELETE_COMMAND_KEYS_MAX, PART_BYTES_MAX};

/// Stores an object whose bytes are either durable in the chunk store or included in the command.
pub(super) fn put(
    transaction: &mut Transaction<'_>,
    command: PutObject,
    manifest: Option<Box<Manifest>>,
    shared_blob_references: Option<&BlobReferences>,
) -> ApplyResult {
    if command.len > PART_BYTES_MAX {
        return Err(Rejection::EntityTooLarge { len: command.len, max: PART_BYTES_MAX }.into());
    }

    let state = usage::load_bucket_state(transaction, command.bucket)?;
    if state.has_default_kms_key && (command.assumes_no_default_kms_key || command.encryption.is_none()) {
        return Err(Rejection::EncryptionKeysChanged.into());
    }

    let PutObject {
        bucket, key, condition, len, etag, checksum, headers, layout, body, attributes, encryption, ..
    } = command;
    let versioning = state.mode.versioning;
    let modified_at = transaction.time();
    let object =
        Object { checksum, headers, attributes, encryption, manifest, ..Object::new(len, etag, modified_at, layout) };

    let object = write::run_batch(transaction, (bucket, state), UsageLimit::QuotaAndCapacity, |writer| {
        writer.put(
            &key,
            &condition,
            object,
            shared_blob_references.map_or(ContentSource::New(body), ContentSource::Shared),
        )
    })?;
    Ok(with_version_id(versioning, &object, CommandResponse::ObjectPut { etag, modified_at }))
}

/// Deletes each object independently, so one rejected deletion does not stop the others. Deleting a key that has no
/// object succeeds.
pub(super) fn delete(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    objects: Vec<DeleteObject>,
    bypass_governance: bool,
) -> ApplyResult {
    let key_count = objects.len();
    let max = DELETE_COMMAND_KEYS_MAX;
    if key_count > max {
        return Err(Rejection::TooManyKeysInBatch { keys: key_count as u64, max: max as u64 }.into());
    }

    let state = usage::load_bucket_state(transaction, bucket)?;
    let versioning = state.mode.versioning;
    let mut outcomes = Vec::with_capacity(objects.len());
    write::run_batch(transaction, (bucket, state), UsageLimit::AccountQuotaAndCapacity, |writer| {
        for object in objects {
            outcomes.push(match delete_one(writer, &object, bypass_governance) {
                Ok(delete_result) => Ok(delete_result),
                Err(ApplyError::Rejected(rejection)) => Err(rejection),
                Err(ApplyError::Store(error)) => return Err(error.into()),
            });
        }
        Ok(())
    })?;

    if versioning == Versioning::Never {
        return Ok(CommandResponse::ObjectsDeleted(outcomes.into_iter().map(|outcome| outcome.map(|_| ())).collect()));
    }
    Ok(CommandResponse::VersionsDeleted(outcomes))
}

fn delete_one(
    writer: &mut BucketWriter<'_, '_>,
    object: &DeleteObject,
    bypass_governance: bool,
) -> ApplyResult<DeleteResult> {
    let check_preconditions = |existing: Option<&Object>| {
        condition::check(&object.condition, existing.map(|existing| existing.etag))?;
        condition::check_size_and_time(
            object.if_match_size,
            object.if_match_modified_at,
            existing.map(|existing| (existing.len, existing.modified_at)),
        )
    };

    match object.version {
        Some(version_id) => writer.delete_version(&object.key, version_id, bypass_governance, check_preconditions),
        None => writer.delete_current(&object.key, DeleteMarkerReplication::FollowBucketRules, check_preconditions),
    }
}

//! Creates multipart uploads, stores their parts and aborts them. [`super::complete`] completes them.

use super::{
    ApplyResult, blobs, encryption, sharing,
    transaction::Transaction,
    usage::{self, UsageChange},
    write,
};
use crate::{
    command::{CommandResponse, Rejection},
    format,
    keys::{self, entry_with_prefix},
    manifest,
    notification::{Kind, ObjectEvent},
    record::{BucketId, Part, Upload, UploadId, Usage},
    sharing::BlobReferences,
};
use bulkhead_cell_limits::{
    PART_BYTES_MAX, PART_NUMBER_MAX, UPLOADS_PER_ACCOUNT_MAX, dedup::UPLOAD_MANIFEST_BYTES_MAX,
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

/// Identifies an upload.
#[derive(Debug, Clone, Copy)]
pub(super) struct UploadRef<'c> {
    pub bucket: BucketId,
    pub key: &'c str,
    pub upload_id: UploadId,
}

/// Starts an upload.
pub(super) fn create(transaction: &mut Transaction<'_>, upload_ref: UploadRef<'_>, upload: &Upload) -> ApplyResult {
    let state = usage::load_bucket_state(transaction, upload_ref.bucket)?;
    let attributes = &upload.attributes;
    encryption::check_account_key(transaction, state.owner, upload.encryption.as_ref())?;
    if state.mode.object_lock.is_none() && (attributes.retention.is_some() || attributes.has_legal_hold) {
        return Err(Rejection::ObjectLockNotEnabled.into());
    }

    let row = keys::uploads::row(upload_ref.bucket, upload_ref.key, upload_ref.upload_id);
    if transaction.get(&row)?.is_some() {
        return Ok(CommandResponse::UploadCreated { upload_id: upload_ref.upload_id });
    }

    let upload_count =
        transaction.get(&keys::accounts::totals(state.owner))?.ok_or(Rejection::NoSuchAccount)?.upload_count;
    if upload_count >= UPLOADS_PER_ACCOUNT_MAX {
        return Err(Rejection::TooManyUploads { used: upload_count, max: UPLOADS_PER_ACCOUNT_MAX }.into());
    }

    usage::check_and_apply(
        transaction,
        upload_ref.bucket,
        &state,
        UsageChange { uploads_added: 1, ..UsageChange::default() },
    )?;
    transaction.put(row, upload);
    Ok(CommandResponse::UploadCreated { upload_id: upload_ref.upload_id })
}

/// Stores a part. Replaces the part of that number if there is one.
pub(super) fn put_part(
    transaction: &mut Transaction<'_>,
    upload_ref: UploadRef<'_>,
    part_number: u16,
    part: Part,
    shared_blob_references: Option<&BlobReferences>,
) -> ApplyResult {
    if !(1..=PART_NUMBER_MAX).contains(&part_number) {
        return Err(Rejection::InvalidPart { number: part_number }.into());
    }
    if part.len > PART_BYTES_MAX {
        return Err(Rejection::EntityTooLarge { len: part.len, max: PART_BYTES_MAX }.into());
    }

    let state = usage::load_bucket_state(transaction, upload_ref.bucket)?;
    let upload = load_upload(transaction, upload_ref)?;
    let is_encrypted = upload.encryption.is_some();
    if !manifest::is_valid(&part.segments, part.manifest.as_deref(), part.len) {
        return Err(Rejection::BadDigest.into());
    }

    let row = keys::parts::row(upload_ref.bucket, upload_ref.key, upload_ref.upload_id, part_number);
    let old_part = transaction.get(&row)?;
    let change = UsageChange {
        added: Usage { bytes: part.len, objects: 0 },
        removed: Usage { bytes: old_part.as_ref().map_or(0, |old_part| old_part.len), objects: 0 },
        ..UsageChange::default()
    };

    usage::check_and_apply(transaction, upload_ref.bucket, &state, change)?;
    if let Some(shared_blob_references) = shared_blob_references {
        let metadata_size = upload.shared_parts_metadata_size.saturating_add(part.estimated_metadata_size());
        if !is_encrypted || metadata_size > UPLOAD_MANIFEST_BYTES_MAX {
            return Err(Rejection::BlobNotShareable.into());
        }

        transaction.put(
            keys::uploads::row(upload_ref.bucket, upload_ref.key, upload_ref.upload_id),
            &Upload { shared_parts_metadata_size: metadata_size, ..upload },
        );

        let account_and_object = (state.owner, write::ObjectRef { bucket: upload_ref.bucket, key: upload_ref.key });
        sharing::add_segment_references(
            transaction,
            account_and_object,
            (&part.segments, part.manifest.as_deref(), &part.origin_blob_ids),
            shared_blob_references,
        )?;
    } else {
        blobs::add_references(transaction, upload_ref.bucket, upload_ref.key, &part.segments, is_encrypted)?;
    }

    // The old part is released after the new references are added, because both parts may have the same blobs.
    if let Some(old_part) = old_part {
        blobs::drop_segment_references(transaction, &old_part.segments)?;
    }

    transaction.record_event(upload_ref.bucket, || ObjectEvent {
        size_and_etag: Some((part.len, part.etag)),
        part_number: Some(part_number),
        ..ObjectEvent::for_upload(Kind::PartUploaded, upload_ref.key, upload_ref.upload_id)
    });

    let modified_at = transaction.time();
    transaction.put(row, &Part { modified_at, ..part });
    Ok(CommandResponse::PartPut { modified_at })
}

/// Aborts an upload and releases its parts.
pub(super) fn abort(transaction: &mut Transaction<'_>, upload_ref: UploadRef<'_>) -> ApplyResult {
    let state = usage::load_bucket_state(transaction, upload_ref.bucket)?;
    load_upload(transaction, upload_ref)?;
    let parts = load_parts(transaction, upload_ref)?;
    let removed = Usage { bytes: parts.values().map(|part| part.len).sum(), objects: 0 };
    for part in parts.values() {
        blobs::drop_segment_references(transaction, &part.segments)?;
    }

    delete_rows(transaction, upload_ref, parts.into_keys());
    usage::check_and_apply(
        transaction,
        upload_ref.bucket,
        &state,
        UsageChange { removed, uploads_removed: 1, ..UsageChange::default() },
    )?;

    transaction.record_event(upload_ref.bucket, || {
        ObjectEvent::for_upload(Kind::UploadAborted, upload_ref.key, upload_ref.upload_id)
    });
    Ok(CommandResponse::Ok)
}

/// Loads an upload. Rejects the command if the upload is not in progress.
pub(super) fn load_upload(transaction: &Transaction<'_>, upload_ref: UploadRef<'_>) -> ApplyResult<Upload> {
    Ok(transaction
        .get(&keys::uploads::row(upload_ref.bucket, upload_ref.key, upload_ref.upload_id))?
        .ok_or(Rejection::NoSuchUpload)?)
}

/// Returns all parts of an upload by number. There are at most [`bulkhead_cell_limits::PART_NUMBER_MAX`].
pub(super) fn load_parts(
    transaction: &Transaction<'_>,
    upload_ref: UploadRef<'_>,
) -> Result<BTreeMap<u16, Part>, StoreError> {
    let upload_prefix = keys::parts::upload_prefix(upload_ref.bucket, upload_ref.key, upload_ref.upload_id);
    let mut cursor = transaction.cursor(keys::parts::FAMILY);
    cursor.seek(&upload_prefix)?;

    let mut parts = BTreeMap::new();
    while let Some((rest, value)) = entry_with_prefix(&*cursor, &upload_prefix) {
        parts.insert(keys::parts::parse_number(rest)?, format::decode(value)?);
        cursor.advance()?;
    }
    Ok(parts)
}

/// Deletes the rows of an upload and of its parts. Does not release their bytes.
pub(super) fn delete_rows(
    transaction: &mut Transaction<'_>,
    upload_ref: UploadRef<'_>,
    part_numbers: impl Iterator<Item = u16>,
) {
    for number in part_numbers {
        transaction.delete(keys::parts::row(upload_ref.bucket, upload_ref.key, upload_ref.upload_id, number));
    }
    transaction.delete(keys::uploads::row(upload_ref.bucket, upload_ref.key, upload_ref.upload_id));
}

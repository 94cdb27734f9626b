//! Completes a multipart upload. The parts that the request lists become the object, and the other parts are deleted. A
//! *segment* is a reference to one blob.
//!
//! [`assemble`] validates the parts and computes the object without side effects. [`run`] applies the result.

use super::{
    ApplyResult, blobs, checksum, condition,
    transaction::Transaction,
    uploads::{self, UploadRef},
    usage,
    write::{self, ContentSource, UsageLimit, with_version_id},
};
use crate::{
    command::{CommandResponse, CompleteUpload, ListedPart, Rejection},
    encryption::Encryption,
    keys,
    manifest::{self, AssembledLayout},
    record::{Checksum, Etag, Layout, Object, Part, PartSummary, Segment, Upload},
};
use bulkhead_cell_limits::{OBJECT_BYTES_MAX, PART_BYTES_MIN};
use std::collections::{BTreeMap, BTreeSet};

/// Completes an upload.
pub(super) fn run(transaction: &mut Transaction<'_>, command: &CompleteUpload) -> ApplyResult {
    let CompleteUpload { bucket, key, upload_id, .. } = command;
    let target = UploadRef { bucket: *bucket, key, upload_id: *upload_id };
    let bucket_state = usage::load_bucket_state(transaction, target.bucket)?;
    let upload = uploads::load_upload(transaction, target)?;

    // Check the precondition first, because its failure takes precedence over an invalid list of parts.
    let current_object = transaction.get(&keys::objects::row(target.bucket, target.key))?;
    condition::check(&command.condition, current_object.as_ref().map(|object| object.etag))?;

    let mut remaining_parts = uploads::load_parts(transaction, target)?;
    let part_numbers: Vec<u16> = remaining_parts.keys().copied().collect();
    let part_bytes = remaining_parts.values().map(|part| part.len).sum::<u64>();
    let assembled_object = assemble(&upload, &mut remaining_parts, command)?;

    for part in remaining_parts.values() {
        blobs::drop_segment_references(transaction, &part.segments)?;
    }
    uploads::delete_rows(transaction, target, part_numbers.into_iter());

    let AssembledObject {
        len,
        etag,
        checksum,
        layout: AssembledLayout { segments, manifest, origin_blob_ids },
        duplicate_segments,
        parts,
    } = assembled_object;

    blobs::drop_segment_references(transaction, &duplicate_segments)?;
    let object = Object {
        len,
        etag,
        modified_at: transaction.time(),
        checksum: checksum.clone(),
        headers: upload.headers,
        layout: Layout::Segments(segments),
        parts: parts.clone(),
        version: None,
        attributes: upload.attributes,
        encryption: upload.encryption.map(|encryption| Encryption { origin_blob_ids, ..encryption }),
        manifest,
        replication_status: None,
        provisional_retention: None,
    };

    let versioning = bucket_state.mode.versioning;
    let object =
        write::run_batch(transaction, (target.bucket, bucket_state), UsageLimit::QuotaAndCapacity, |writer| {
            writer.put(target.key, &command.condition, object, ContentSource::Upload { part_bytes })
        })?;
    Ok(with_version_id(versioning, &object, CommandResponse::UploadCompleted { etag, checksum, len, parts }))
}

/// The object made of the listed parts.
#[derive(Debug, PartialEq, Eq)]
struct AssembledObject {
    len: u64,
    etag: Etag,
    checksum: Option<Checksum>,
    layout: AssembledLayout,
    /// The extra segments for blobs that several parts share. The object references each blob only once, so these
    /// references must be dropped.
    duplicate_segments: Vec<Segment>,
    parts: Vec<PartSummary>,
}

/// Takes the listed parts out of `parts` and concatenates them. The parts that remain were not listed.
fn assemble(
    upload: &Upload,
    parts: &mut BTreeMap<u16, Part>,
    command: &CompleteUpload,
) -> Result<AssembledObject, Rejection> {
    let listed_parts = take_listed_parts(parts, &command.listed_parts)?;
    let (layout, duplicate_segments) = concatenate(upload, &listed_parts);
    let mut assembled_object = AssembledObject {
        len: 0,
        etag: Etag::from_parts(listed_parts.iter().map(|(_, part)| part.etag.md5)),
        checksum: checksum::from_parts(upload.checksum, &listed_parts)?,
        layout,
        duplicate_segments,
        parts: Vec::with_capacity(listed_parts.len()),
    };

    for (index, (number, part)) in listed_parts.iter().enumerate() {
        let number = *number;
        let len = part.len;
        let is_last = index + 1 == listed_parts.len();
        if len < PART_BYTES_MIN && !is_last {
            return Err(Rejection::EntityTooSmall { number, len, min: PART_BYTES_MIN });
        }

        assembled_object.len = assembled_object.len.saturating_add(len);
        let checksum = part.checksum.as_ref().map(|checksum| checksum.value.clone());
        assembled_object.parts.push(PartSummary { number, len, checksum });
    }

    if assembled_object.len > OBJECT_BYTES_MAX {
        return Err(Rejection::EntityTooLarge { len: assembled_object.len, max: OBJECT_BYTES_MAX });
    }

    let declared_checksum = command.declared_checksum.as_ref();
    if declared_checksum.is_some_and(|declared_checksum| {
        assembled_object.checksum.as_ref().is_none_or(|checksum| checksum.value != *declared_checksum)
    }) || command.declared_len.is_some_and(|len| len != assembled_object.len)
    {
        return Err(Rejection::BadDigest);
    }

    Ok(assembled_object)
}

/// Concatenates the contents of the parts. Returns the object's segments and manifest, and separately the extra
/// segments for blobs that several parts share, which the object does not need.
fn concatenate(upload: &Upload, listed_parts: &[(u16, Part)]) -> (AssembledLayout, Vec<Segment>) {
    let parts = || listed_parts.iter().map(|(_, part)| part);
    let mut segments: Vec<Segment> = parts().flat_map(|part| part.segments.iter().copied()).collect();
    let mut origin_blob_ids =
        upload.encryption.as_ref().map(|encryption| encryption.origin_blob_ids.clone()).unwrap_or_default();
    origin_blob_ids.extend(parts().flat_map(|part| &part.origin_blob_ids));
    if parts().all(|part| part.manifest.is_none()) {
        return (AssembledLayout { segments, manifest: None, origin_blob_ids }, Vec::new());
    }

    let runs = |part: &Part| manifest::runs(&part.segments, part.manifest.as_deref(), &origin_blob_ids, 0..part.len);
    let layout: AssembledLayout = parts().flat_map(runs).collect();
    let mut blobs_needing_a_segment: BTreeSet<_> = layout.segments.iter().map(|segment| segment.blob).collect();
    segments.retain(|segment| !blobs_needing_a_segment.remove(&segment.blob));
    (layout, segments)
}

/// Removes the listed parts from `parts` and returns them in order. Each must match the ETag and checksum of the
/// uploaded part, and at least one must be listed.
fn take_listed_parts(
    parts: &mut BTreeMap<u16, Part>,
    listed_parts: &[ListedPart],
) -> Result<Vec<(u16, Part)>, Rejection> {
    if listed_parts.is_empty() {
        return Err(Rejection::InvalidPart { number: 0 });
    }
    if !listed_parts.is_sorted_by(|a, b| a.number < b.number) {
        return Err(Rejection::InvalidPartOrder);
    }

    let take_part = |listed_part: &ListedPart| {
        let ListedPart { number, md5, checksum } = listed_part;
        let part = parts.remove(number).filter(|part| part.etag.md5 == *md5);
        let part = part.filter(|part| {
            checksum.as_ref().is_none_or(|declared_checksum| {
                part.checksum.as_ref().is_some_and(|part_checksum| part_checksum.value == *declared_checksum)
            })
        });
        Ok((*number, part.ok_or(Rejection::InvalidPart { number: *number })?))
    };

    listed_parts.iter().map(take_part).collect()
}

#[cfg(test)]
mod tests;

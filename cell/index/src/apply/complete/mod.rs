//! Completes an upload: the listed parts become the object, the others are released.
//!
//! [`assemble`] decides and is pure; [`run`] applies its result.

use super::{
    Decision, blobs, checksum, condition,
    draft::Draft,
    uploads::{self, At},
    usage,
    write::{self, Content, Limit, versioned},
};
use crate::{
    command::{CompleteUpload, Done, ListedPart, Refusal},
    encryption::Encryption,
    keys,
    manifest::{self, Assembly},
    record::{Checksum, Etag, Layout, Object, Part, PartSummary, Segment, Upload},
};
use bulkhead_cell_limits::{OBJECT_BYTES_MAX, PART_BYTES_MIN};
use std::collections::{BTreeMap, BTreeSet};

/// Completes an upload.
pub(super) fn run(draft: &mut Draft<'_>, complete: &CompleteUpload) -> Decision {
    let CompleteUpload { bucket, key, upload, .. } = complete;
    let at = At { bucket: *bucket, key, upload: *upload };
    let state = usage::bucket(draft, at.bucket)?;
    let upload = uploads::find(draft, at)?;
    // A failed condition takes precedence over an invalid list of parts.
    let old = draft.get(&keys::objects::row(at.bucket, at.key))?;
    condition::check(&complete.condition, old.as_ref().map(|object| object.etag))?;
    let mut left = uploads::parts(draft, at)?;
    let numbers: Vec<u16> = left.keys().copied().collect();
    let part_bytes = left.values().map(|part| part.len).sum::<u64>();
    let assembled = assemble(&upload, &mut left, complete)?;

    for part in left.values() {
        blobs::release_segments(draft, &part.segments)?;
    }
    uploads::forget(draft, at, numbers.into_iter());

    let Assembled { len, etag, checksum, bytes: Assembly { segments, manifest, origins }, repeated, parts } = assembled;
    blobs::release_segments(draft, &repeated)?;
    let object = Object {
        len,
        etag,
        modified: draft.time(),
        checksum: checksum.clone(),
        headers: upload.headers,
        layout: Layout::Segments(segments),
        parts: parts.clone(),
        version: None,
        marks: upload.marks,
        encryption: upload.encryption.map(|encryption| Encryption { origins, ..encryption }),
        manifest,
        replication: None,
    };
    let versioning = state.mode.versioning;
    let object = write::batch(draft, (at.bucket, state), Limit::Quota, |writer| {
        writer.put(at.key, &complete.condition, object, Content::Upload { part_bytes })
    })?;
    Ok(versioned(versioning, &object, Done::UploadCompleted { etag, checksum, len, parts }))
}

/// The object made of the listed parts.
#[derive(Debug, PartialEq, Eq)]
struct Assembled {
    len: u64,
    etag: Etag,
    checksum: Option<Checksum>,
    bytes: Assembly,
    /// The references of the parts that the object does not take over, because it lists each blob once.
    repeated: Vec<Segment>,
    parts: Vec<PartSummary>,
}

/// Takes the listed parts out of `parts` and concatenates them. The parts that remain were not listed.
fn assemble(upload: &Upload, parts: &mut BTreeMap<u16, Part>, complete: &CompleteUpload) -> Result<Assembled, Refusal> {
    let listed = take_listed(parts, &complete.listed)?;
    let (bytes, repeated) = concatenate(upload, &listed);
    let mut made = Assembled {
        len: 0,
        etag: Etag::of_parts(listed.iter().map(|(_, part)| part.etag.md5)),
        checksum: checksum::of_parts(upload.checksum, &listed)?,
        bytes,
        repeated,
        parts: Vec::with_capacity(listed.len()),
    };
    for (at, (number, part)) in listed.iter().enumerate() {
        let number = *number;
        let len = part.len;
        let is_last = at + 1 == listed.len();
        if len < PART_BYTES_MIN && !is_last {
            return Err(Refusal::EntityTooSmall { number, len, min: PART_BYTES_MIN });
        }
        made.len = made.len.saturating_add(len);
        let checksum = part.checksum.as_ref().map(|checksum| checksum.value.clone());
        made.parts.push(PartSummary { number, len, checksum });
    }
    if made.len > OBJECT_BYTES_MAX {
        return Err(Refusal::EntityTooLarge { len: made.len, max: OBJECT_BYTES_MAX });
    }
    let stated = complete.checksum.as_ref();
    if stated.is_some_and(|stated| made.checksum.as_ref().is_none_or(|made| made.value != *stated))
        || complete.len.is_some_and(|len| len != made.len)
    {
        return Err(Refusal::BadDigest);
    }
    Ok(made)
}

/// Returns [`Assembled::bytes`] and [`Assembled::repeated`].
fn concatenate(upload: &Upload, listed: &[(u16, Part)]) -> (Assembly, Vec<Segment>) {
    let parts = || listed.iter().map(|(_, part)| part);
    let mut segments: Vec<Segment> = parts().flat_map(|part| part.segments.iter().copied()).collect();
    let mut origins = upload.encryption.as_ref().map(|encryption| encryption.origins.clone()).unwrap_or_default();
    origins.extend(parts().flat_map(|part| &part.origins));
    if parts().all(|part| part.manifest.is_none()) {
        return (Assembly { segments, manifest: None, origins }, Vec::new());
    }
    let runs = |part: &Part| manifest::runs(&part.segments, part.manifest.as_deref(), &origins, 0..part.len);
    let bytes: Assembly = parts().flat_map(runs).collect();
    let mut taken: BTreeSet<_> = bytes.segments.iter().map(|segment| segment.blob).collect();
    segments.retain(|segment| !taken.remove(&segment.blob));
    (bytes, segments)
}

/// The listed parts in order, each checked against the uploaded one. At least one must be listed.
fn take_listed(parts: &mut BTreeMap<u16, Part>, listed: &[ListedPart]) -> Result<Vec<(u16, Part)>, Refusal> {
    if listed.is_empty() {
        return Err(Refusal::InvalidPart { number: 0 });
    }
    if !listed.is_sorted_by(|a, b| a.number < b.number) {
        return Err(Refusal::InvalidPartOrder);
    }
    let take = |listed: &ListedPart| {
        let ListedPart { number, md5, checksum } = listed;
        let part = parts.remove(number).filter(|part| part.etag.md5 == *md5);
        let part = part.filter(|part| {
            checksum.as_ref().is_none_or(|stated| part.checksum.as_ref().is_some_and(|own| own.value == *stated))
        });
        Ok((*number, part.ok_or(Refusal::InvalidPart { number: *number })?))
    };
    listed.iter().map(take).collect()
}

#[cfg(test)]
mod tests;

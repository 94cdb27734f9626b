//! Maps a chunk to its object, and locates the same chunk in another cell or a backup, where its blob has a different
//! id. A [`PortableChunkName`] identifies a chunk across cells. For an encrypted blob, it is based on the blob's
//! *origin*: the id under which the blob was encrypted, which is the same in all cells. These functions have no side
//! effects.

use crate::{export::TransferPage, origins, spill};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    account_scan,
    bookkeeping::BlobState,
    encryption::encrypted_size,
    format,
    keys::{self, buckets, entry_with_prefix, mixed_records, objects, parts, uploads, versions},
    manifest::SourceBlob,
    record::{BlobId, BucketId, Layout, Object, Part, Segment, Upload},
    undo::{OBJECT_KIND, PreviousValue, UndoItem},
};
use bulkhead_cell_ops::{encryption::blocks::ChunkPosition, version_id};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateColumnFamily, StateReader, StoreError};
use bulkhead_transfer::damage::PortableChunkName;

/// The object or upload that a chunk belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkOwner {
    pub account: AccountId,
    pub bucket: Option<String>,
    pub key: String,
    /// `None` for a part of an upload, and for an object that is only in the undo log.
    pub version_id: Option<String>,
    /// The chunk's name across cells. `None` for an upload part that was written before encryption was introduced,
    /// because such a part cannot be recognised in another cell.
    pub chunk_name: Option<PortableChunkName>,
}

/// A reference from an object or an upload part to a blob.
struct BlobReference {
    blob: BlobId,
    /// Identifies the blob across cells. Two blobs have the same portable id only if their stored bytes are equal.
    portable_id: String,
    version_id: Option<String>,
}

type ReferenceFilter<'w> = &'w dyn Fn(&BlobReference) -> bool;

/// Returns the owner of a chunk, or `None` if nothing references the chunk. For a shared blob, this is the object that
/// first stored it, which may since have been deleted. [`super::referencing_objects`] finds the objects that use it
/// now.
pub fn find_owner(view: &dyn StateReader, chunk: ChunkId) -> Result<Option<ChunkOwner>, StoreError> {
    let blob = BlobId::from(chunk.blob);
    let Some(BlobState::Referenced { bucket, key, len, chunk_bytes }) = keys::blobs::row(blob).get(view)? else {
        return Ok(None);
    };
    let shared_blob = keys::sharing::shared_blob(blob).get(view)?;
    let account = keys::undo::ref_counts(blob).get(view)?.map(|ref_counts| ref_counts.account);
    let account = account.or(shared_blob.as_ref().map(|shared_blob| shared_blob.account));

    let (account, mut bucket) = match (buckets::state(bucket).get(view)?, account) {
        (Some(state), _) => (state.owner, Some(state.name)),
        (None, Some(account)) => (account, None),
        (None, None) => return Ok(None),
    };

    let bucket_names = match &bucket {
        Some(name) => vec![name.clone()],
        None => buckets_in_undo_log(view, account)?,
    };

    let remaining_bytes = len.saturating_sub(u64::from(chunk.index) * u64::from(chunk_bytes));
    let len = u32::try_from(remaining_bytes).unwrap_or(u32::MAX).min(chunk_bytes);
    let index = chunk.index;
    let mut name = None;
    let mut version_id = None;

    for bucket_name in bucket_names {
        if let Some(reference) =
            find_reference(view, (account, &bucket_name, &key), &|reference| reference.blob == blob)?
        {
            bucket = Some(bucket_name.clone());
            version_id = reference.version_id;
            name = Some(PortableChunkName {
                bucket: bucket_name,
                key: key.clone(),
                blob: reference.portable_id,
                index,
                len,
            });
            break;
        }
    }

    if let Some(shared_blob) = shared_blob.filter(|_| name.is_none()) {
        let portable_id =
            encrypted_blob_reference(&shared_blob.to_source_blob(blob).segment, shared_blob.origin_blob_id).portable_id;
        name = Some(PortableChunkName {
            bucket: bucket.clone().unwrap_or_default(),
            key: key.clone(),
            blob: portable_id,
            index,
            len,
        });
    }
    Ok(Some(ChunkOwner { account, bucket, key, version_id, chunk_name: name }))
}

/// Returns the id of a chunk in this cell, or `None` if the object key in `name` does not reference the chunk here.
pub fn find_chunk_id(
    view: &dyn StateReader,
    account: AccountId,
    name: &PortableChunkName,
) -> Result<Option<ChunkId>, StoreError> {
    let reference =
        find_reference(view, (account, &name.bucket, &name.key), &|reference| reference.portable_id == name.blob)?;
    Ok(reference.map(|reference| ChunkId { blob: reference.blob.into(), index: name.index }))
}

/// Returns the ids of a chunk in this cell, regardless of which object keys reference it.
pub fn find_chunk_ids_by_origin(
    view: &dyn StateReader,
    account: AccountId,
    name: &PortableChunkName,
) -> Result<Vec<ChunkId>, StoreError> {
    let Some(origin_segment) = parse_origin_segment(name) else { return Ok(Vec::new()) };
    let mut blobs = origins::find_blobs_by_origin(view, account, origin_segment)?;
    blobs.extend(origins::find_blobs_by_origin(view, account, Segment { chunk_bytes: 0, ..origin_segment })?);
    Ok(blobs.into_iter().map(|(blob, _)| ChunkId { blob: blob.into(), index: name.index }).collect())
}

/// Parses the origin and sizes from a portable id that [`encrypted_blob_reference`] built.
fn parse_origin_segment(name: &PortableChunkName) -> Option<Segment> {
    let ["origin", origin, len, chunk_bytes] = name.blob.split(' ').collect::<Vec<_>>()[..] else { return None };
    let blob = u128::from_str_radix(origin, 16).ok()?.into();
    Some(Segment { blob, len: len.parse().ok()?, chunk_bytes: chunk_bytes.parse().ok()? })
}

/// Looks up chunks in a transfer page (a batch of exported index rows). For each chunk name, returns the id under which
/// the page's source cell stores the chunk's blob, or `None` if the page does not include that blob.
pub fn find_source_blob_ids(
    transfer_page: &TransferPage,
    names: &[PortableChunkName],
) -> Result<Vec<Option<u128>>, StoreError> {
    let to_source_id = |blob: Option<BlobId>| Some(u128::from(*transfer_page.source_ids_by_origin.get(&blob?)?));
    Ok(blobs_in_page(transfer_page, names)?.into_iter().map(to_source_id).collect())
}

/// For each chunk name, returns the id that the chunk's blob has in the transfer page, if the page includes that blob.
pub fn blobs_in_page(
    transfer_page: &TransferPage,
    names: &[PortableChunkName],
) -> Result<Vec<Option<BlobId>>, StoreError> {
    // An encrypted blob is identified by its origin, so its object key does not matter.
    let mut blob_ids: Vec<_> = names.iter().map(|name| Some(parse_origin_segment(name)?.blob)).collect();
    for bucket in &transfer_page.page.buckets {
        for row in &bucket.rows {
            let (family, Some(value)) = (keys::family_by_index(row.family_index)?, &row.value) else { continue };
            if !account_scan::is_object_row(family, &row.key)? {
                continue;
            }

            let key = keys::parse_version_row(family, &row.key)?.1;
            let references = object_references(&format::decode(value)?);
            for (name, blob_id) in names.iter().zip(&mut blob_ids) {
                if (&name.bucket, &name.key) == (&bucket.name, &key)
                    && let Some(reference) = references.iter().find(|reference| reference.portable_id == name.blob)
                {
                    *blob_id = Some(reference.blob);
                }
            }
        }
    }

    Ok(blob_ids)
}

/// Returns the name of a chunk of an encrypted blob. The name needs no bucket or object key.
pub fn encrypted_chunk_name(source: SourceBlob, chunk: ChunkPosition) -> PortableChunkName {
    let portable_id = encrypted_blob_reference(&source.segment, source.origin_blob_id).portable_id;
    PortableChunkName {
        bucket: String::new(),
        key: String::new(),
        blob: portable_id,
        index: chunk.index,
        len: encrypted_size(chunk.len),
    }
}

/// Builds a reference to an encrypted blob. The ciphertext depends on the blob's origin (the id under which it was
/// encrypted), which is the same in all cells.
fn encrypted_blob_reference(segment: &Segment, origin: BlobId) -> BlobReference {
    let portable_id = format!("origin {:x} {} {}", u128::from(origin), segment.len, segment.chunk_bytes);
    BlobReference { blob: segment.blob, portable_id, version_id: None }
}

fn object_references(object: &Object) -> Vec<BlobReference> {
    let segments = match &object.layout {
        Layout::Segments(segments) => &segments[..],
        // Treat an inline body as a one-chunk blob, because another cell may have stored it in that form.
        Layout::Inline(blob) => &[spill::single_chunk_segment(*blob, object.len)],
    };

    let to_reference = |(segment_index, segment): (usize, &Segment)| {
        let portable_id = match &object.encryption {
            Some(encryption) => encrypted_blob_reference(segment, encryption.origin_blob_id(segment.blob)).portable_id,
            // An unencrypted blob has no origin, so identify it by the object's modification time and ETag and the
            // segment's number.
            None => {
                let modified_ms = object.modified_at.0;
                let etag = hex::encode(object.etag.md5);
                format!("written {modified_ms} {etag} {segment_index} {} {}", segment.len, segment.chunk_bytes)
            }
        };

        BlobReference {
            blob: segment.blob,
            portable_id,
            version_id: Some(version_id::format(object.version().client_version_id())),
        }
    };

    segments.iter().enumerate().map(to_reference).collect()
}

/// Returns the first matching reference in an object key's versions, its unfinished uploads, or its records in the undo
/// log.
fn find_reference(
    view: &dyn StateReader,
    (account, bucket, key): (AccountId, &str, &str),
    is_match: ReferenceFilter<'_>,
) -> Result<Option<BlobReference>, StoreError> {
    if let Some(bucket) = buckets::by_name(bucket).get(view)?.filter(|bucket| bucket.owner == account)
        && let Some(reference) = find_reference_in_bucket(view, bucket.id, key, is_match)?
    {
        return Ok(Some(reference));
    }

    let undo_prefix = keys::undo::item_prefix(account, UndoItem { bucket, kind: OBJECT_KIND, key });
    let reference = find_reference_in_rows(view, mixed_records::MIXED_RECORDS_FAMILY, &undo_prefix, |_, value| {
        let PreviousValue(Some(object)) = format::decode(value)? else { return Ok(None) };
        Ok(object_references(&format::decode(&object)?).into_iter().find(is_match))
    })?;
    Ok(reference.map(|reference| BlobReference { version_id: None, ..reference }))
}

fn find_reference_in_bucket(
    view: &dyn StateReader,
    bucket: BucketId,
    key: &str,
    is_match: ReferenceFilter<'_>,
) -> Result<Option<BlobReference>, StoreError> {
    let find_in_object = |object: Object| object_references(&object).into_iter().find(is_match);
    if let Some(reference) = objects::row(bucket, key).get(view)?.and_then(find_in_object) {
        return Ok(Some(reference));
    }

    let noncurrent_reference = find_reference_in_rows(
        view,
        versions::FAMILY,
        &versions::versions_prefix(bucket, key),
        |key_suffix, value| {
            Ok(if versions::is_delete_marker(key_suffix) { None } else { find_in_object(format::decode(value)?) })
        },
    )?;

    if noncurrent_reference.is_some() {
        return Ok(noncurrent_reference);
    }

    let key_prefix = keys::escaped_key_prefix(bucket, key);
    find_reference_in_rows(view, uploads::FAMILY, &key_prefix, |id, value| {
        let Some(encryption) = format::decode::<Upload>(value)?.encryption else { return Ok(None) };
        find_reference_in_rows(view, parts::FAMILY, &[&key_prefix[..], id].concat(), |_, value| {
            let Part { segments, origin_blob_ids, .. } = format::decode(value)?;
            let origin = |blob| origin_blob_ids.get(&blob).copied().unwrap_or(encryption.origin_blob_id(blob));
            Ok(segments.iter().map(|segment| encrypted_blob_reference(segment, origin(segment.blob))).find(is_match))
        })
    })
}

/// Returns the first reference that `match_row` finds among the rows with this prefix. `match_row` receives the rest of
/// the row's key, and its value.
fn find_reference_in_rows(
    view: &dyn StateReader,
    family: StateColumnFamily,
    prefix: &[u8],
    match_row: impl Fn(&[u8], &[u8]) -> Result<Option<BlobReference>, StoreError>,
) -> Result<Option<BlobReference>, StoreError> {
    let mut cursor = view.cursor(family);
    cursor.seek(prefix)?;
    while let Some((key_suffix, value)) = entry_with_prefix(&*cursor, prefix) {
        if let Some(reference) = match_row(key_suffix, value)? {
            return Ok(Some(reference));
        }
        cursor.advance()?;
    }

    Ok(None)
}

/// The names of the buckets in an account's undo log.
fn buckets_in_undo_log(view: &dyn StateReader, account: AccountId) -> Result<Vec<String>, StoreError> {
    let prefix = keys::undo::account_prefix(account);
    let mut cursor = view.cursor(mixed_records::MIXED_RECORDS_FAMILY);
    let mut names = Vec::new();
    cursor.seek(&prefix)?;
    while let Some((key_suffix, _)) = entry_with_prefix(&*cursor, &prefix) {
        let name = keys::undo::parse_name(key_suffix)?;
        let next_prefix = keys::prefix_end(&keys::undo::bucket_prefix(account, &name));
        names.push(name);
        let Some(next_prefix) = next_prefix else { break };
        cursor.seek(&next_prefix)?;
    }

    Ok(names)
}

//! Translates an incoming page (a batch of index rows): assigns local ids to its blobs, and finds the blobs that this
//! cell already stores. Translation has no side effects. The page is imported into this cell's copy of an account that
//! another cell serves. A page identifies each blob by its *origin*, the id under which it was encrypted.
//!
//! A row can share any [reusable](ReusableBlobs) blob.

use super::{export::TransferPage, origins::ReusableBlobs};
use bulkhead_cell_index::{
    account_scan,
    feed::RowChange,
    format,
    keys::{self, buckets, parts, uploads},
    manifest::OriginBlobIds,
    move_state::{BucketPage, ImportPage},
    record::{BlobId, BucketId, Layout, Object, Part, Segment, Upload},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::call::Blob;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A page that can be imported once the bytes of `needed_blobs` are stored.
pub struct TranslatedPage {
    pub page: ImportPage,
    /// The source's blobs that must be transferred, each with its local id.
    pub needed_blobs: Vec<(Blob, BlobId)>,
}

/// Returns the maximum number of new blob ids that [`translate_page`] needs for this page.
///
/// # Errors
/// Fails if the page cannot be decoded.
pub fn new_blob_ids_max(transfer_page: &TransferPage) -> Result<usize, StoreError> {
    let mut count = 0;
    for RowChange { family_index: family, key, value } in
        transfer_page.page.buckets.iter().flat_map(|bucket| &bucket.rows)
    {
        let layout = value
            .as_ref()
            .map(|value| account_scan::row_layout(keys::family_by_index(*family)?, key, value))
            .transpose()?;
        count += layout.flatten().map_or(0, |layout| layout.blob_count());
    }
    Ok(count)
}

/// Translates a page for the copy in `view`, taking new ids from `new_ids`. The page must be imported with the
/// command `Import` or `ImportAtPosition`.
///
/// # Errors
/// Fails if the store or the page cannot be read.
pub fn translate_page(
    view: &dyn StateReader,
    transfer_page: TransferPage,
    new_ids: Vec<BlobId>,
    reusable_blobs: ReusableBlobs,
) -> Result<TranslatedPage, StoreError> {
    translate_with_staged_blobs(view, transfer_page, new_ids, reusable_blobs, BTreeMap::new())
}

/// Like [`translate_page`], but the blobs in `staged_blobs` were transferred in advance and are already stored under
/// the given local ids.
pub(super) fn translate_with_staged_blobs(
    view: &dyn StateReader,
    transfer_page: TransferPage,
    new_ids: Vec<BlobId>,
    reusable_blobs: ReusableBlobs,
    staged_blobs: BTreeMap<Blob, BlobId>,
) -> Result<TranslatedPage, StoreError> {
    let TransferPage { mut page, source_ids_by_origin } = transfer_page;
    let bodies = std::mem::take(&mut page.inline_bodies).into_iter().collect();
    let mut translator = Translator {
        view,
        new_ids,
        reusable_blobs,
        staged_blobs,
        source_ids_by_origin,
        bodies,
        translated_bodies: Vec::new(),
        needed_blobs: Vec::new(),
    };

    for bucket in &mut page.buckets {
        translator.translate_bucket(bucket)?;
    }

    page.inline_bodies = translator.translated_bodies;
    Ok(TranslatedPage { page, needed_blobs: translator.needed_blobs })
}

struct Translator<'v> {
    view: &'v dyn StateReader,
    new_ids: Vec<BlobId>,
    reusable_blobs: ReusableBlobs,
    staged_blobs: BTreeMap<Blob, BlobId>,
    source_ids_by_origin: BTreeMap<BlobId, BlobId>,
    /// Inline bodies, keyed by origin. `translated_bodies` lists them under their new local ids.
    bodies: BTreeMap<BlobId, Bytes>,
    translated_bodies: Vec<(BlobId, Bytes)>,
    needed_blobs: Vec<(Blob, BlobId)>,
}

/// The local blobs that are referenced by the rows that a page replaces.
#[derive(Default)]
struct ReplacedBlobs {
    /// Maps the origin of each encrypted blob to its local id. Unencrypted blobs are omitted, because they have no id
    /// that is stable across cells.
    local_ids_by_origin: BTreeMap<BlobId, BlobId>,
    /// For each multipart upload in the page, by row key: the blob origins of the parts that the page does not replace.
    origins_by_upload: BTreeMap<Bytes, OriginBlobIds>,
}

impl Translator<'_> {
    fn translate_bucket(
        &mut self,
        BucketPage { name, bucket_metadata, rows }: &mut BucketPage,
    ) -> Result<(), StoreError> {
        let Some(bucket_metadata) = bucket_metadata else { return Ok(()) };
        let local_bucket = buckets::by_name(name).get(self.view)?;
        let local_bucket = local_bucket.filter(|local_bucket| {
            (local_bucket.owner, local_bucket.claim_id)
                == (bucket_metadata.bucket.owner, bucket_metadata.bucket.claim_id)
        });
        let mut replaced_blobs = local_bucket
            .map(|local_bucket| find_replaced_blobs(self.view, local_bucket.id, rows))
            .transpose()?
            .unwrap_or_default();

        for (origin, local_id) in replaced_blobs.local_ids_by_origin {
            self.reusable_blobs.add(origin, false, local_id);
        }

        let mut page_uploads: BTreeMap<Bytes, Upload> = BTreeMap::new();
        for RowChange { family_index: family, key, value } in rows.iter_mut() {
            let (family, Some(value)) = (keys::family_by_index(*family)?, value) else { continue };
            if family == uploads::FAMILY {
                let mut upload: Upload = format::decode(value)?;
                if let Some(encryption) = &mut upload.encryption {
                    encryption.origin_blob_ids = replaced_blobs.origins_by_upload.remove(key).unwrap_or_default();
                }
                page_uploads.insert(key.clone(), upload);
            } else if family == parts::FAMILY {
                let mut part: Part = format::decode(value)?;
                let upload = page_uploads
                    .get(parts::upload_key(key))
                    .ok_or_else(|| malformed_page_error("a part was sent without its upload"))?;
                let origins = upload.encryption.is_some().then_some(&mut part.origin_blob_ids);
                self.translate_segments(&mut part.segments, origins)?;
                *value = format::encode(&part).into();
            } else if account_scan::is_object_row(family, key)? {
                let mut object: Object = format::decode(value)?;
                let origins = object.encryption.as_mut().map(|encryption| &mut encryption.origin_blob_ids);
                match &mut object.layout {
                    Layout::Inline(blob) => self.translate_inline(blob, object.len, origins)?,
                    Layout::Segments(segments) => self.translate_segments(segments, origins)?,
                }
                *value = format::encode(&object).into();
            }
        }

        for row in rows.iter_mut().filter(|row| row.family_index == uploads::FAMILY.index) {
            row.value = page_uploads.get(&row.key).map(|upload| format::encode(upload).into());
        }
        Ok(())
    }

    /// Assigns a local blob id to an inline body. `origins` is `None` if the object is not encrypted.
    fn translate_inline(
        &mut self,
        blob: &mut BlobId,
        len: u64,
        origins: Option<&mut OriginBlobIds>,
    ) -> Result<(), StoreError> {
        let origin = *blob;
        let reused_id = match origins {
            Some(_) => self.reusable_blobs.get(self.view, Segment { blob: origin, len, chunk_bytes: 0 })?,
            None => None,
        };

        *blob = reused_id.map_or_else(|| self.next_new_id(), Ok)?;
        if reused_id.is_none() {
            let body = self.bodies.get(&origin).ok_or_else(|| malformed_page_error("an inline body is missing"))?;
            self.translated_bodies.push((*blob, body.clone()));
        }

        self.record_origin(origin, true, *blob, origins);
        Ok(())
    }

    fn translate_segments(
        &mut self,
        segments: &mut [Segment],
        mut origins: Option<&mut OriginBlobIds>,
    ) -> Result<(), StoreError> {
        for segment in segments {
            let origin = segment.blob;
            let reused_id = if origins.is_some() { self.reusable_blobs.get(self.view, *segment)? } else { None };

            segment.blob = reused_id.map_or_else(|| self.next_new_id(), Ok)?;
            if reused_id.is_none() {
                let source_id = *self
                    .source_ids_by_origin
                    .get(&origin)
                    .ok_or_else(|| malformed_page_error("a blob has no source"))?;
                let Segment { blob, len, chunk_bytes } =
                    if origins.is_some() { segment.with_encrypted_sizes() } else { *segment };
                let source_blob = Blob { id: source_id.into(), len, chunk_bytes };
                match self.staged_blobs.remove(&source_blob) {
                    Some(staged_id) => segment.blob = staged_id,
                    None => self.needed_blobs.push((source_blob, blob)),
                }
            }

            self.record_origin(origin, false, segment.blob, origins.as_deref_mut());
        }

        Ok(())
    }

    /// Records the origin of an encrypted blob for its row, and for the later rows of the page.
    fn record_origin(
        &mut self,
        origin: BlobId,
        is_inline: bool,
        local_id: BlobId,
        origins: Option<&mut OriginBlobIds>,
    ) {
        let Some(origins) = origins else { return };
        // If the local id equals the origin, the blob is in the cell that encrypted it and needs no entry.
        origins.extend((local_id != origin).then_some((local_id, origin)));
        self.reusable_blobs.add(origin, is_inline, local_id);
    }

    fn next_new_id(&mut self) -> Result<BlobId, StoreError> {
        self.new_ids.pop().ok_or_else(|| malformed_page_error("the page contains more blobs than it lists"))
    }
}

/// Returns the local blobs of the existing rows that `rows` will replace. In `rows`, uploads must come before their
/// parts.
fn find_replaced_blobs(
    view: &dyn StateReader,
    bucket: BucketId,
    rows: &[RowChange],
) -> Result<ReplacedBlobs, StoreError> {
    let mut replaced_blobs = ReplacedBlobs::default();
    for row in rows {
        let family = keys::family_by_index(row.family_index)?;
        let Some(value) = view.get(family, &keys::with_bucket_id(family, &row.key, bucket))? else { continue };
        if family == uploads::FAMILY {
            let encryption = format::decode::<Upload>(&value)?.encryption;
            replaced_blobs
                .origins_by_upload
                .extend(encryption.map(|encryption| (row.key.clone(), encryption.origin_blob_ids)));
        } else if family == parts::FAMILY {
            let Some(origins) = replaced_blobs.origins_by_upload.get(parts::upload_key(&row.key)) else { continue };
            let part: Part = format::decode(&value)?;
            for Segment { blob, .. } in part.segments {
                // Imports in older storage formats recorded the origins of parts in their upload.
                let upload_origin = origins.get(&blob).copied();
                replaced_blobs
                    .local_ids_by_origin
                    .insert(part.origin_blob_ids.get(&blob).copied().or(upload_origin).unwrap_or(blob), blob);
            }
        } else if account_scan::is_object_row(family, &row.key)?
            && let Object { layout: Layout::Segments(segments), encryption: Some(encryption), .. } =
                format::decode(&value)?
        {
            replaced_blobs
                .local_ids_by_origin
                .extend(segments.iter().map(|segment| (encryption.origin_blob_id(segment.blob), segment.blob)));
        }
    }

    Ok(replaced_blobs)
}

fn malformed_page_error(reason: &str) -> StoreError {
    StoreError::Corrupt { subject: "a page of an account", reason: reason.into() }
}

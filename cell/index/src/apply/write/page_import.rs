//! Imports a page of a bucket's rows from another cell into the bucket's copy in this cell.
//!
//! The rows keep their ids, dates and locks, because the copy is verified by comparing a hash of its rows with that of
//! the source. Locks and conditions are not checked again, because the source checked them. Capacity, usage and blob
//! references are local to this cell, and are handled as for any other write.

use super::{BucketWriter, ObjectRef};
use crate::{
    apply::{
        ApplyResult, blobs,
        import::{self, PageBlobs},
        ref_counts,
        transaction::Transaction,
        usage::UsageChange,
    },
    command::Rejection,
    feed::RowChange,
    format,
    keys::{
        self, Row, objects,
        owner::{RowOwner, owner_from_key},
        parts, uploads, versions,
    },
    manifest::SourceBlob,
    record::{BlobId, BucketId, Layout, Object, Part, Segment, Upload, Usage},
    version::{DeleteMarker, VersionId},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StateColumnFamily;
use std::{collections::BTreeMap, rc::Rc};

impl BucketWriter<'_, '_> {
    /// Stores or deletes rows so that they match the source.
    pub fn import_rows(&mut self, rows: Vec<RowChange>, page_blobs: &mut PageBlobs) -> ApplyResult<()> {
        let mut page_changes = PageChanges {
            account: self.bucket_state.owner,
            bucket: self.bucket,
            usage_change: &mut self.usage_change,
            old_references: vec![],
            new_references: vec![],
        };
        rows.into_iter().try_for_each(|row| page_changes.import_row(self.transaction, row))?;
        page_changes.update_references(self.transaction, self.bucket_state.owner, page_blobs)
    }
}

/// Converts an error in decoding data from another cell into a rejection of the command. A storage error would stop
/// this cell, as if its own data were corrupt.
pub(in crate::apply) fn decode_error_to_rejection<E>(_: E) -> Rejection {
    Rejection::InvalidImport
}

/// The changes that the rows of one page make to a bucket's usage and blob references.
struct PageChanges<'w> {
    account: AccountId,
    bucket: BucketId,
    usage_change: &'w mut UsageChange,
    /// The blob references of the rows that the page replaces or deletes. The same blob can occur several times.
    old_references: Vec<(BlobId, BlobReference)>,
    new_references: Vec<(BlobId, BlobReference)>,
}

/// A reference to a blob from an object or part. `key` is the S3 key of the object or upload.
struct BlobReference {
    key: Rc<str>,
    /// `None` for an inline body.
    segment: Option<Segment>,
    source_blob: SourceBlob,
    is_encrypted: bool,
}

impl PageChanges<'_> {
    fn import_row(
        &mut self,
        transaction: &mut Transaction<'_>,
        RowChange { family_index, key, value }: RowChange,
    ) -> ApplyResult<()> {
        let family = keys::family_by_index(family_index).map_err(decode_error_to_rejection)?;
        if !matches!(owner_from_key(family, &key).map_err(decode_error_to_rejection)?, RowOwner::Bucket(_)) {
            return Err(Rejection::InvalidImport.into());
        }

        let key = keys::with_bucket_id(family, &key, self.bucket);
        for (value, is_new_value) in [(transaction.get_raw(family, &key)?, false), (value.clone(), true)] {
            let Some(value) = value else { continue };
            match family {
                objects::FAMILY | versions::FAMILY => {
                    self.track_version_row(transaction, (family, &key), &value, is_new_value)?
                }
                uploads::FAMILY => self.track_upload_row(&key, &value, is_new_value)?,
                parts::FAMILY => self.track_part_row(transaction, &key, &value, is_new_value)?,
                _ => {}
            }
        }

        transaction.put_or_delete(family, &key, value);
        Ok(())
    }

    fn track_version_row(
        &mut self,
        transaction: &mut Transaction<'_>,
        (family, row_key): (StateColumnFamily, &[u8]),
        value: &[u8],
        is_new_value: bool,
    ) -> ApplyResult<()> {
        let (key, delete_marker_id) = match family {
            objects::FAMILY => {
                (objects::parse_key(row_key.get(8..).unwrap_or_default()).map_err(decode_error_to_rejection)?, None)
            }
            _ => match versions::parse_key(row_key).map_err(decode_error_to_rejection)? {
                (key, versions::VersionRowKind::DeleteMarker(id)) => (key, Some(id)),
                (key, versions::VersionRowKind::Object(_) | versions::VersionRowKind::Pointer) => (key, None),
            },
        };

        let (id, name, bytes) = match delete_marker_id {
            Some(id) => (id, format::decode::<DeleteMarker>(value).map_err(decode_error_to_rejection)?.name, 0),
            None => {
                let object: Object = format::decode(value).map_err(decode_error_to_rejection)?;
                let origin_blob_ids = object.encryption.as_ref().map(|encryption| &encryption.origin_blob_ids);
                let source_blobs =
                    import::source_blobs((&object.layout, object.len), object.manifest.as_deref(), origin_blob_ids)?;
                self.collect_blobs(is_new_value, &key, (&object.layout, source_blobs), origin_blob_ids.is_some());
                if is_new_value {
                    crate::apply::dates::track_date(transaction, self.account, object.modified_at)?;
                }
                (object.version().id, object.version().name, object.len)
            }
        };

        crate::apply::dates::track_version_id(transaction, id);
        self.count_usage(Usage { bytes, objects: 1 }, is_new_value);
        if let Some(pointer) = versions::pointer(self.bucket, &key, name).filter(|_| family == versions::FAMILY) {
            update_pointer(transaction, pointer, id, is_new_value)?;
        }
        Ok(())
    }

    fn track_upload_row(&mut self, row_key: &[u8], value: &[u8], is_new_value: bool) -> ApplyResult<()> {
        uploads::parse_key(row_key).map_err(decode_error_to_rejection)?;
        format::decode::<Upload>(value).map_err(decode_error_to_rejection)?;
        *(if is_new_value { &mut self.usage_change.uploads_added } else { &mut self.usage_change.uploads_removed }) +=
            1;
        Ok(())
    }

    fn track_part_row(
        &mut self,
        transaction: &Transaction<'_>,
        row_key: &[u8],
        value: &[u8],
        is_new_value: bool,
    ) -> ApplyResult<()> {
        let (key, id) = uploads::parse_key(parts::upload_key(row_key)).map_err(decode_error_to_rejection)?;
        let upload = transaction.get(&uploads::row(self.bucket, &key, id))?;
        let part: Part = format::decode(value).map_err(decode_error_to_rejection)?;
        self.count_usage(Usage { bytes: part.len, objects: 0 }, is_new_value);

        // Use the manifest only for a new part. For an old part, the page may already have deleted the upload row, so
        // its encryption is unknown.
        let layout = Layout::Segments(part.segments);
        let manifest = part.manifest.filter(|_| is_new_value);
        let origin_blob_ids = upload.and_then(|upload| upload.encryption).map(|_| &part.origin_blob_ids);
        let source_blobs = import::source_blobs((&layout, part.len), manifest.as_deref(), origin_blob_ids)?;
        self.collect_blobs(is_new_value, &key, (&layout, source_blobs), origin_blob_ids.is_some());
        Ok(())
    }

    fn count_usage(&mut self, usage: Usage, is_new_value: bool) {
        if is_new_value { self.usage_change.add(usage) } else { self.usage_change.remove(usage) }
    }

    fn collect_blobs(
        &mut self,
        is_new_value: bool,
        key: &str,
        (layout, source_blobs): (&Layout, Vec<SourceBlob>),
        is_encrypted: bool,
    ) {
        let blobs = if is_new_value { &mut self.new_references } else { &mut self.old_references };
        let key = Rc::<str>::from(key);
        for ((blob, segment), source_blob) in ref_counts::blob_refs(layout).into_iter().zip(source_blobs) {
            blobs.push((blob, BlobReference { key: Rc::clone(&key), segment, source_blob, is_encrypted }));
        }
    }

    /// Adds the blob references of the new rows, and drops those of the old ones. A version that only changes rows, for
    /// example by becoming noncurrent, keeps its references.
    fn update_references(
        self,
        transaction: &mut Transaction<'_>,
        account: AccountId,
        page_blobs: &mut PageBlobs,
    ) -> ApplyResult<()> {
        let mut dropped_references = BTreeMap::<BlobId, Vec<BlobReference>>::new();
        self.old_references
            .into_iter()
            .for_each(|(blob, reference)| dropped_references.entry(blob).or_default().push(reference));

        for (blob, BlobReference { key, segment, source_blob, is_encrypted }) in &self.new_references {
            match segment {
                _ if dropped_references.get_mut(blob).and_then(Vec::pop).is_some() => {}
                _ if page_blobs.may_share_blobs && *is_encrypted => {
                    import::add_reference(
                        transaction,
                        (account, ObjectRef { bucket: self.bucket, key }),
                        *source_blob,
                        page_blobs.inline_bodies.remove(blob),
                    )?;
                }
                Some(segment) => blobs::add_references(transaction, self.bucket, key, &[*segment], *is_encrypted)?,
                None => transaction
                    .put_inline_body(*blob, &page_blobs.inline_bodies.remove(blob).ok_or(Rejection::InvalidImport)?),
            }
        }

        page_blobs.replaced_blobs.extend(
            dropped_references
                .into_values()
                .flatten()
                .map(|reference| (reference.source_blob.segment.blob, reference.segment)),
        );

        if !page_blobs.may_share_blobs {
            page_blobs
                .replaced_blobs
                .drain(..)
                .try_for_each(|blob| ref_counts::drop_row_reference(transaction, blob))?;
        }
        Ok(())
    }
}

/// Maintains the row by which a noncurrent version is found if it has a foreign id, or is the `null` version.
fn update_pointer(
    transaction: &mut Transaction<'_>,
    row: Row<VersionId>,
    id: VersionId,
    is_new_value: bool,
) -> ApplyResult<()> {
    if is_new_value {
        transaction.put(row, &id);
    } else if transaction.get(&row)? == Some(id) {
        transaction.delete(row);
    }
    Ok(())
}

//! Finds the object versions and upload parts that reference the shared blob to which a lost chunk belongs.
//!
//! The index records only which buckets reference a blob, so those buckets are scanned, a few batches of rows per call.
//! The result is used only for reporting, and repair does not depend on it.

use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    account_scan,
    feed::RowChange,
    format,
    keys::{self, parts, uploads},
    manifest::{self, Run},
    record::{BucketId, Object, Part},
};
use bulkhead_cell_limits::moves::{
    AFFECTED_OBJECT_PAGES_PER_CALL, AFFECTED_OBJECTS_LISTED, PAGE_BYTES_MAX, PAGE_ROWS_MAX,
};
use bulkhead_cell_ops::{range::chunk_id, version_id};
use bulkhead_raft_store::{StateReader, StoreError};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// A version or part that references the blob of a lost chunk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReferencingObject {
    /// True if the object uses only other chunks of the blob, and so is unaffected by the loss. This is the first field
    /// so that such objects sort last.
    is_unaffected: bool,
    pub bucket: String,
    pub key: String,
    /// The version id, or `None` for a part of a multipart upload.
    pub version_id: Option<String>,
}

type ObjectsByChunk = BTreeMap<ChunkId, BTreeSet<ReferencingObject>>;

/// A node's incremental scan for the versions and parts that use lost chunks. It restarts each time that it finishes.
#[derive(Default)]
pub struct ReferencingObjectSearch(Mutex<ScanState>);

#[derive(Default)]
struct ScanState {
    /// The id of the bucket to scan, and the column family and key of the last row that was read in it. If the bucket
    /// was deleted, the scan continues with the next bucket.
    position: (u64, Option<(u8, Bytes)>),
    current_results: ObjectsByChunk,
    /// The result of the last complete scan.
    previous_results: ObjectsByChunk,
}

impl ReferencingObjectSearch {
    /// Continues the scan, and returns the objects found so far that contain bytes of each lost chunk. If no object
    /// uses a chunk's bytes, returns one object that references other chunks of the same blob.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn advance(
        &self,
        view: &dyn StateReader,
        lost_chunks: &BTreeSet<ChunkId>,
    ) -> Result<ObjectsByChunk, StoreError> {
        let mut buckets = BTreeMap::new();
        for chunk in lost_chunks {
            let shared_blob = keys::sharing::shared_blob(chunk.blob.into()).get(view)?;
            for bucket in shared_blob.into_iter().flat_map(|shared_blob| shared_blob.ref_counts_by_bucket.into_keys()) {
                buckets.extend(keys::buckets::state(bucket).get(view)?.map(|state| (bucket.0, state.name)));
            }
        }

        let mut state = self.0.lock();
        state.current_results.retain(|chunk, _| lost_chunks.contains(chunk));
        state.scan(view, &buckets, lost_chunks)?;

        let mut objects_by_chunk = state.previous_results.clone();
        for (chunk, objects) in &state.current_results {
            objects_by_chunk.entry(*chunk).or_default().extend(objects.iter().cloned());
        }

        for objects in objects_by_chunk.values_mut() {
            let first_object = objects.pop_first();
            objects.retain(|object| !object.is_unaffected);
            objects.extend(first_object);
        }

        Ok(objects_by_chunk)
    }
}

impl ScanState {
    fn scan(
        &mut self,
        view: &dyn StateReader,
        buckets: &BTreeMap<u64, String>,
        lost_chunks: &BTreeSet<ChunkId>,
    ) -> Result<(), StoreError> {
        for _ in 0..AFFECTED_OBJECT_PAGES_PER_CALL {
            let (from_bucket_id, after) = std::mem::take(&mut self.position);
            let Some((&id, name)) = buckets.range(from_bucket_id..).next() else {
                self.previous_results = std::mem::take(&mut self.current_results);
                break;
            };

            let after = after.as_ref().filter(|_| id == from_bucket_id).map(|(family, key)| (*family, &key[..]));
            let (rows, is_end) =
                account_scan::bucket_content_page(view, BucketId(id), after, (PAGE_ROWS_MAX, PAGE_BYTES_MAX))?;
            rows.iter().try_for_each(|row| self.record_references_in_row(name, row, lost_chunks))?;

            let last_row = rows.last().map(|row| (row.family_index, row.key.clone()));
            self.position = if is_end { (id + 1, None) } else { (id, last_row) };
        }

        Ok(())
    }

    fn record_references_in_row(
        &mut self,
        bucket: &str,
        row: &RowChange,
        lost_chunks: &BTreeSet<ChunkId>,
    ) -> Result<(), StoreError> {
        let (family, Some(value)) = (keys::family_by_index(row.family_index)?, &row.value) else { return Ok(()) };
        let (key, version, runs) = if family == parts::FAMILY {
            let Part { len, segments, manifest, origin_blob_ids, .. } = format::decode(value)?;
            let runs = manifest::runs(&segments, manifest.as_deref(), &origin_blob_ids, 0..len);
            (uploads::parse_key(parts::upload_key(&row.key))?.0, None, runs)
        } else if account_scan::is_object_row(family, &row.key)? {
            let object: Object = format::decode(value)?;
            (
                keys::parse_version_row(family, &row.key)?.1,
                Some(object.version().client_version_id()),
                object.runs(0..object.len),
            )
        } else {
            return Ok(());
        };

        let mut is_unaffected_by_chunk = BTreeMap::new();
        for Run { source, offset, len } in runs {
            let Some(segment) = source.map(|source| source.segment) else { continue };
            for chunk in lost_chunks.range(chunk_id(segment.blob, 0)..=chunk_id(segment.blob, u32::MAX)) {
                let [start, end] =
                    [0, 1].map(|increment| (u64::from(chunk.index) + increment) * u64::from(segment.chunk_bytes));
                *is_unaffected_by_chunk.entry(*chunk).or_insert(true) &= offset + len <= start || end <= offset;
            }
        }

        for (chunk, is_unaffected) in is_unaffected_by_chunk {
            let objects = self.current_results.entry(chunk).or_default();
            let version_id = version.map(version_id::format);
            objects.insert(ReferencingObject {
                is_unaffected,
                bucket: bucket.to_owned(),
                key: key.clone(),
                version_id,
            });
            if objects.len() > AFFECTED_OBJECTS_LISTED / lost_chunks.len() {
                objects.pop_last();
            }
        }

        Ok(())
    }
}

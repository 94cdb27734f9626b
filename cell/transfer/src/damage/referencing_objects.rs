//! Finds the object versions and upload parts that reference the shared blob to which a lost chunk belongs.
//!
//! The index records only which buckets reference a blob, so those buckets are scanned, a few batches of rows per call.
//! The result decides how a loss is reported. Repair does not depend on it.
//!
//! Rows can move behind the scan between two calls, so the scan only suggests rows. A chunk is unneeded if, in one
//! view, rows that do not use it account for all references to its blob.

use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    account_scan,
    feed::RowChange,
    format,
    keys::{self, parts, uploads},
    manifest::{self, Run},
    record::{BlobId, BucketId, Object, Part},
};
use bulkhead_cell_limits::moves::{
    AFFECTED_OBJECT_PAGES_PER_CALL, AFFECTED_OBJECTS_LISTED, LISTED_LOST_CHUNKS_MAX, PAGE_BYTES_MAX, PAGE_ROWS_MAX,
    UNAFFECTED_ROW_BYTES_MAX,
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
/// The column family and key of a row.
type RowKey = (u8, Bytes);

/// The known use of a lost chunk.
#[derive(Debug, PartialEq, Eq)]
pub enum ChunkUse {
    /// The objects found so far that contain bytes of the chunk. If there is none yet, one object that references other
    /// chunks of the same blob.
    Objects(BTreeSet<ReferencingObject>),
    /// All objects that reference the blob use only its other chunks.
    Unneeded,
}

/// A node's incremental scan for the versions and parts that use lost chunks. It restarts each time that it finishes.
#[derive(Default)]
pub struct ReferencingObjectSearch(Mutex<ScanState>);

#[derive(Default)]
struct ScanState {
    /// The id of the bucket to scan, and the column family and key of the last row that was read in it. If the bucket
    /// was deleted, the scan continues with the next bucket.
    position: (u64, Option<RowKey>),
    current_results: ObjectsByChunk,
    /// The result of the last complete scan.
    previous_results: ObjectsByChunk,
    /// The rows of unaffected objects that the current scan has found, and their size.
    current_rows: BTreeSet<RowKey>,
    current_row_bytes: usize,
    /// The same rows of the last complete scan.
    previous_rows: BTreeSet<RowKey>,
}

impl ReferencingObjectSearch {
    /// Continues the scan, and returns the use of each lost chunk for whose blob a reference has been found.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn advance(
        &self,
        view: &dyn StateReader,
        lost_chunks: &BTreeSet<ChunkId>,
    ) -> Result<BTreeMap<ChunkId, ChunkUse>, StoreError> {
        let mut buckets = BTreeMap::new();
        let mut ref_counts = BTreeMap::new();
        for chunk in lost_chunks {
            let Some(shared_blob) = keys::sharing::shared_blob(chunk.blob.into()).get(view)? else { continue };
            for &bucket in shared_blob.ref_counts_by_bucket.keys() {
                buckets.extend(keys::buckets::state(bucket).get(view)?.map(|state| (bucket.0, state.name)));
            }
            ref_counts.insert(*chunk, shared_blob.ref_counts_by_bucket.values().sum::<u64>());
        }

        let mut state = self.0.lock();
        state.current_results.retain(|chunk, _| lost_chunks.contains(chunk));
        state.scan(view, &buckets, lost_chunks)?;
        let unaffected_counts = state.count_unaffected_references(view, lost_chunks)?;

        let mut objects_by_chunk = state.previous_results.clone();
        for (chunk, objects) in &state.current_results {
            objects_by_chunk.entry(*chunk).or_default().extend(objects.iter().cloned());
        }

        let to_use = |(chunk, mut objects): (ChunkId, BTreeSet<ReferencingObject>)| {
            if unaffected_counts.get(&chunk).is_some_and(|count| ref_counts.get(&chunk) == Some(count)) {
                return (chunk, ChunkUse::Unneeded);
            }

            let first_object = objects.pop_first();
            objects.retain(|object| !object.is_unaffected);
            objects.extend(first_object);
            (chunk, ChunkUse::Objects(objects))
        };
        Ok(objects_by_chunk.into_iter().map(to_use).collect())
    }
}

impl ScanState {
    /// Reads the remembered rows again. Returns, for each chunk, the references to its blob from those that do not use
    /// the chunk.
    fn count_unaffected_references(
        &self,
        view: &dyn StateReader,
        lost_chunks: &BTreeSet<ChunkId>,
    ) -> Result<BTreeMap<ChunkId, u64>, StoreError> {
        let mut counts = BTreeMap::new();
        for (family_index, key) in self.current_rows.union(&self.previous_rows) {
            let value = view.get(keys::family_by_index(*family_index)?, key)?;
            let row = RowChange { family_index: *family_index, key: key.clone(), value };
            let Some(referrer) = Referrer::decode(&row, lost_chunks)? else { continue };
            for (chunk, _) in referrer.is_unaffected_by_chunk.iter().filter(|(_, is_unaffected)| **is_unaffected) {
                let references = referrer.blobs.iter().filter(|blob| **blob == BlobId::from(chunk.blob));
                *counts.entry(*chunk).or_default() += references.count() as u64;
            }
        }
        Ok(counts)
    }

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
                self.previous_rows = std::mem::take(&mut self.current_rows);
                self.current_row_bytes = 0;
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
        let Some(Referrer { key, version_id, is_unaffected_by_chunk, .. }) = Referrer::decode(row, lost_chunks)? else {
            return Ok(());
        };
        if self.current_row_bytes < UNAFFECTED_ROW_BYTES_MAX
            && is_unaffected_by_chunk.values().any(|is_unaffected| *is_unaffected)
            && self.current_rows.insert((row.family_index, row.key.clone()))
        {
            self.current_row_bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        }

        for (chunk, is_unaffected) in is_unaffected_by_chunk {
            let objects = self.current_results.entry(chunk).or_default();
            objects.insert(ReferencingObject {
                is_unaffected,
                bucket: bucket.to_owned(),
                key: key.clone(),
                version_id: version_id.clone(),
            });
            if objects.len() > AFFECTED_OBJECTS_LISTED / lost_chunks.len().min(LISTED_LOST_CHUNKS_MAX) {
                objects.pop_last();
            }
        }

        Ok(())
    }
}

/// The row of a version or part.
struct Referrer {
    key: String,
    version_id: Option<String>,
    /// One entry for each counted reference.
    blobs: Vec<BlobId>,
    /// Has an entry for each lost chunk of these blobs.
    is_unaffected_by_chunk: BTreeMap<ChunkId, bool>,
}

impl Referrer {
    fn decode(row: &RowChange, lost_chunks: &BTreeSet<ChunkId>) -> Result<Option<Self>, StoreError> {
        let (family, Some(value)) = (keys::family_by_index(row.family_index)?, &row.value) else { return Ok(None) };
        let (key, version_id, blobs, runs) = if family == parts::FAMILY {
            let Part { len, segments, manifest, origin_blob_ids, .. } = format::decode(value)?;
            let runs = manifest::runs(&segments, manifest.as_deref(), &origin_blob_ids, 0..len);
            let blobs = segments.iter().map(|segment| segment.blob).collect();
            (uploads::parse_key(parts::upload_key(&row.key))?.0, None, blobs, runs)
        } else if account_scan::is_object_row(family, &row.key)? {
            let object: Object = format::decode(value)?;
            (
                keys::parse_version_row(family, &row.key)?.1,
                Some(version_id::format(object.version().client_version_id())),
                object.layout.chunked_blobs().collect(),
                object.runs(0..object.len),
            )
        } else {
            return Ok(None);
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
        Ok(Some(Self { key, version_id, blobs, is_unaffected_by_chunk }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        manifest::Manifest,
        record::{BlobId, Segment},
        sharing::SharedBlob,
    };
    use bulkhead_index_testing::{MIB, TestIndex, account, etag, upload_id};
    use bulkhead_model::Timestamp;
    use bulkhead_raft_store::Mutation;

    /// A blob of three chunks, with more referencing buckets than one call scans. Each uses only the first chunk.
    struct Fixture {
        index: TestIndex,
        blob: BlobId,
        buckets: Vec<BucketId>,
        ref_counts: BTreeMap<BucketId, u64>,
        search: ReferencingObjectSearch,
    }

    impl Fixture {
        fn new() -> Self {
            let mut index = TestIndex::new();
            let blob = index.new_blob_id();
            let create_bucket = |number| index.create_bucket(&format!("bucket-{number}"), 1);
            let buckets: Vec<_> = (0..=AFFECTED_OBJECT_PAGES_PER_CALL).map(create_bucket).collect();
            let search = ReferencingObjectSearch::default();
            let mut fixture = Self { index, blob, buckets: buckets.clone(), ref_counts: BTreeMap::new(), search };
            buckets.into_iter().for_each(|bucket| fixture.add_part(bucket, "other", 0));
            fixture
        }

        /// Adds a part that consists of one chunk of the blob.
        fn add_part(&mut self, bucket: BucketId, key: &str, chunk_index: u64) {
            let segment = Segment { blob: self.blob, len: 3 * MIB, chunk_bytes: 1 << 20 };
            let runs = vec![Run { source: Some(0), offset: chunk_index * MIB, len: MIB }];
            let part = Part {
                len: MIB,
                etag: etag(0),
                modified_at: Timestamp(0),
                checksum: None,
                segments: vec![segment],
                manifest: Some(Box::new(Manifest { piece_counts: vec![0], runs })),
                origin_blob_ids: Default::default(),
            };

            *self.ref_counts.entry(bucket).or_default() += 1;
            let shared_blob = SharedBlob {
                account: account(1),
                origin_blob_id: self.blob,
                len: segment.len,
                chunk_bytes: segment.chunk_bytes,
                piece_count: 0,
                fingerprint_prefixes: Vec::new(),
                ref_counts_by_bucket: self.ref_counts.clone(),
            };

            let part_row = parts::row(bucket, key, upload_id(1), 1);
            let blob_row = keys::sharing::shared_blob(self.blob);
            self.index.store.write(vec![
                Mutation::Put { family: part_row.family, key: part_row.key, value: format::encode(&part) },
                Mutation::Put { family: blob_row.family, key: blob_row.key, value: format::encode(&shared_blob) },
            ]);
        }

        fn move_part(&mut self, key: &str, bucket: BucketId, (new_bucket, new_key): (BucketId, &str)) {
            let from = parts::row(bucket, key, upload_id(1), 1);
            let to = parts::row(new_bucket, new_key, upload_id(1), 1);
            let part = from.get(&self.index.store).expect("readable").expect("the part exists");
            self.index.store.write(vec![
                Mutation::Delete { family: from.family, key: from.key },
                Mutation::Put { family: to.family, key: to.key, value: format::encode(&part) },
            ]);
        }

        /// Continues the search for these lost chunks. Returns the listed keys of each, or `None` if it is unneeded.
        fn advance(&self, chunk_indexes: &[u32]) -> Vec<Option<Vec<String>>> {
            let lost_chunks = chunk_indexes.iter().map(|index| chunk_id(self.blob, *index)).collect();
            let to_keys = |chunk_use| match chunk_use {
                ChunkUse::Objects(objects) => Some(objects.into_iter().map(|object| object.key).collect()),
                ChunkUse::Unneeded => None,
            };
            self.search.advance(&self.index.store, &lost_chunks).expect("readable").into_values().map(to_keys).collect()
        }
    }

    fn listed(key: &str) -> Option<Vec<String>> {
        Some(vec![key.to_owned()])
    }

    #[test]
    fn chunk_is_unneeded_only_after_all_references_were_found() {
        let mut fixture = Fixture::new();
        fixture.add_part(fixture.buckets[0], "needs-2", 2);
        assert_eq!(fixture.advance(&[1]), [listed("needs-2")], "the scan is incomplete");
        assert_eq!(fixture.advance(&[1, 2]), [None, listed("other")], "chunk 2 was lost during the scan");
        assert_eq!(fixture.advance(&[1, 2]), [None, listed("needs-2")]);
        assert_eq!(fixture.advance(&[1, 2]), [None, listed("needs-2")]);
    }

    #[test]
    fn new_reference_behind_the_scan_keeps_the_chunk_reported() {
        let mut fixture = Fixture::new();
        fixture.advance(&[1]);
        assert_eq!(fixture.advance(&[1]), [None]);

        fixture.advance(&[1]);
        fixture.add_part(fixture.buckets[0], "needs-1", 1);
        assert_eq!(fixture.advance(&[1]), [listed("other")]);
        assert_eq!(fixture.advance(&[1]), [listed("needs-1")]);
    }

    #[test]
    fn row_that_moves_behind_the_scan_keeps_the_chunk_reported() {
        let mut fixture = Fixture::new();
        let first_bucket = fixture.buckets[0];
        let last_bucket = fixture.buckets[AFFECTED_OBJECT_PAGES_PER_CALL];
        fixture.add_part(last_bucket, "needs-1", 1);
        fixture.advance(&[1]);

        // Swap two rows, so that the scan misses one and sees the other twice. No reference count changes.
        fixture.move_part("needs-1", last_bucket, (first_bucket, "needs-1"));
        fixture.move_part("other", first_bucket, (last_bucket, "seen-twice"));
        assert_eq!(fixture.advance(&[1]), [listed("other")]);
        assert_eq!(fixture.advance(&[1]), [listed("needs-1")]);
    }

    #[test]
    fn unreadable_row_does_not_make_a_chunk_unneeded() {
        let mut fixture = Fixture::new();
        let row = parts::row(fixture.buckets[AFFECTED_OBJECT_PAGES_PER_CALL], "broken", upload_id(1), 1);
        fixture.index.store.write(vec![Mutation::Put { family: row.family, key: row.key, value: vec![0xff] }]);

        for _ in 0..2 {
            assert_eq!(fixture.advance(&[1]), [listed("other")]);
            assert!(fixture.search.advance(&fixture.index.store, &[chunk_id(fixture.blob, 1)].into()).is_err());
        }
    }
}

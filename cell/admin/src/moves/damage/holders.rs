//! Finds the versions and parts that need the lost chunks of shared blobs.
//!
//! The index records only which buckets reference a blob, so they are scanned, a few pages per call. Repair does not depend on the result.

use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    copy,
    feed::RowChange,
    format,
    keys::{self, parts, uploads},
    manifest::{self, Run},
    record::{BucketId, Object, Part},
};
use bulkhead_cell_limits::moves::{HOLDER_PAGES_PER_CALL, HOLDERS_LISTED, PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use bulkhead_cell_ops::{range::chunk_id, version_id};
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// A version or part that references the blob of a lost chunk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The holder uses only other chunks of the blob. Such holders sort last.
    is_readable: bool,
    pub bucket: String,
    pub key: String,
    /// `None` for a part.
    pub version_id: Option<String>,
}

type Found = BTreeMap<ChunkId, BTreeSet<Holder>>;

/// A node's scan, which starts over whenever it ends.
#[derive(Default)]
pub struct Search(Mutex<State>);

#[derive(Default)]
struct State {
    /// The bucket with this id, or else the next one, and the last row that was read in it.
    position: (u64, Option<(u8, Bytes)>),
    current: Found,
    /// The result of the last complete scan.
    previous: Found,
}

impl Search {
    /// Continues the scan, and returns the known holders that need each chunk. If none needs it, returns one of those that keep its blob alive.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn advance(&self, view: &dyn Reader, lost: &BTreeSet<ChunkId>) -> Result<Found, StoreError> {
        let mut buckets = BTreeMap::new();
        for chunk in lost {
            let shared = keys::sharing::blob(chunk.blob.into()).get(view)?;
            for bucket in shared.into_iter().flat_map(|shared| shared.holders.into_keys()) {
                buckets.extend(keys::buckets::state(bucket).get(view)?.map(|state| (bucket.0, state.name)));
            }
        }
        let mut state = self.0.lock();
        state.current.retain(|chunk, _| lost.contains(chunk));
        state.scan(view, &buckets, lost)?;
        let mut found = state.previous.clone();
        for (chunk, holders) in &state.current {
            found.entry(*chunk).or_default().extend(holders.iter().cloned());
        }
        for holders in found.values_mut() {
            let first = holders.pop_first();
            holders.retain(|holder| !holder.is_readable);
            holders.extend(first);
        }
        Ok(found)
    }
}

impl State {
    fn scan(
        &mut self,
        view: &dyn Reader,
        buckets: &BTreeMap<u64, String>,
        lost: &BTreeSet<ChunkId>,
    ) -> Result<(), StoreError> {
        for _ in 0..HOLDER_PAGES_PER_CALL {
            let (from, after) = std::mem::take(&mut self.position);
            let Some((&id, name)) = buckets.range(from..).next() else {
                self.previous = std::mem::take(&mut self.current);
                break;
            };
            let after = after.as_ref().filter(|_| id == from).map(|(family, key)| (*family, &key[..]));
            let (rows, is_end) = copy::contents_page(view, BucketId(id), after, (PAGE_ROWS_MAX, PAGE_BYTES_MAX))?;
            rows.iter().try_for_each(|row| self.examine(name, row, lost))?;
            let last = rows.last().map(|row| (row.family, row.key.clone()));
            self.position = if is_end { (id + 1, None) } else { (id, last) };
        }
        Ok(())
    }

    fn examine(&mut self, bucket: &str, row: &RowChange, lost: &BTreeSet<ChunkId>) -> Result<(), StoreError> {
        let (family, Some(value)) = (keys::family(row.family)?, &row.value) else { return Ok(()) };
        let (key, version, runs) = if family == parts::FAMILY {
            let Part { len, segments, manifest, origins, .. } = format::decode(value)?;
            let runs = manifest::runs(&segments, manifest.as_deref(), &origins, 0..len);
            (uploads::parse(parts::upload(&row.key))?.0, None, runs)
        } else if copy::is_object(family, &row.key)? {
            let object: Object = format::decode(value)?;
            (keys::version_row(family, &row.key)?.1, Some(object.version().name()), object.runs(0..object.len))
        } else {
            return Ok(());
        };
        let mut chunks = BTreeMap::new();
        for Run { source, offset, len } in runs {
            let Some(segment) = source.map(|source| source.segment) else { continue };
            for chunk in lost.range(chunk_id(segment.blob, 0)..=chunk_id(segment.blob, u32::MAX)) {
                let [start, end] = [0, 1].map(|more| (u64::from(chunk.index) + more) * u64::from(segment.chunk_bytes));
                *chunks.entry(*chunk).or_insert(true) &= offset + len <= start || end <= offset;
            }
        }
        for (chunk, is_readable) in chunks {
            let holders = self.current.entry(chunk).or_default();
            let version_id = version.map(version_id::show);
            holders.insert(Holder { is_readable, bucket: bucket.to_owned(), key: key.clone(), version_id });
            if holders.len() > HOLDERS_LISTED / lost.len() {
                holders.pop_last();
            }
        }
        Ok(())
    }
}

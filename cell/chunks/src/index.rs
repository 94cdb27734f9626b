//! The chunk index: where each chunk lies, and how much of each extent is live. Kept in memory only, and rebuilt from the extents at open.
//!
//! - It has durable records only. Of several records of one chunk only one counts.
//! - One lock guards it, held only for a lookup or a bounded batch. A lookup returns the extent with the location, so that a reader can
//!   finish even if the extent is removed meanwhile.
//! - A damaged record is remembered until another replaces it or the chunk is freed. Its extent is kept until then, since a later read may
//!   succeed.

use crate::{
    ChunkId,
    disk::DiskFile,
    extent::{Extent, ExtentId},
    format::{FooterEntry, PAGE_BYTES, record_bytes},
};
use bulkhead_cell_limits::FREED_AT_ONCE_MAX;
use parking_lot::RwLock;
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

/// Where a chunk's record lies. 16 bytes, since there may be many millions of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    pub extent: ExtentId,
    /// Offset of the record's head, in pages.
    page: u32,
    pub len: u32,
    /// CRC32C of the CRC table: two chunks with equal length and table CRC are the same bytes.
    pub table_crc: u32,
}

impl Location {
    /// The location of a footer entry's record.
    pub fn new(extent: ExtentId, entry: &FooterEntry) -> Self {
        let page =
            u32::try_from(entry.offset / PAGE_BYTES).expect("an extent of at most 4 GiB has at most a million pages");
        Self { extent, page, len: entry.head.len, table_crc: entry.head.table_crc }
    }

    /// Offset of the record's head, in bytes.
    pub fn offset(&self) -> u64 {
        u64::from(self.page) * PAGE_BYTES
    }
}

/// [`ChunkId`] without the padding that a 16-byte alignment costs. Sorts the same.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key(u64, u64, u32);

impl From<ChunkId> for Key {
    fn from(id: ChunkId) -> Self {
        let [high, low] =
            [id.blob >> 64, id.blob & u128::from(u64::MAX)].map(|half| u64::try_from(half).expect("half of 128 bits"));
        Self(high, low, id.index)
    }
}

impl From<Key> for ChunkId {
    fn from(Key(high, low, index): Key) -> Self {
        Self { blob: (u128::from(high) << 64) | u128::from(low), index }
    }
}

/// State of an extent.
///
/// ```text
///  Open ─► Sealed ─► trash
///    └───► Failed ────┘ └─► Kept      to stay until the next open
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtentState {
    /// The writer appends to it.
    Open,
    /// It never changes again.
    Sealed,
    /// A write, a sync or the sealing failed. It has no footer, and nothing more is written to it.
    Failed,
    /// The extent could not be renamed, or not be read whole and so may hold unknown chunks. It stays unchanged until the next open.
    Kept,
}

/// Usage of an extent. Bytes are those of whole records, heads and padding included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub state: ExtentState,
    /// Bytes of the records that the chunk index points to.
    pub live: u64,
    /// Bytes used after the header: live and dead records, and space lost to a failure.
    pub used: u64,
    /// Damaged records that were neither replaced nor freed.
    pub corrupt: u32,
}

impl Usage {
    /// An extent that the chunk index does not point to yet.
    pub fn new(state: ExtentState, used: u64) -> Self {
        Self { state, live: 0, used, corrupt: 0 }
    }

    /// Bytes of records that nobody needs, or that are damaged.
    pub fn dead(&self) -> u64 {
        self.used.saturating_sub(self.live)
    }
}

/// Freed chunks, and the bytes of their records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Freed {
    pub chunks: u64,
    pub bytes: u64,
}

/// An extent and its usage.
#[derive(Clone)]
pub struct ExtentEntry {
    pub extent: Arc<Extent>,
    pub usage: Usage,
    /// All acknowledged records, when no footer lists them.
    pub entries: Option<Arc<[FooterEntry]>>,
}

impl ExtentEntry {
    pub fn new(extent: Arc<Extent>, usage: Usage) -> Self {
        Self { extent, usage, entries: None }
    }

    fn is_empty(&self) -> bool {
        let ended = match self.usage.state {
            ExtentState::Sealed | ExtentState::Failed => true,
            ExtentState::Open | ExtentState::Kept => false,
        };
        ended && self.usage.live == 0 && self.usage.corrupt == 0
    }
}

/// All extents, and the chunks in them.
#[derive(Default)]
pub struct ChunkIndex {
    tables: RwLock<Tables>,
}

#[derive(Default)]
struct Tables {
    chunks: BTreeMap<Key, Location>,
    /// The damaged record of each chunk that has no intact one.
    corrupt: BTreeMap<Key, Location>,
    extents: BTreeMap<ExtentId, ExtentEntry>,
    /// The live bytes of extents whose files were closed.
    closed_live: u64,
    /// Where [`ChunkIndex::next_corrupt`] continues.
    corrupt_cursor: Option<Key>,
}

impl Tables {
    fn usage(&mut self, extent: ExtentId, change: impl FnOnce(&mut Usage)) {
        if let Some(held) = self.extents.get_mut(&extent) {
            change(&mut held.usage);
        }
    }

    fn dies(&mut self, dead: Location) {
        self.usage(dead.extent, |usage| usage.live = usage.live.saturating_sub(record_bytes(dead.len)));
    }

    /// Forgets the damaged record of the chunk, if there is one.
    fn settle(&mut self, key: Key) {
        if let Some(damaged) = self.corrupt.remove(&key) {
            self.usage(damaged.extent, |usage| usage.corrupt = usage.corrupt.saturating_sub(1));
        }
    }

    fn insert(&mut self, key: Key, location: Location) {
        self.settle(key);
        if let Some(before) = self.chunks.insert(key, location) {
            self.dies(before);
        }
        self.usage(location.extent, |usage| usage.live += record_bytes(location.len));
    }
}

impl ChunkIndex {
    pub fn add_extent(&self, held: ExtentEntry) {
        self.tables.write().extents.insert(held.extent.id, held);
    }

    /// What is known of an extent.
    pub fn extent(&self, id: ExtentId) -> Option<ExtentEntry> {
        self.tables.read().extents.get(&id).cloned()
    }

    /// The extent, if nothing in it is needed and nothing will be written to it.
    pub fn emptied(&self, id: ExtentId) -> Option<ExtentEntry> {
        self.extent(id).filter(ExtentEntry::is_empty)
    }

    /// Removes an extent that is in trash now.
    pub fn remove_extent(&self, id: ExtentId) {
        self.tables.write().extents.remove(&id);
    }

    /// Adds an extent that was in trash.
    pub fn put_back(&self, held: ExtentEntry) {
        let usage = Usage::new(held.usage.state, held.usage.used);
        self.add_extent(ExtentEntry { usage, ..held });
    }

    /// Sets an extent's state and the bytes used after its header.
    pub fn set_extent(&self, id: ExtentId, state: ExtentState, used: u64) {
        self.tables.write().usage(id, |usage| (usage.state, usage.used) = (state, used));
    }

    /// Marks an extent as failed: nothing more is written to it. It has no footer, so `entries` lists its records.
    pub fn extent_failed(&self, id: ExtentId, used: u64, entries: &[FooterEntry]) {
        let mut tables = self.tables.write();
        tables.usage(id, |usage| (usage.state, usage.used) = (ExtentState::Failed, used));
        if let Some(held) = tables.extents.get_mut(&id) {
            held.entries = Some(entries.into());
        }
    }

    pub fn get(&self, id: ChunkId) -> Option<Location> {
        self.tables.read().chunks.get(&id.into()).copied()
    }

    /// The location of the chunk, and the extent to read it from.
    pub fn find(&self, id: ChunkId) -> Option<(Location, Arc<Extent>)> {
        let tables = self.tables.read();
        let location = *tables.chunks.get(&id.into())?;
        tables.extents.get(&location.extent).map(|held| (location, Arc::clone(&held.extent)))
    }

    /// Points the chunk to `location`, which must be durable.
    pub fn insert(&self, id: ChunkId, location: Location) {
        self.tables.write().insert(id.into(), location);
    }

    /// Points the chunk to `location`, unless another record of it is known.
    pub fn insert_absent(&self, id: ChunkId, location: Location) {
        let key = Key::from(id);
        let mut tables = self.tables.write();
        if !tables.chunks.contains_key(&key) {
            tables.insert(key, location);
        }
    }

    /// Switches the chunk from `from` to `to`, which must be durable. Returns false and does nothing when the chunk is no longer at `from`.
    pub fn switch(&self, id: ChunkId, from: Location, to: Location) -> bool {
        let key = Key::from(id);
        let mut tables = self.tables.write();
        let there = tables.chunks.get(&key) == Some(&from);
        if there {
            tables.insert(key, to);
        }
        there
    }

    /// Drops a damaged record, unless another has replaced it.
    pub fn forget(&self, id: ChunkId, damaged: Location) {
        let key = Key::from(id);
        let mut tables = self.tables.write();
        if tables.chunks.get(&key) == Some(&damaged) {
            tables.chunks.remove(&key);
            tables.dies(damaged);
            tables.corrupt.insert(key, damaged);
            tables.usage(damaged.extent, |usage| usage.corrupt += 1);
        }
    }

    /// Drops chunks that nobody needs any more.
    pub fn free(&self, ids: &[ChunkId]) -> Freed {
        let mut freed = Freed::default();
        for batch in ids.chunks(FREED_AT_ONCE_MAX) {
            let mut tables = self.tables.write();
            for key in batch.iter().copied().map(Key::from) {
                tables.settle(key);
                if let Some(dead) = tables.chunks.remove(&key) {
                    tables.dies(dead);
                    freed.chunks += 1;
                    freed.bytes += record_bytes(dead.len);
                }
            }
        }
        freed
    }

    /// The first `max` chunks after `after`, in the order of their ids.
    pub fn page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        let from = after.map_or(Unbounded, |after| Excluded(Key::from(after)));
        self.tables.read().chunks.range((from, Unbounded)).take(max).map(|(key, _)| (*key).into()).collect()
    }

    /// The chunks from `first` to `last`, inclusive.
    pub fn between(&self, first: ChunkId, last: ChunkId) -> Vec<ChunkId> {
        self.tables.read().chunks.range(Key::from(first)..=Key::from(last)).map(|(key, _)| (*key).into()).collect()
    }

    /// Up to `max` chunks without an intact record. Successive calls cycle through all of them.
    pub fn next_corrupt(&self, max: usize) -> Vec<ChunkId> {
        let mut tables = self.tables.write();
        let from = tables.corrupt_cursor.map_or(Unbounded, Excluded);
        let ids: Vec<ChunkId> =
            tables.corrupt.range((from, Unbounded)).take(max).map(|(key, _)| (*key).into()).collect();
        tables.corrupt_cursor = ids.last().filter(|_| ids.len() == max).map(|id| Key::from(*id));
        ids
    }

    /// The first `max` chunks without an intact record.
    pub fn list_corrupt(&self, max: usize) -> Vec<ChunkId> {
        self.tables.read().corrupt.keys().take(max).map(|key| (*key).into()).collect()
    }

    /// Whether the copy or a shard of a chunk has only a damaged record.
    pub fn is_corrupt(&self, chunk: ChunkId) -> bool {
        let of_blob = Key::from(chunk)..=Key::from(ChunkId { index: u32::MAX, ..chunk });
        self.tables.read().corrupt.range(of_blob).any(|(key, _)| ChunkId::from(*key).whole() == chunk)
    }

    /// Forgets the damaged record of a chunk that has a copy on another disk.
    pub fn settle(&self, id: ChunkId) {
        self.tables.write().settle(id.into());
    }

    /// The files of the first `max` extents after `after`.
    pub fn files(&self, after: Option<ExtentId>, max: usize) -> Vec<(ExtentId, Arc<dyn DiskFile>)> {
        let tables = self.tables.read();
        let extents = tables.extents.range((after.map_or(Unbounded, Excluded), Unbounded));
        extents.take(max).map(|(id, held)| (*id, Arc::clone(&held.extent.file))).collect()
    }

    /// Drops all extents. Their chunks stay listed, but cannot be read.
    pub fn close_extents(&self) {
        let mut tables = self.tables.write();
        let extents = std::mem::take(&mut tables.extents);
        tables.closed_live += extents.values().map(|held| held.usage.live).sum::<u64>();
        // Closing a file can block.
        drop(tables);
        drop(extents);
    }

    /// Bytes of the records of all chunks.
    pub fn live_bytes(&self) -> u64 {
        let tables = self.tables.read();
        tables.closed_live + tables.extents.values().map(|held| held.usage.live).sum::<u64>()
    }

    /// The chunks in an extent, in the order of their records. Visits the whole index, in batches.
    pub fn search(&self, extent: ExtentId) -> Vec<ChunkId> {
        let mut found = Vec::new();
        let mut next = Some(Unbounded);
        while let Some(from) = next.take() {
            for (key, location) in self.tables.read().chunks.range((from, Unbounded)).take(FREED_AT_ONCE_MAX) {
                found.extend((location.extent == extent).then_some((location.page, *key)));
                next = Some(Excluded(*key));
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(_, key)| key.into()).collect()
    }

    /// Number of chunks.
    pub fn chunks(&self) -> usize {
        self.tables.read().chunks.len()
    }

    /// Number of chunks without an intact record.
    pub fn corrupt(&self) -> usize {
        self.tables.read().corrupt.len()
    }

    /// Number of extents.
    pub fn extents(&self) -> usize {
        self.tables.read().extents.len()
    }

    /// The usage of each extent, oldest first.
    pub fn usages(&self) -> Vec<(ExtentId, Usage)> {
        self.tables.read().extents.iter().map(|(id, held)| (*id, held.usage)).collect()
    }
}

#[cfg(test)]
impl ChunkIndex {
    /// Live bytes and damaged records of each extent, counted anew from the chunks.
    pub fn recount(&self) -> BTreeMap<ExtentId, (u64, u32)> {
        let tables = self.tables.read();
        let mut counted: BTreeMap<_, _> = tables.extents.keys().map(|id| (*id, (0, 0))).collect();
        for location in tables.chunks.values() {
            counted.entry(location.extent).or_default().0 += record_bytes(location.len);
        }
        for location in tables.corrupt.values() {
            counted.entry(location.extent).or_default().1 += 1;
        }
        counted
    }
}

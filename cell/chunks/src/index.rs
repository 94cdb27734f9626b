//! The chunk index of one disk, which is unrelated to the cell's metadata index. It records the location of each chunk,
//! and how much of each extent (an append-only file with one record per chunk) is live. It is kept only in memory and
//! is rebuilt from the extents when the disk is opened.
//!
//! - It contains only durable records. If a chunk has several records, the index points to only one.
//! - One lock guards it, and is held only for a lookup or a bounded batch. A lookup returns the extent together with
//!   the location, so that a reader can finish even if the extent is removed in the meantime.
//! - A damaged record is remembered until another record replaces it or the chunk is freed. Its extent is kept until
//!   then, since its other blocks are still served and a later read may succeed.

use crate::{
    ChunkId,
    disk::DiskFile,
    extent::{Extent, ExtentId},
    format::{FooterEntry, PAGE_BYTES, record_bytes},
};
use bulkhead_cell_limits::CHUNK_INDEX_BATCH_SIZE;
use parking_lot::RwLock;
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

/// The location of a chunk's record. This type takes only 16 bytes, since there may be many millions of chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordLocation {
    pub extent_id: ExtentId,
    /// The offset of the record's header in the extent, in pages.
    offset_pages: u32,
    pub len: u32,
    /// The CRC32C of the record's table of block CRCs. Two chunks with equal `len` and equal `crc_table_checksum` are
    /// treated as identical.
    pub crc_table_checksum: u32,
}

impl RecordLocation {
    /// The location of a footer entry's record.
    pub fn new(extent: ExtentId, entry: &FooterEntry) -> Self {
        let offset_pages =
            u32::try_from(entry.offset / PAGE_BYTES).expect("an extent of at most 4 GiB has at most a million pages");
        Self {
            extent_id: extent,
            offset_pages,
            len: entry.header.len,
            crc_table_checksum: entry.header.crc_table_checksum,
        }
    }

    /// Returns the offset of the record's header in the extent, in bytes.
    pub fn offset(&self) -> u64 {
        u64::from(self.offset_pages) * PAGE_BYTES
    }
}

/// A [`ChunkId`] without the padding of its 16-byte alignment. Both types have the same sort order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PackedChunkId(u64, u64, u32);

impl From<ChunkId> for PackedChunkId {
    fn from(id: ChunkId) -> Self {
        let [high, low] =
            [id.blob >> 64, id.blob & u128::from(u64::MAX)].map(|half| u64::try_from(half).expect("half of 128 bits"));
        Self(high, low, id.index)
    }
}

impl From<PackedChunkId> for ChunkId {
    fn from(PackedChunkId(high, low, index): PackedChunkId) -> Self {
        Self { blob: (u128::from(high) << 64) | u128::from(low), index }
    }
}

/// The state of an extent.
///
/// - An `Open` extent becomes `Sealed` or `Failed`. In either state, it is moved to the trash for deletion once it has
///   no live or damaged records.
/// - An extent that becomes `Frozen` stays so until the disk is next opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtentState {
    /// The writer appends to the extent.
    Open,
    /// The extent has a footer, which lists its records, and never changes again.
    Sealed,
    /// A write, a sync or the sealing failed, or a scan found a partly intact record. The extent has no footer, and
    /// nothing more is written to it.
    Failed,
    /// The extent could not be renamed, or could not be read completely and so may hold unknown chunks. It stays
    /// unchanged until the disk is next opened.
    Frozen,
}

/// The usage of an extent. Byte counts cover whole records, including their headers and padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExtentUsage {
    pub state: ExtentState,
    /// Bytes of the records that the chunk index points to.
    pub live_bytes: u64,
    /// Bytes used after the header: live and dead records, and space lost to a failure.
    pub used_bytes: u64,
    /// Damaged records that were neither replaced nor freed.
    pub damaged_records: u32,
}

impl ExtentUsage {
    /// Creates the usage of an extent that the chunk index does not point to yet.
    pub fn new(state: ExtentState, used_bytes: u64) -> Self {
        Self { state, live_bytes: 0, used_bytes, damaged_records: 0 }
    }

    /// Returns the bytes of records that are no longer needed or are damaged.
    pub fn dead_bytes(&self) -> u64 {
        self.used_bytes.saturating_sub(self.live_bytes)
    }
}

/// The number of chunks that were freed, and the total size of their records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FreedStats {
    pub chunk_count: u64,
    pub bytes: u64,
}

/// An extent and its usage.
#[derive(Clone)]
pub struct ExtentEntry {
    pub extent: Arc<Extent>,
    pub usage: ExtentUsage,
    /// The list of all acknowledged records. It is kept in memory only for an extent that has no footer to list them.
    pub footerless_records: Option<Arc<[FooterEntry]>>,
}

impl ExtentEntry {
    pub fn new(extent: Arc<Extent>, usage: ExtentUsage) -> Self {
        Self { extent, usage, footerless_records: None }
    }

    fn can_be_trashed(&self) -> bool {
        let is_sealed_or_failed = match self.usage.state {
            ExtentState::Sealed | ExtentState::Failed => true,
            ExtentState::Open | ExtentState::Frozen => false,
        };
        is_sealed_or_failed && self.usage.live_bytes == 0 && self.usage.damaged_records == 0
    }
}

/// All extents, and the chunks in them.
#[derive(Default)]
pub struct ChunkIndex {
    tables: RwLock<Tables>,
}

#[derive(Default)]
struct Tables {
    chunks: BTreeMap<PackedChunkId, RecordLocation>,
    /// The damaged record of each chunk that has no intact one.
    damaged_locations: BTreeMap<PackedChunkId, RecordLocation>,
    /// The records that may have intact blocks, of chunks that have no intact record.
    partly_intact_locations: BTreeMap<PackedChunkId, RecordLocation>,
    extents: BTreeMap<ExtentId, ExtentEntry>,
    /// The live bytes of the extents that [`ChunkIndex::close_extents`] has removed from `extents`.
    closed_extents_live_bytes: u64,
    /// The total length of `chunks`.
    payload_bytes: u64,
    /// The last chunk that [`ChunkIndex::next_damaged_chunks`] returned. The next call continues after it.
    damaged_cursor: Option<PackedChunkId>,
}

impl Tables {
    fn update_usage(&mut self, extent: ExtentId, change: impl FnOnce(&mut ExtentUsage)) {
        if let Some(entry) = self.extents.get_mut(&extent) {
            change(&mut entry.usage);
        }
    }

    fn subtract_live_bytes(&mut self, location: RecordLocation) {
        self.payload_bytes = self.payload_bytes.saturating_sub(location.len.into());
        self.update_usage(location.extent_id, |usage| {
            usage.live_bytes = usage.live_bytes.saturating_sub(record_bytes(location.len))
        });
    }

    /// Removes the damaged record of the chunk from the index, if there is one.
    fn clear_damaged(&mut self, key: PackedChunkId) {
        self.partly_intact_locations.remove(&key);
        if let Some(damaged_location) = self.damaged_locations.remove(&key) {
            self.update_usage(damaged_location.extent_id, |usage| {
                usage.damaged_records = usage.damaged_records.saturating_sub(1)
            });
        }
    }

    fn insert(&mut self, key: PackedChunkId, location: RecordLocation) {
        self.clear_damaged(key);
        if let Some(old_location) = self.chunks.insert(key, location) {
            self.subtract_live_bytes(old_location);
        }
        self.payload_bytes += u64::from(location.len);
        self.update_usage(location.extent_id, |usage| usage.live_bytes += record_bytes(location.len));
    }
}

impl ChunkIndex {
    pub fn add_extent(&self, entry: ExtentEntry) {
        self.tables.write().extents.insert(entry.extent.id, entry);
    }

    /// Returns an extent and its usage.
    pub fn extent(&self, id: ExtentId) -> Option<ExtentEntry> {
        self.tables.read().extents.get(&id).cloned()
    }

    /// Returns the extent if it has no live or damaged records and will not be written again.
    pub fn extent_if_trashable(&self, id: ExtentId) -> Option<ExtentEntry> {
        self.extent(id).filter(ExtentEntry::can_be_trashed)
    }

    /// Removes an extent that has been moved to the trash.
    pub fn remove_extent(&self, id: ExtentId) {
        let mut tables = self.tables.write();
        tables.extents.remove(&id);
        tables.partly_intact_locations.retain(|_, location| location.extent_id != id);
    }

    /// Adds an extent that has been restored from the trash.
    pub fn restore_extent(&self, entry: ExtentEntry) {
        let usage = ExtentUsage::new(entry.usage.state, entry.usage.used_bytes);
        self.add_extent(ExtentEntry { usage, ..entry });
    }

    /// Sets an extent's state and the bytes used after its header.
    pub fn update_extent(&self, id: ExtentId, state: ExtentState, used_bytes: u64) {
        self.tables.write().update_usage(id, |usage| (usage.state, usage.used_bytes) = (state, used_bytes));
    }

    /// Marks an extent as failed: nothing more is written to it. It has no footer, so `entries` lists its records.
    pub fn mark_extent_failed(&self, id: ExtentId, used_bytes: u64, entries: &[FooterEntry]) {
        let mut tables = self.tables.write();
        tables.update_usage(id, |usage| (usage.state, usage.used_bytes) = (ExtentState::Failed, used_bytes));
        if let Some(entry) = tables.extents.get_mut(&id) {
            entry.footerless_records = Some(entries.into());
        }
    }

    pub fn get(&self, id: ChunkId) -> Option<RecordLocation> {
        self.tables.read().chunks.get(&id.into()).copied()
    }

    /// The location of the chunk, and the extent to read it from.
    pub fn get_with_extent(&self, id: ChunkId) -> Option<(RecordLocation, Arc<Extent>)> {
        let tables = self.tables.read();
        let location = *tables.chunks.get(&id.into())?;
        tables.extents.get(&location.extent_id).map(|entry| (location, Arc::clone(&entry.extent)))
    }

    /// Points the chunk to `location`, which must be durable.
    pub fn insert(&self, id: ChunkId, location: RecordLocation) {
        self.tables.write().insert(id.into(), location);
    }

    /// Points the chunk to `location`, unless another record of it is known.
    pub fn insert_if_absent(&self, id: ChunkId, location: RecordLocation) {
        let key = PackedChunkId::from(id);
        let mut tables = self.tables.write();
        if !tables.chunks.contains_key(&key) {
            tables.insert(key, location);
        }
    }

    /// Points the chunk to `to`, which must be durable, if it is still at `from`. Returns whether the location was
    /// changed.
    pub fn relocate(&self, id: ChunkId, from: RecordLocation, to: RecordLocation) -> bool {
        let key = PackedChunkId::from(id);
        let mut tables = self.tables.write();
        let is_still_at_old_location = tables.chunks.get(&key) == Some(&from);
        if is_still_at_old_location {
            tables.insert(key, to);
        }
        is_still_at_old_location
    }

    /// Marks a chunk's record as damaged, so that the chunk counts as missing. Does nothing if another record has
    /// already replaced the damaged one.
    pub fn mark_damaged(&self, id: ChunkId, damaged_location: RecordLocation) {
        let key = PackedChunkId::from(id);
        let mut tables = self.tables.write();
        if tables.chunks.get(&key) == Some(&damaged_location) {
            tables.chunks.remove(&key);
            tables.subtract_live_bytes(damaged_location);
            tables.damaged_locations.insert(key, damaged_location);
            tables.update_usage(damaged_location.extent_id, |usage| usage.damaged_records += 1);
        }
    }

    /// Keeps serving the intact blocks of a damaged record until the chunk is replaced or freed. Does nothing for a
    /// shard, which can be wrong as a whole although each of its blocks matches its CRC.
    pub fn mark_partly_intact(&self, id: ChunkId, location: RecordLocation) {
        let key = PackedChunkId::from(id);
        let mut tables = self.tables.write();
        if id.as_shard().is_none() && !tables.chunks.contains_key(&key) {
            tables.partly_intact_locations.insert(key, location);
        }
    }

    /// The location of the chunk's [partly intact](Self::mark_partly_intact) record, and the extent to read it from.
    pub fn get_partly_intact(&self, id: ChunkId) -> Option<(RecordLocation, Arc<Extent>)> {
        let tables = self.tables.read();
        let location = *tables.partly_intact_locations.get(&id.into())?;
        tables.extents.get(&location.extent_id).map(|entry| (location, Arc::clone(&entry.extent)))
    }

    /// Returns the location of the chunk's damaged record, if the chunk has no intact one.
    pub fn damaged_location(&self, id: ChunkId) -> Option<RecordLocation> {
        self.tables.read().damaged_locations.get(&id.into()).copied()
    }

    /// Reverts [`Self::mark_damaged`], unless the chunk has been replaced or freed since.
    pub fn mark_intact(&self, id: ChunkId, location: RecordLocation) {
        let key = PackedChunkId::from(id);
        let mut tables = self.tables.write();
        if tables.damaged_locations.get(&key) == Some(&location) {
            tables.insert(key, location);
        }
    }

    /// Drops chunks that are no longer needed.
    pub fn free(&self, ids: &[ChunkId]) -> FreedStats {
        let mut freed = FreedStats::default();
        for batch in ids.chunks(CHUNK_INDEX_BATCH_SIZE) {
            let mut tables = self.tables.write();
            for key in batch.iter().copied().map(PackedChunkId::from) {
                tables.clear_damaged(key);
                if let Some(location) = tables.chunks.remove(&key) {
                    tables.subtract_live_bytes(location);
                    freed.chunk_count += 1;
                    freed.bytes += record_bytes(location.len);
                }
            }
        }

        freed
    }

    /// The first `max` chunks after `after`, in the order of their ids.
    pub fn list_page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        let from = after.map_or(Unbounded, |after| Excluded(PackedChunkId::from(after)));
        self.tables.read().chunks.range((from, Unbounded)).take(max).map(|(key, _)| (*key).into()).collect()
    }

    /// Returns the chunks with ids from `first` to `last`, inclusive.
    pub fn list_range(&self, first: ChunkId, last: ChunkId) -> Vec<ChunkId> {
        self.tables
            .read()
            .chunks
            .range(PackedChunkId::from(first)..=PackedChunkId::from(last))
            .map(|(key, _)| (*key).into())
            .collect()
    }

    /// Up to `max` chunks without an intact record. Successive calls cycle through all of them.
    pub fn next_damaged_chunks(&self, max: usize) -> Vec<ChunkId> {
        let mut tables = self.tables.write();
        let from = tables.damaged_cursor.map_or(Unbounded, Excluded);
        let ids: Vec<ChunkId> =
            tables.damaged_locations.range((from, Unbounded)).take(max).map(|(key, _)| (*key).into()).collect();
        tables.damaged_cursor = ids.last().filter(|_| ids.len() == max).map(|id| PackedChunkId::from(*id));
        ids
    }

    /// The first `max` chunks without an intact record.
    pub fn list_damaged(&self, max: usize) -> Vec<ChunkId> {
        self.tables.read().damaged_locations.keys().take(max).map(|key| (*key).into()).collect()
    }

    /// Returns whether the full copy or any shard of `chunk` is damaged and has no intact record on this disk.
    pub fn is_damaged(&self, chunk: ChunkId) -> bool {
        let blob_range = PackedChunkId::from(chunk)..=PackedChunkId::from(ChunkId { index: u32::MAX, ..chunk });
        self.tables
            .read()
            .damaged_locations
            .range(blob_range)
            .any(|(key, _)| ChunkId::from(*key).whole_chunk_id() == chunk)
    }

    /// Forgets the damaged record of a chunk that has an intact copy on another disk.
    pub fn clear_damaged(&self, id: ChunkId) {
        self.tables.write().clear_damaged(id.into());
    }

    /// The files of the first `max` extents after `after`.
    pub fn extent_files(&self, after: Option<ExtentId>, max: usize) -> Vec<(ExtentId, Arc<dyn DiskFile>)> {
        let tables = self.tables.read();
        let extents = tables.extents.range((after.map_or(Unbounded, Excluded), Unbounded));
        extents.take(max).map(|(id, entry)| (*id, Arc::clone(&entry.extent.file))).collect()
    }

    /// Drops all extents, which closes their files. Their chunks stay listed, but cannot be read.
    pub fn close_extents(&self) {
        let mut tables = self.tables.write();
        let extents = std::mem::take(&mut tables.extents);
        tables.closed_extents_live_bytes += extents.values().map(|entry| entry.usage.live_bytes).sum::<u64>();
        // Release the lock first, because closing a file can block.
        drop(tables);
        drop(extents);
    }

    /// Returns the total size in bytes of the records that the index points to.
    pub fn live_bytes(&self) -> u64 {
        let tables = self.tables.read();
        tables.closed_extents_live_bytes + tables.extents.values().map(|entry| entry.usage.live_bytes).sum::<u64>()
    }

    /// Returns the total length of the chunks, without the headers and padding of their records.
    pub fn payload_bytes(&self) -> u64 {
        self.tables.read().payload_bytes
    }

    /// The chunks in an extent, in the order of their records. Visits the whole index, in batches.
    pub fn chunks_in_extent(&self, extent: ExtentId) -> Vec<ChunkId> {
        let mut records = Vec::new();
        let mut next_start = Some(Unbounded);
        while let Some(from) = next_start.take() {
            for (key, location) in self.tables.read().chunks.range((from, Unbounded)).take(CHUNK_INDEX_BATCH_SIZE) {
                records.extend((location.extent_id == extent).then_some((location.offset_pages, *key)));
                next_start = Some(Excluded(*key));
            }
        }

        records.sort_unstable();
        records.into_iter().map(|(_, key)| key.into()).collect()
    }

    /// Number of chunks.
    pub fn chunk_count(&self) -> usize {
        self.tables.read().chunks.len()
    }

    /// Number of chunks without an intact record.
    pub fn damaged_count(&self) -> usize {
        self.tables.read().damaged_locations.len()
    }

    /// Number of extents.
    pub fn extent_count(&self) -> usize {
        self.tables.read().extents.len()
    }

    /// The usage of each extent, oldest first.
    pub fn extent_usages(&self) -> Vec<(ExtentId, ExtentUsage)> {
        self.tables.read().extents.iter().map(|(id, entry)| (*id, entry.usage)).collect()
    }
}

#[cfg(test)]
impl ChunkIndex {
    /// Returns the live bytes and damaged records of each extent, recomputed from the chunks.
    pub fn recompute_usage(&self) -> BTreeMap<ExtentId, (u64, u32)> {
        let tables = self.tables.read();
        let mut counts: BTreeMap<_, _> = tables.extents.keys().map(|id| (*id, (0, 0))).collect();
        for location in tables.chunks.values() {
            counts.entry(location.extent_id).or_default().0 += record_bytes(location.len);
        }
        for location in tables.damaged_locations.values() {
            counts.entry(location.extent_id).or_default().1 += 1;
        }
        counts
    }
}

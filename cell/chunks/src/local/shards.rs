//! Keeps the shards of a chunk on different disks, so that a chunk loses at most one shard when a disk fails.
//!
//! Choosing the disk at write time is not enough. A restart puts freed and damaged shards back into their disk's chunk
//! index, and another shard of the same chunk may have been written to that disk in the meantime. On every lookup, the
//! node therefore computes a matching that assigns at most one shard to each disk, and counts only the matched shards
//! as present. An unmatched shard stays readable, and repair writes it to another disk.

use super::{DiskSet, LocalStore};
use crate::{ChunkId, DiskStore, id::ShardIdParts};
use std::sync::Arc;

/// A matching of one chunk's shards to disks. It lists each disk in service with the shard that counts as present on
/// it, if any.
pub(super) struct ShardMatching(Vec<(Arc<DiskStore>, Option<ChunkId>)>);

impl ShardMatching {
    pub fn disk_of(&self, id: ChunkId) -> Option<&Arc<DiskStore>> {
        self.0.iter().find(|(_, shard)| *shard == Some(id)).map(|(disk, _)| disk)
    }

    /// Returns the writable disks that have no matched shard, and so can store another shard of the chunk.
    pub fn unmatched_disks(&self) -> impl Iterator<Item = &Arc<DiskStore>> {
        self.0.iter().filter(|(disk, shard)| shard.is_none() && disk.writes_enabled()).map(|(disk, _)| disk)
    }
}

impl LocalStore {
    /// Returns whether a disk is available for `id`. This is false only for a shard, if every writable disk is needed
    /// for another shard of its chunk. Ignores free space.
    pub fn has_disk_for(&self, id: ChunkId) -> bool {
        id.as_shard().is_none_or(|shard| {
            let matching = self.disk_set.match_shards_to_disks(|disk| disk.stored_or_pending_shards(shard));
            matching.disk_of(id).is_some() || matching.unmatched_disks().any(|disk| disk.accepts_writes())
        })
    }
}

impl DiskSet {
    pub(super) fn match_shards_to_disks(&self, shards_on_disk: impl Fn(&DiskStore) -> Vec<ChunkId>) -> ShardMatching {
        let disks: Vec<_> = self.disks.load().iter().filter(|disk| disk.is_in_service()).cloned().collect();
        let shards_by_disk: Vec<_> = disks.iter().map(|disk| shards_on_disk(disk)).collect();
        ShardMatching(disks.into_iter().zip(maximum_matching(&shards_by_disk)).collect())
    }

    /// Whether a disk has several shards of the chunk.
    pub(super) fn any_disk_has_multiple_shards(&self, shard: ShardIdParts) -> bool {
        self.disks.load().iter().any(|disk| disk.stored_shards(shard).len() > 1)
    }
}

impl DiskStore {
    /// Returns the shards that are durable on this disk and belong to the same chunk as the given shard.
    pub(super) fn stored_shards(&self, ShardIdParts { chunk_id: chunk, scheme, .. }: ShardIdParts) -> Vec<ChunkId> {
        self.components
            .chunk_index
            .list_range(chunk.shard_id(scheme, 0), chunk.shard_id(scheme, scheme.total_shards() - 1))
    }

    /// Returns the shards that belong to the same chunk as `shard` and are durable on this disk or are being written to
    /// it. A shard may be listed twice.
    pub(super) fn stored_or_pending_shards(&self, shard: ShardIdParts) -> Vec<ChunkId> {
        // Check pending writes first and the chunk index second, because a write stays pending until its shard is in
        // the chunk index.
        let mut ids: Vec<_> =
            shard.chunk_id.shard_ids(shard.scheme).filter(|id| self.pending_writes.contains(*id)).collect();
        ids.extend(self.stored_shards(shard));
        ids
    }
}

/// Given the shards on each disk, gives as many shards as possible a disk of their own. Lower ids take precedence, so
/// writing an unmatched shard to an unmatched disk never displaces another shard.
fn maximum_matching(shards_by_disk: &[Vec<ChunkId>]) -> Vec<Option<ChunkId>> {
    let mut shards = shards_by_disk.concat();
    let mut matched_shard_by_disk = vec![None; shards_by_disk.len()];
    shards.sort_unstable();
    shards.dedup();
    for shard in shards {
        find_augmenting_path(shard, shards_by_disk, &mut matched_shard_by_disk, &mut vec![false; shards_by_disk.len()]);
    }
    matched_shard_by_disk
}

/// Searches for an augmenting path that gives `shard` a disk. A shard that already occupies the disk is reassigned to
/// another disk that also stores it. Returns whether a disk was found.
fn find_augmenting_path(
    shard: ChunkId,
    shards_by_disk: &[Vec<ChunkId>],
    matched_shard_by_disk: &mut [Option<ChunkId>],
    visited_disks: &mut [bool],
) -> bool {
    for (disk_index, shards) in shards_by_disk.iter().enumerate() {
        if !shards.contains(&shard) || std::mem::replace(&mut visited_disks[disk_index], true) {
            continue;
        }
        let occupant = matched_shard_by_disk[disk_index];
        if occupant
            .is_none_or(|other| find_augmenting_path(other, shards_by_disk, matched_shard_by_disk, visited_disks))
        {
            matched_shard_by_disk[disk_index] = Some(shard);
            return true;
        }
    }

    false
}

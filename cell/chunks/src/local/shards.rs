//! Keeps the shards of a chunk on different disks, so that the loss of a disk costs a chunk at most one shard.
//!
//! Choosing the disk at write time is not enough. A restart brings back freed and damaged records, and another shard
//! may have been written to their disk meanwhile. The node therefore matches shards to disks whenever it is asked, and
//! counts only the matched shards as held. An unmatched shard stays readable, and repair writes it to another disk.

use super::{DiskSet, LocalStore};
use crate::{ChunkId, DiskStore, id::Shard};
use std::sync::Arc;

/// The disks in service, each with the shard of one chunk that it counts for.
pub(super) struct ShardMatching(Vec<(Arc<DiskStore>, Option<ChunkId>)>);

impl ShardMatching {
    pub fn disk_of(&self, id: ChunkId) -> Option<&Arc<DiskStore>> {
        self.0.iter().find(|(_, shard)| *shard == Some(id)).map(|(disk, _)| disk)
    }

    /// The disks that can be given another shard of the chunk.
    pub fn unused(&self) -> impl Iterator<Item = &Arc<DiskStore>> {
        self.0.iter().filter(|(disk, shard)| shard.is_none() && disk.takes_writes()).map(|(disk, _)| disk)
    }
}

impl LocalStore {
    /// False for a shard if every writable disk is needed for another shard of its chunk. Ignores free space.
    pub fn has_disk_for(&self, id: ChunkId) -> bool {
        id.as_shard().is_none_or(|shard| {
            let matching = self.set.match_shards(|disk| disk.stored_or_pending_shards(shard));
            matching.disk_of(id).is_some() || matching.unused().any(|disk| disk.accepts())
        })
    }
}

impl DiskSet {
    pub(super) fn match_shards(&self, shards_on: impl Fn(&DiskStore) -> Vec<ChunkId>) -> ShardMatching {
        let disks: Vec<_> = self.disks.load().iter().filter(|disk| disk.is_in_service()).cloned().collect();
        let stored: Vec<_> = disks.iter().map(|disk| shards_on(disk)).collect();
        ShardMatching(disks.into_iter().zip(maximum_matching(&stored)).collect())
    }

    /// Whether a disk has several shards of the chunk.
    pub(super) fn has_shared_disk(&self, shard: Shard) -> bool {
        self.disks.load().iter().any(|disk| disk.stored_shards(shard).len() > 1)
    }
}

impl DiskStore {
    /// The shards of the same chunk that are durable on this disk.
    pub(super) fn stored_shards(&self, Shard { chunk, scheme, .. }: Shard) -> Vec<ChunkId> {
        self.parts.index.between(chunk.shard(scheme, 0), chunk.shard(scheme, scheme.total() - 1))
    }

    /// Also includes the shards that are being written. A shard may be listed twice.
    pub(super) fn stored_or_pending_shards(&self, shard: Shard) -> Vec<ChunkId> {
        // In this order: a write stays pending until its shard is in the index.
        let mut ids: Vec<_> = shard.chunk.shards(shard.scheme).filter(|id| self.pending.contains(*id)).collect();
        ids.extend(self.stored_shards(shard));
        ids
    }
}

/// Given the shards on each disk, gives as many shards as possible a disk of their own. Lower ids take precedence, so
/// writing an unmatched shard to an unused disk never displaces another shard.
fn maximum_matching(stored: &[Vec<ChunkId>]) -> Vec<Option<ChunkId>> {
    let mut shards = stored.concat();
    let mut matched = vec![None; stored.len()];
    shards.sort_unstable();
    shards.dedup();
    for shard in shards {
        augment(shard, stored, &mut matched, &mut vec![false; stored.len()]);
    }
    matched
}

/// Finds a disk for `shard`, if necessary by matching other shards to their duplicates.
fn augment(shard: ChunkId, stored: &[Vec<ChunkId>], matched: &mut [Option<ChunkId>], visited: &mut [bool]) -> bool {
    for (disk, shards) in stored.iter().enumerate() {
        if !shards.contains(&shard) || std::mem::replace(&mut visited[disk], true) {
            continue;
        }
        let occupant = matched[disk];
        if occupant.is_none_or(|other| augment(other, stored, matched, visited)) {
            matched[disk] = Some(shard);
            return true;
        }
    }
    false
}

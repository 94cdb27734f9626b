//! Chunks that are on several disks of a node, because a put went on to another disk or a repaired disk has returned.
//!
//! Every copy is kept until one of them has been verified on the medium. Scrub does that within its period.

use super::DiskSet;
use crate::{ChunkId, DiskStore, ReadError, index::Location};
use bulkhead_cell_limits::FREED_AT_ONCE_MAX;
use std::sync::{Arc, atomic::Ordering::SeqCst};

impl DiskSet {
    /// The disks that have the chunk, in the order in which they should be read.
    ///
    /// # Errors
    /// When their copies differ. This node cannot tell which one was acknowledged, so another node has to serve it.
    pub(super) fn holders(&self, id: ChunkId) -> Result<Vec<Arc<DiskStore>>, ReadError> {
        let mut holders = Vec::new();
        let mut expected = None;
        for disk in self.disks.load().iter() {
            let Some(found) = disk.parts.index.get(id).map(content) else { continue };
            if *expected.get_or_insert(found) != found {
                return Err(ReadError::Unreachable("two of its disks have different copies of the chunk".to_owned()));
            }
            holders.push(Arc::clone(disk));
        }
        if holders.is_empty() {
            holders.extend(self.leaving.lock().iter().find(|disk| disk.parts.index.get(id).is_some()).cloned());
        }
        holders.sort_by_cached_key(|disk| (!disk.is_in_service(), disk.is_stalled()));
        Ok(holders)
    }

    /// Forgets damaged records on `disk` whose chunks were repaired onto another disk, so that compaction can proceed.
    pub(super) fn settle_damage(&self, disk: &DiskStore) {
        for id in disk.parts.index.next_corrupt(FREED_AT_ONCE_MAX) {
            if disk.is_held_by_node(id) {
                disk.parts.index.settle(id);
                // The remaining record may now count in place of another shard, which is not queued for repair.
                if id.as_shard().is_some_and(|shard| self.has_shared_disk(shard)) {
                    self.losses.fetch_add(1, SeqCst);
                }
            }
        }
    }
}

impl DiskStore {
    /// Whether any disk of the node that is in service has the chunk.
    pub(crate) fn is_held_by_node(&self, id: ChunkId) -> bool {
        let holds = |disk: &Arc<Self>| disk.has(id) && disk.is_in_service();
        self.set.upgrade().is_some_and(|set| set.disks.load().iter().any(holds))
    }

    /// Frees the other disks' copies of a chunk that was just verified on this one.
    pub(crate) fn drop_duplicates(&self, id: ChunkId) {
        let Some(set) = self.set.upgrade() else { return };
        // Without the lock, two disks could each free the copy of the other.
        let _deciding = set.deciding.lock();
        // If this disk has another shard of the chunk, the duplicate may be the record that counts.
        if id.as_shard().is_some_and(|shard| self.stored_or_pending_shards(shard).iter().any(|other| *other != id)) {
            return;
        }
        let Some(kept) = self.parts.index.get(id).filter(|_| self.is_in_service()).map(content) else { return };
        for other in set.disks.load().iter().filter(|other| other.path() != self.path() && other.is_in_service()) {
            if other.parts.index.get(id).map(content) == Some(kept) {
                other.parts.index.free(&[id]);
            }
        }
    }
}

fn content(location: Location) -> (u32, u32) {
    (location.len, location.table_crc)
}

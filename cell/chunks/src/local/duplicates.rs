//! Handles chunks that are on several disks of a node, because a put was retried on another disk, or because a disk
//! returned to service after its chunks were repaired onto other disks.
//!
//! Every copy is kept until one of them has been verified by reading it from the disk itself, bypassing the page cache.
//! The scrub job verifies every chunk periodically, so duplicates are eventually freed.

use super::DiskSet;
use crate::{ChunkId, DiskStore, ReplicaReadError, index::RecordLocation};
use bulkhead_cell_limits::CHUNK_INDEX_BATCH_SIZE;
use std::sync::{Arc, atomic::Ordering::SeqCst};

impl DiskSet {
    /// Returns the disks that have the chunk, in the order in which they should be read.
    ///
    /// # Errors
    /// Fails if their copies differ. This node cannot tell which copy was acknowledged, so another node has to serve
    /// the chunk.
    pub(super) fn disks_with_chunk(&self, id: ChunkId) -> Result<Vec<Arc<DiskStore>>, ReplicaReadError> {
        let mut disks = Vec::new();
        let mut expected_fingerprint = None;
        for disk in self.disks.load().iter() {
            let Some(fingerprint) = disk.components.chunk_index.get(id).map(content_fingerprint) else { continue };
            if *expected_fingerprint.get_or_insert(fingerprint) != fingerprint {
                return Err(ReplicaReadError::Unavailable(
                    "two of its disks have different copies of the chunk".to_owned(),
                ));
            }
            disks.push(Arc::clone(disk));
        }

        if disks.is_empty() {
            disks.extend(
                self.readable_removed_disks
                    .lock()
                    .iter()
                    .find(|disk| disk.components.chunk_index.get(id).is_some())
                    .cloned(),
            );
        }

        disks.sort_by_cached_key(|disk| (!disk.is_in_service(), disk.is_stalled()));
        Ok(disks)
    }

    /// Forgets the damaged copies on `disk` whose chunks now have an intact copy on this node. Compaction cannot remove
    /// an extent while the chunk index lists damaged copies in it.
    pub(super) fn forget_repaired_damage(&self, disk: &DiskStore) {
        for id in disk.components.chunk_index.next_damaged_chunks(CHUNK_INDEX_BATCH_SIZE) {
            if disk.is_stored_on_node(id) {
                disk.components.chunk_index.clear_damaged(id);
                // If a disk has several shards of one chunk, only one of them counts as present. If the intact copy of
                // this shard is on such a disk, another shard may now count as missing without having been queued for
                // repair. Request a census, the job that finds missing chunks and shards.
                if id.as_shard().is_some_and(|shard| self.any_disk_has_multiple_shards(shard)) {
                    self.census_request_count.fetch_add(1, SeqCst);
                }
            }
        }
    }
}

impl DiskStore {
    /// Whether any disk of the node that is in service has the chunk.
    pub(crate) fn is_stored_on_node(&self, id: ChunkId) -> bool {
        let has_chunk = |disk: &Arc<Self>| disk.has_chunk(id) && disk.is_in_service();
        self.disk_set.upgrade().is_some_and(|disk_set| disk_set.disks.load().iter().any(has_chunk))
    }

    /// Frees the other disks' copies of a chunk that was just verified on this one.
    pub(crate) fn free_duplicates(&self, id: ChunkId) {
        let Some(disk_set) = self.disk_set.upgrade() else { return };
        // Without the lock, two disks could each free the copy of the other.
        let _guard = disk_set.placement_lock.lock();

        // If a disk has several shards of one chunk, only one of them counts as present. If this disk also has another
        // shard of the chunk, the duplicate on the other disk may be the one that counts as present, so keep it.
        if id.as_shard().is_some_and(|shard| self.stored_or_pending_shards(shard).iter().any(|other| *other != id)) {
            return;
        }

        let Some(verified_fingerprint) =
            self.components.chunk_index.get(id).filter(|_| self.is_in_service()).map(content_fingerprint)
        else {
            return;
        };

        for other_disk in disk_set
            .disks
            .load()
            .iter()
            .filter(|other_disk| other_disk.path() != self.path() && other_disk.is_in_service())
        {
            if other_disk.components.chunk_index.get(id).map(content_fingerprint) == Some(verified_fingerprint) {
                other_disk.components.chunk_index.free(&[id]);
            }
        }
    }
}

fn content_fingerprint(location: RecordLocation) -> (u32, u32) {
    (location.len, location.crc_table_checksum)
}

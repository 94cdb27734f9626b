//! The chunk store of a standalone node, which has the only copy of each chunk. Its capacity is limited only by its
//! disk, which may be small and which it shares with the control plane and with other programs.

use crate::{
    ChunkId, ChunkStore, DiskStore, LocalStoreConfig, chunk_store::ChunkStoreInner, index::RecordLocation,
    io_pacer::IoClass, reader,
};
use bulkhead_cell_limits::{
    DISK_RESERVE_BYTES,
    standalone::{
        EXTENT_BYTES_MIN, EXTENT_DISK_DIVISOR, EXTENT_FREE_SPACE_DIVISOR, INLINE_BYTES_PER_FREE_BYTE,
        JOURNAL_DISK_DIVISOR, RESERVE_BYTES_MIN, RESERVE_DISK_DIVISOR,
    },
};
use std::sync::atomic::Ordering;
use tokio::time::Instant;

impl LocalStoreConfig {
    /// Scales the reserve and the extents down to a standalone node's disk. Both may differ from one start to the next.
    #[must_use]
    pub fn scaled_to_shared_disk(self, total_bytes: u64, free_bytes: u64) -> Self {
        let extent_bytes = (total_bytes / EXTENT_DISK_DIVISOR).min(free_bytes / EXTENT_FREE_SPACE_DIVISOR);
        let extent_bytes = (extent_bytes / EXTENT_BYTES_MIN).max(1) * EXTENT_BYTES_MIN;
        let reserve_bytes = (total_bytes / RESERVE_DISK_DIVISOR).clamp(RESERVE_BYTES_MIN, DISK_RESERVE_BYTES);
        Self {
            extent_bytes: extent_bytes.min(self.extent_bytes),
            shared_disk_reserve_bytes: Some(reserve_bytes),
            ..self
        }
    }
}

impl ChunkStore {
    /// Whether the store was [configured](Self::configure) with the standalone blueprint, and so keeps only one copy.
    pub fn is_standalone(&self) -> bool {
        self.inner.is_standalone.load(Ordering::Relaxed)
    }

    /// Whether this is a standalone node that rejects writes for lack of space.
    pub fn is_standalone_and_full(&self) -> bool {
        self.is_standalone() && self.is_space_scarce()
    }

    /// Returns the size up to which a standalone node keeps small bodies in its index. Further bodies are stored as
    /// chunks, whose space is checked at each write and is freed soon after a deletion. `None` on other nodes.
    pub fn inline_bytes_max(&self) -> Option<u64> {
        let disk = self.is_standalone().then(|| self.local_store().first_disk())?;
        Some(disk.free_bytes()?.saturating_sub(disk.config.reserve_bytes()).saturating_mul(INLINE_BYTES_PER_FREE_BYTE))
    }

    /// Returns the size to which a standalone node limits each journal of requests. `None` on other nodes.
    pub fn journal_bytes_max(&self) -> Option<u64> {
        let disk = self.is_standalone().then(|| self.local_store().first_disk())?;
        Some(disk.total_bytes()? / JOURNAL_DISK_DIVISOR)
    }

    /// Returns the bytes that this node must free before it accepts writes. A standalone node has no other capacity
    /// limit, so it rejects all writes as soon as a chunk has found no space.
    pub(crate) fn local_shortfall(&self) -> u64 {
        let reserve_shortfall = self.local_store().reserve_shortfall();
        let disk = self.local_store().first_disk();
        if !self.is_standalone() || !disk.is_full() {
            return reserve_shortfall;
        }

        let required_bytes = disk.config.reserve_bytes() + disk.config.extent_bytes;
        disk.free_bytes().map_or(0, |free_bytes| required_bytes.saturating_sub(free_bytes))
    }
}

impl ChunkStoreInner {
    /// Returns the record that a standalone node must check again if a read fails, because an earlier read failed and
    /// no other copy can replace it. Once the chunk counts as lost, only tenants' reads cause a check, so that repair
    /// does not read bad sectors over and over.
    pub(crate) fn damaged_only_copy(&self, id: ChunkId, class: IoClass) -> Option<RecordLocation> {
        let disk = self.is_standalone.load(Ordering::Relaxed).then(|| self.local_store.first_disk())?;
        let location = disk.components.chunk_index.damaged_location(id)?;
        (class == IoClass::Foreground || !self.repair_queue.is_lost(id)).then_some(location)
    }
}

impl DiskStore {
    /// Serves a record that was marked as damaged again, if the disk now returns it intact.
    pub(crate) async fn restore_if_intact(&self, id: ChunkId, location: RecordLocation, deadline: Instant) {
        let result =
            self.run_read(deadline, move |components| reader::verify_at(&components.chunk_index, id, location)).await;
        if result.is_ok() {
            tracing::warn!(chunk = %id, "a chunk that could not be read earlier is intact");
            self.components.chunk_index.mark_intact(id, location);
        }
    }
}

//! Limits that a node derives from its blueprint (the file that defines its cell). Each has a minimum, which small
//! cells use.

use super::{Blueprint, Capacity, GIB, MIB, sizing::INDEX_RECORD_BYTES};

/// The longest time for which a cell keeps the result of a write, so that it can return the result again if the write
/// is retried. Results expire in one-minute steps, and are kept for 15 full minutes and up to two partial ones.
pub const OUTCOME_RETENTION_SECONDS: u64 = 17 * 60;
/// The minimum number of recorded write results that a cell can keep.
pub const RECORDED_OUTCOMES_MIN: u64 = 4_000_000;

impl Capacity {
    /// Returns the number of write results that the index keeps for retries. Allows for one delete or other write in
    /// addition to each PUT.
    ///
    /// The index's Raft state machine rejects writes based on this number, so changing the formula requires a new
    /// version of the cell's data format.
    pub fn recorded_outcomes_max(&self) -> u64 {
        self.puts_per_second.saturating_mul(2 * OUTCOME_RETENTION_SECONDS).max(RECORDED_OUTCOMES_MIN)
    }
}

impl Blueprint {
    /// The number of nodes that vote in a new cell. With five, the index survives the loss of any two nodes, as the
    /// chunks do.
    pub fn voter_count(&self) -> u32 {
        self.topology.voters.unwrap_or(if self.topology.nodes_per_az > 1 { 5 } else { 3 })
    }

    /// The number of disks that hold chunks on each node.
    pub fn data_disk_count(&self) -> u32 {
        self.hardware.disks.map_or(self.disks_per_node_min(), |disks| disks.count)
    }

    /// Whether a node has a separate disk for its index, which holds no chunks.
    pub fn has_index_disk(&self) -> bool {
        self.hardware.index_disk_bytes.is_some()
    }

    /// RocksDB's threads for flushes and compactions: a quarter of the cores.
    pub fn index_threads(&self) -> u32 {
        (self.hardware.cores.unwrap_or(0) / 4).clamp(2, 16)
    }

    /// Returns the memory for all of RocksDB's memtables: four seconds of writes, but at most a quarter of the size of
    /// its cache.
    ///
    /// The upper limit equals the disk space that a node reserves so that it can recover the memtables when its disk is
    /// full. A standalone node reserves less, and has smaller memtables.
    pub fn index_memtable_bytes(&self) -> u64 {
        if self.is_standalone() {
            return 32 * MIB;
        }
        (4 * self.index_bytes_per_second()).min(self.sizes.index_cache_bytes / 4).clamp(64 * MIB, 256 * MIB)
    }

    /// The rate of RocksDB's flushes and compactions, which write each byte about ten times.
    pub fn index_background_bytes_per_second(&self) -> u64 {
        (10 * self.index_bytes_per_second()).clamp(128 * MIB, 2 * GIB)
    }

    /// Returns the size of each of a node's two buffers for chunk transfers. One holds chunks that peers are sending.
    /// The other holds third copies that are still being written after their request was acknowledged.
    ///
    /// A buffer holds half a second of the declared traffic, and at least four chunks for each disk.
    pub fn peer_buffer_bytes(&self) -> u64 {
        let traffic_bytes = self.capacity.bytes_per_second / u64::from(self.topology.nodes_per_az.max(1)) / 2;
        let queued_bytes = 4 * u64::from(self.sizes.chunk_bytes) * u64::from(self.data_disk_count());
        traffic_bytes.max(queued_bytes).min(self.sizes.body_budget_bytes / 4).clamp(64 * MIB, 2 * GIB)
    }

    /// Bytes that the declared PUTs add to the index if every body is inline.
    fn index_bytes_per_second(&self) -> u64 {
        self.capacity.puts_per_second * (u64::from(self.sizes.inline_bytes_max) + INDEX_RECORD_BYTES)
    }
}

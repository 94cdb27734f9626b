//! Limits that a node derives from its blueprint. Each has a minimum, which small cells use.

use super::{Blueprint, Capacity, GIB, MIB, sizing::INDEX_RECORD_BYTES};

/// The longest time for which a cell keeps the outcome of a write: 15 whole ticks of a minute, and two partial ones.
pub const OUTCOME_SECONDS: u64 = 17 * 60;
/// The number of outcomes that every cell can keep.
pub const OUTCOMES_MIN: u64 = 4_000_000;

impl Capacity {
    /// The number of write outcomes that the index keeps for retries. Allows one delete or other write for every PUT.
    ///
    /// Replicas refuse writes by this number, so changing the formula requires a new cell version.
    pub fn outcomes_max(&self) -> u64 {
        self.puts_per_second.saturating_mul(2 * OUTCOME_SECONDS).max(OUTCOMES_MIN)
    }
}

impl Blueprint {
    /// The number of nodes that vote in a new cell. With five, the index survives any two nodes, as the chunks do.
    pub fn voters(&self) -> u32 {
        self.topology.voters.unwrap_or(if self.topology.nodes_per_az > 1 { 5 } else { 3 })
    }

    /// The number of disks that hold chunks on each node.
    pub fn data_disks(&self) -> u32 {
        self.hardware.disks.map_or(self.disks_per_node_min(), |disks| disks.count)
    }

    /// Whether a node keeps chunks off the disk of its index.
    pub fn has_index_disk(&self) -> bool {
        self.hardware.index_disk_bytes.is_some()
    }

    /// RocksDB's threads for flushes and compactions: a quarter of the cores.
    pub fn index_threads(&self) -> u32 {
        (self.hardware.cores.unwrap_or(0) / 4).clamp(2, 16)
    }

    /// Memory for all of RocksDB's memtables: four seconds of writes, but at most a quarter of the size of its cache.
    ///
    /// The maximum is the space that a node keeps for recovering them on a full disk.
    pub fn index_memtable_bytes(&self) -> u64 {
        (4 * self.index_bytes_per_second()).min(self.sizes.index_cache_bytes / 4).clamp(64 * MIB, 256 * MIB)
    }

    /// The rate of RocksDB's flushes and compactions, which write each byte about ten times.
    pub fn index_background_bytes_per_second(&self) -> u64 {
        (10 * self.index_bytes_per_second()).clamp(128 * MIB, 2 * GIB)
    }

    /// The size of each of two buffers: chunks that peers are sending, and third copies that outlive their request.
    ///
    /// A buffer holds half a second of the declared traffic, and at least four chunks for each disk.
    pub fn peer_buffer_bytes(&self) -> u64 {
        let traffic = self.capacity.bytes_per_second / u64::from(self.topology.nodes_per_az.max(1)) / 2;
        let queued = 4 * u64::from(self.sizes.chunk_bytes) * u64::from(self.data_disks());
        traffic.max(queued).min(self.sizes.body_budget_bytes / 4).clamp(64 * MIB, 2 * GIB)
    }

    /// Bytes that the declared PUTs add to the index if every body is inline.
    fn index_bytes_per_second(&self) -> u64 {
        self.capacity.puts_per_second * (u64::from(self.sizes.inline_bytes_max) + INDEX_RECORD_BYTES)
    }
}

//! Estimates of the disk space, memory and repair time of one node in a full cell.

use super::{Blueprint, GIB, MIB, hardware::Disks};
use std::time::Duration;

/// The largest share of a disk that live chunks may fill. The rest holds dead records and the reserve for compaction.
pub const DISK_FILL_PERCENT_MAX: u64 = 85;
/// The largest share of a disk that the index may fill. Chunks are also limited to this share on a disk so small that
/// the reserve takes a large part of it.
const CONSERVATIVE_FILL_PERCENT: u64 = 70;
/// Bytes that the index keeps for one object, besides an inline body.
pub const INDEX_RECORD_BYTES: u64 = 1 << 10;
/// The memory in which a node records the location of one chunk, as measured by `make start-time`.
pub const CHUNK_MEMORY_BYTES: u64 = 90;
/// Disk space for the recorded result of one write, which is kept for retries.
const RECORDED_OUTCOME_BYTES: u64 = 100;
/// Memory for one entry of the Raft log.
const LOG_ENTRY_MEMORY_BYTES: u64 = 100;
/// The number of extents per disk that are open, preallocated or waiting to be deleted.
const OVERHEAD_EXTENTS_PER_DISK: u64 = 8;
/// The seeks per extent when a node starts: it reads the header, the trailer and the list of records.
const STARTUP_SEEKS_PER_EXTENT: u64 = 3;
/// The share of the spare bandwidth that repair is expected to use.
const REPAIR_BANDWIDTH_SHARE: f64 = 0.7;
/// The rates that repair time estimates assume if the blueprint declares none: a SATA SSD and 10 Gbit/s.
const ASSUMED_DISK_BYTES_PER_SECOND: u64 = 400 * MIB;
const ASSUMED_NETWORK_BYTES_PER_SECOND: u64 = 1_250_000_000;

/// The time to refill a replaced disk and a replaced node, with tenants at half of the declared load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairTimes {
    pub disk: Duration,
    pub node: Duration,
    /// The declared or assumed rates on which the times are based.
    pub disk_bytes_per_second: u64,
    pub network_bytes_per_second: u64,
}

impl Blueprint {
    /// Bytes of chunks on one node. In a coded cell, this includes the space for data that is not coded yet.
    pub fn node_chunk_bytes(&self) -> u64 {
        self.node_share_of_az_total(
            self.raw_space_budget().map_or(self.capacity.bytes, |budget| budget.total_bytes() / 3),
        )
    }

    /// The size of the index if as many bodies as possible are inline. Every node holds all of it.
    pub fn index_bytes(&self) -> u64 {
        let inline_body_bytes = self.capacity.objects * u64::from(self.sizes.inline_bytes_max);
        self.capacity.objects * INDEX_RECORD_BYTES
            + inline_body_bytes.min(self.capacity.inline_bytes.unwrap_or(u64::MAX))
    }

    /// Disk space for the index and the Raft log.
    pub fn index_space_bytes(&self) -> u64 {
        if !self.has_index_disk() {
            return self.index_bytes() * 100 / CONSERVATIVE_FILL_PERCENT;
        }
        // Allow for two indexes, which a node has while it receives a checkpoint. A separate index disk cannot use the
        // free space of the data disks.
        let index_bytes = self.index_bytes() + self.capacity.recorded_outcomes_max() * RECORDED_OUTCOME_BYTES;
        2 * (index_bytes + self.sizes.checkpoint_log_bytes) + GIB
    }

    /// Space on all data disks together. Includes the index unless it has a disk of its own.
    pub fn data_space_bytes(&self) -> u64 {
        let live_bytes = self.node_chunk_bytes();
        let reserve_bytes =
            u64::from(self.data_disk_count()) * (GIB + OVERHEAD_EXTENTS_PER_DISK * self.sizes.extent_bytes);
        let dead_bytes = live_bytes / 9;
        let chunk_bytes = (live_bytes + dead_bytes + reserve_bytes)
            .clamp(live_bytes * 100 / DISK_FILL_PERCENT_MAX, live_bytes * 100 / CONSERVATIVE_FILL_PERCENT);
        chunk_bytes
            + if self.has_index_disk() { 0 } else { self.index_space_bytes() * self.disks_losing_space_to_index() }
    }

    /// Returns the number of data disks whose usable space is reduced by the size of the index. Usually this is only
    /// the first disk, which stores the index. If a node needs all its disks for the shards of one chunk, no disk can
    /// hold more shards than the first, so all of them are affected.
    pub fn disks_losing_space_to_index(&self) -> u64 {
        if self.data_disk_count() == self.disks_per_node_min() { self.data_disk_count().into() } else { 1 }
    }

    /// Space on all disks of a node.
    pub fn disk_space_bytes(&self) -> u64 {
        self.data_space_bytes() + if self.has_index_disk() { self.index_space_bytes() } else { 0 }
    }

    /// Raw bytes in the cell for each usable byte. Counts the declared disks, or else the space that a node needs.
    pub fn raw_to_usable_ratio(&self) -> f64 {
        let index_disk_bytes = self.hardware.index_disk_bytes.unwrap_or(0);
        let node_bytes = self
            .disks()
            .map_or(self.disk_space_bytes(), |disks| u64::from(disks.count) * disks.bytes + index_disk_bytes);
        node_bytes as f64 * f64::from(self.node_count()) / self.capacity.bytes as f64
    }

    /// The memory that a node's machine needs for the caches and request bodies, doubled to allow for everything else.
    pub fn memory_bytes_min(&self) -> u64 {
        2 * (self.sizes.index_cache_bytes + self.sizes.body_budget_bytes)
    }

    /// The memory that a node's machine needs when the cell is full. Leaves at least a fifth to the operating system.
    pub fn memory_bytes(&self) -> u64 {
        let capacity = &self.capacity;
        let sizes = &self.sizes;
        // Count one extra chunk for each object below, because every object may end in a partial chunk.
        let full_chunks = capacity.bytes / u64::from(sizes.chunk_bytes);
        let extra_shards = self.erasure_config().map_or(0, |erasure| {
            let coded_chunks = full_chunks + capacity.objects.min(capacity.bytes / erasure.blob_bytes_min);
            coded_chunks * (erasure.scheme.shards_per_az() as u64 - 1)
        });

        let chunks = self.node_share_of_az_total(full_chunks + capacity.objects + extra_shards);
        let buffer_bytes = sizes.body_budget_bytes + 2 * self.peer_buffer_bytes();
        let raft_log_memory_bytes = capacity.puts_per_second * 3600 * LOG_ENTRY_MEMORY_BYTES;
        let index_memory_bytes = sizes.index_cache_bytes + self.index_memtable_bytes() + raft_log_memory_bytes;
        ((chunks * CHUNK_MEMORY_BYTES + buffer_bytes + index_memory_bytes) * 5 / 4).max(self.memory_bytes_min())
    }

    /// The time that a full node spends seeking when it starts. Zero for flash and for undeclared disks.
    pub fn startup_disk_scan_time(&self) -> Duration {
        let Some(disks) = self.hardware.disks else { return Duration::ZERO };
        let extents = self.data_space_bytes() / u64::from(disks.count) / self.sizes.extent_bytes;
        Duration::from_millis(extents * STARTUP_SEEKS_PER_EXTENT * disks.seek_ms)
    }

    pub fn repair_times(&self) -> RepairTimes {
        let assumed_disks = Disks { count: 1, bytes: 0, bytes_per_second: ASSUMED_DISK_BYTES_PER_SECOND, seek_ms: 0 };
        let disks = self.disks().unwrap_or(assumed_disks);
        let network_rate = self.hardware.network_bytes_per_second.unwrap_or(ASSUMED_NETWORK_BYTES_PER_SECOND);
        let spare_rate = |rate: u64, load: f64| rate as f64 * (1.0 - load.min(1.0) / 2.0) * REPAIR_BANDWIDTH_SHARE;
        let disk_repair_rate = spare_rate(self.disk_rate_with_seeks(disks), self.disk_utilization(disks));
        let network_repair_rate = spare_rate(network_rate, self.required_network_rate() as f64 / network_rate as f64);

        // Repair must read enough shards to reconstruct the whole chunk, whether it rebuilds one shard or all shards
        // that the node holds.
        let repair_time = |bytes: u64, rate: f64, rebuilt_shards: u32| {
            let rate = rate.min(network_repair_rate * f64::from(rebuilt_shards) / self.data_shards());
            Duration::from_secs((bytes as f64 / rate).ceil() as u64)
        };

        RepairTimes {
            disk: repair_time(self.node_chunk_bytes() / u64::from(disks.count), disk_repair_rate, 1),
            node: repair_time(
                self.node_chunk_bytes() + self.index_bytes(),
                disk_repair_rate * f64::from(disks.count),
                self.disks_per_node_min(),
            ),
            disk_bytes_per_second: disks.bytes_per_second,
            network_bytes_per_second: network_rate,
        }
    }

    /// The share of the disks' time that the declared rates take while an AZ is down and nothing is cached.
    pub fn disk_utilization(&self, disks: Disks) -> f64 {
        let capacity = &self.capacity;
        let object_bytes = capacity.bytes_per_second / (capacity.puts_per_second + capacity.gets_per_second).max(1);
        let is_inline = object_bytes <= self.sizes.inline_bytes_max.into() && capacity.inline_bytes.is_none();
        let seeks = if is_inline { 0 } else { object_bytes.div_ceil(self.sizes.chunk_bytes.into()) };
        let seek_seconds = (seeks * disks.seek_ms) as f64 / 1e3;
        let transfer_seconds = object_bytes as f64 / disks.bytes_per_second as f64;
        let copy_seconds = seek_seconds + transfer_seconds;

        let (put_seconds, get_seconds) =
            match self.erasure_config().filter(|erasure| object_bytes >= erasure.blob_bytes_min) {
                None => (copy_seconds, copy_seconds),
                Some(erasure) => {
                    // Erasure coding reads one of the three copies, writes the shards and reads them back.
                    let shard_seconds = seek_seconds + transfer_seconds / self.data_shards();
                    (
                        copy_seconds + copy_seconds / 3.0 + 2.0 * erasure.scheme.shards_per_az() as f64 * shard_seconds,
                        self.data_shards() * shard_seconds,
                    )
                }
            };

        // Each remaining AZ stores every PUT and serves half of the GETs.
        let seconds =
            capacity.puts_per_second as f64 * put_seconds + capacity.gets_per_second as f64 / 2.0 * get_seconds;
        seconds / f64::from(self.topology.nodes_per_az * disks.count)
    }

    /// The minimum traffic of a node in its busier direction, at the declared rates while an AZ is down.
    pub(super) fn required_network_rate(&self) -> u64 {
        let puts = self.capacity.puts_per_second;
        let gets = self.capacity.gets_per_second;
        let object_bytes = self.capacity.bytes_per_second / (puts + gets).max(1);

        // An AZ receives every PUT. It sends half of the GETs to clients, and half of the PUTs to the other AZ.
        let copy_traffic = object_bytes * puts.max((puts + gets) / 2);
        // An AZ also receives two thirds of its new shards, and the shards that it lacks for its half of the GETs.
        let erasure_config = self.erasure_config().filter(|erasure| object_bytes >= erasure.blob_bytes_min);
        let shard_traffic = erasure_config.map_or(0, |erasure| {
            let data_shard_count = erasure.scheme.data_shards() as u64;
            let shards_per_az = erasure.scheme.shards_per_az() as u64;
            object_bytes / data_shard_count
                * (puts * shards_per_az * 2 / 3 + gets * (data_shard_count - shards_per_az) / 2)
        });

        self.node_share_of_az_total(copy_traffic + shard_traffic)
    }

    /// The rate of one disk that seeks once for each chunk or shard.
    pub(super) fn disk_rate_with_seeks(&self, disks: Disks) -> u64 {
        let record_bytes = f64::from(self.sizes.chunk_bytes) / self.data_shards();
        (record_bytes / (record_bytes / disks.bytes_per_second as f64 + disks.seek_ms as f64 / 1e3)) as u64
    }

    /// The declared data disks, or the volume of the cloud machine.
    pub(super) fn disks(&self) -> Option<Disks> {
        self.hardware.disks.or_else(|| self.machine.as_ref().map(|machine| machine.volume.as_disks()))
    }

    /// The number of shards that are needed to read a whole chunk, or 1 in a replicated cell.
    fn data_shards(&self) -> f64 {
        self.erasure_config().map_or(1.0, |erasure| erasure.scheme.data_shards() as f64)
    }

    /// One node's part of the `total` of its AZ.
    pub fn node_share_of_az_total(&self, total: u64) -> u64 {
        total / u64::from(self.topology.nodes_per_az.max(1))
    }
}

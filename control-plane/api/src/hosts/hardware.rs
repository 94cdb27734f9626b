//! Compares a host's disks and memory with what a blueprint requires for one node. Performs no I/O.

use crate::hosts::protocol::{HostReport, MachineHardware};
use bulkhead_model::{
    Blueprint,
    blueprint::hardware::Hardware,
    text::{format_bytes, format_count},
};

impl HostReport {
    /// Returns the free space on the first disk, which would hold the node's index (its metadata database).
    pub fn index_disk_free_bytes(&self) -> u64 {
        self.disks.first().map_or(self.free_bytes, |disk| disk.free_bytes)
    }

    /// Returns the number of disks that would hold chunks, and their total free space.
    pub fn data_disk_count_and_free_bytes(&self, has_dedicated_index_disk: bool) -> (u64, u64) {
        let disk_count = self.disks.len().max(1) as u64;
        match has_dedicated_index_disk {
            true => (disk_count - 1, self.free_bytes.saturating_sub(self.index_disk_free_bytes())),
            false => (disk_count, self.free_bytes),
        }
    }

    /// Returns the maximum number of bytes that a node can store with erasure coding, if it keeps `shards_per_chunk`
    /// shards of each chunk and each must be on a different disk. Under that rule, a disk that is much larger than the
    /// others cannot be filled. `index_disk_bytes` is the space for chunks on the disk that holds the index, or `None`
    /// if that disk holds no chunks.
    pub fn shard_capacity_bytes(&self, index_disk_bytes: Option<u64>, shards_per_chunk: u32) -> u64 {
        let mut sizes: Vec<u64> =
            self.disks.iter().skip(1).map(|disk| disk.free_bytes).chain(index_disk_bytes).collect();
        sizes.sort_unstable();

        // Each of the `large_disk_count` largest disks can hold only one shard per chunk, so the remaining shards must
        // fit on the other disks. This gives one upper bound for each value of `large_disk_count`.
        let upper_bound = |large_disk_count: u32| {
            let remaining_bytes: u64 = sizes.iter().rev().skip(large_disk_count as usize).sum();
            remaining_bytes / u64::from(shards_per_chunk - large_disk_count) * u64::from(shards_per_chunk)
        };
        (1..shards_per_chunk).map(upper_bound).min().unwrap_or(u64::MAX)
    }
}

/// Returns why the host is too small for a node, or `None` if it is large enough.
pub fn too_small_reason(machine: &MachineHardware, report: &HostReport, blueprint: &Blueprint) -> Option<String> {
    let (disk_count, free_bytes) = report.data_disk_count_and_free_bytes(blueprint.has_index_disk());
    let index_disk_bytes = (!blueprint.has_index_disk()).then(|| report.index_disk_free_bytes());
    let shard_capacity_bytes = report.shard_capacity_bytes(index_disk_bytes, blueprint.disks_per_node_min());

    // Older blueprints do not declare their hardware. Apply only the minimal requirements to them, so that their
    // existing cells can still find hosts for replacement nodes.
    let (required_index_bytes, required_memory_bytes) =
        match blueprint.hardware == Hardware::default() && blueprint.erasure_config().is_none() {
            true => (0, blueprint.memory_bytes_min()),
            false => (blueprint.index_space_bytes(), blueprint.memory_bytes()),
        };

    let (available, required) = if disk_count < blueprint.data_disk_count().into() {
        (format_count(disk_count, "data disk"), blueprint.data_disk_count().to_string())
    } else if free_bytes < blueprint.data_space_bytes() {
        (format!("{} free", format_bytes(free_bytes)), format_bytes(blueprint.data_space_bytes()))
    } else if shard_capacity_bytes < blueprint.data_space_bytes() {
        (
            format!("disks of unequal sizes that can hold {} of shards", format_bytes(shard_capacity_bytes)),
            format_bytes(blueprint.data_space_bytes()),
        )
    } else if report.index_disk_free_bytes() < required_index_bytes {
        (
            format!("{} free for the index", format_bytes(report.index_disk_free_bytes())),
            format_bytes(required_index_bytes),
        )
    } else if machine.memory_bytes < required_memory_bytes {
        (format!("{} of memory", format_bytes(machine.memory_bytes)), format_bytes(required_memory_bytes))
    } else {
        return None;
    };

    Some(format!("has {available}, but a node of blueprint {} needs {required}", blueprint.name))
}

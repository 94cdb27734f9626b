//! Compares a host's disks and memory with what a node of a blueprint needs. Pure.

use crate::wire::{Machine, Report};
use bulkhead_model::{
    Blueprint,
    blueprint::hardware::Hardware,
    text::{bytes, count},
};

impl Report {
    /// Free space on the disk that would hold the index.
    pub fn index_free_bytes(&self) -> u64 {
        self.disks.first().map_or(self.free_bytes, |disk| disk.free_bytes)
    }

    /// The number of disks that would hold chunks, and their free space together.
    pub fn data_disks(&self, has_index_disk: bool) -> (u64, u64) {
        let all = self.disks.len().max(1) as u64;
        match has_index_disk {
            true => (all - 1, self.free_bytes.saturating_sub(self.index_free_bytes())),
            false => (all, self.free_bytes),
        }
    }

    /// The most that a node can store if each chunk has `shards` shards on different disks, which limits the use of a
    /// disk that is much larger than the others. `first` is the space for chunks on the index's disk.
    pub fn shard_space(&self, first: Option<u64>, shards: u32) -> u64 {
        let mut sizes: Vec<u64> = self.disks.iter().skip(1).map(|disk| disk.free_bytes).chain(first).collect();
        sizes.sort_unstable();
        // The `large` largest disks hold one shard each, and the other disks must hold the rest.
        let bound = |large: u32| {
            let others: u64 = sizes.iter().rev().skip(large as usize).sum();
            others / u64::from(shards - large) * u64::from(shards)
        };
        (1..shards).map(bound).min().unwrap_or(u64::MAX)
    }
}

/// Why the host is too small for a node; `None` if it is not.
pub fn shortfall(machine: &Machine, report: &Report, blueprint: &Blueprint) -> Option<String> {
    let (disks, free) = report.data_disks(blueprint.has_index_disk());
    let first = (!blueprint.has_index_disk()).then(|| report.index_free_bytes());
    let for_shards = report.shard_space(first, blueprint.disks_per_node_min());
    // Cells that were stamped before blueprints described hardware must still find hosts for replacements.
    let (index, memory) = match blueprint.hardware == Hardware::default() && blueprint.erasure().is_none() {
        true => (0, blueprint.memory_bytes_min()),
        false => (blueprint.index_space(), blueprint.memory_bytes()),
    };
    let (has, needs) = if blueprint.has_newer_keys() && report.disks.is_empty() {
        ("an older build".into(), "a newer one".into())
    } else if disks < blueprint.data_disks().into() {
        (count(disks, "data disk"), blueprint.data_disks().to_string())
    } else if free < blueprint.data_space() {
        (format!("{} free", bytes(free)), bytes(blueprint.data_space()))
    } else if for_shards < blueprint.data_space() {
        (format!("disks of unequal sizes that can hold {} of shards", bytes(for_shards)), bytes(blueprint.data_space()))
    } else if report.index_free_bytes() < index {
        (format!("{} free for the index", bytes(report.index_free_bytes())), bytes(index))
    } else if machine.memory_bytes < memory {
        (format!("{} of memory", bytes(machine.memory_bytes)), bytes(memory))
    } else {
        return None;
    };
    Some(format!("has {has}, but a node of blueprint {} needs {needs}", blueprint.name))
}

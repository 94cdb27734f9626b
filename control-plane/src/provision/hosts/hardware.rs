//! Compares a host's disks and memory with what a node of a blueprint needs. Pure.

use super::wire::Report;
use crate::directory::record::hosts::Machine;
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
}

/// Why the host is too small for a node; `None` if it is not.
pub fn shortfall(machine: &Machine, report: &Report, blueprint: &Blueprint) -> Option<String> {
    let (disks, free) = report.data_disks(blueprint.has_index_disk());
    // Cells that were stamped before blueprints described hardware must still find hosts for replacements.
    let (index, memory) = match blueprint.hardware == Hardware::default() {
        true => (0, blueprint.memory_bytes_min()),
        false => (blueprint.index_space(), blueprint.memory_bytes()),
    };
    let (has, needs) = if blueprint.has_newer_keys() && report.disks.is_empty() {
        ("an older build".into(), "a newer one".into())
    } else if disks < blueprint.data_disks().into() {
        (count(disks, "data disk"), blueprint.data_disks().to_string())
    } else if free < blueprint.data_space() {
        (format!("{} free", bytes(free)), bytes(blueprint.data_space()))
    } else if report.index_free_bytes() < index {
        (format!("{} free for the index", bytes(report.index_free_bytes())), bytes(index))
    } else if machine.memory_bytes < memory {
        (format!("{} of memory", bytes(machine.memory_bytes)), bytes(memory))
    } else {
        return None;
    };
    Some(format!("has {has}, but a node of blueprint {} needs {needs}", blueprint.name))
}

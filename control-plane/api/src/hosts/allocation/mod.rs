//! Divides a host's disks and memory between the nodes of several cells. Performs no I/O.
//!
//! A node has either disks of its own or a fixed share of one disk. A node whose blueprint has a separate index disk
//! may also keep its index in a share of the host's first disk. A share needs no quota, because a cell refuses data
//! beyond its capacity, and the share is what the blueprint needs at that capacity.

#[cfg(test)]
mod tests;

use crate::hosts::{
    hardware::too_small_reason,
    protocol::{DiskReport, HostReport, MachineHardware},
};
use bulkhead_model::{Blueprint, CellId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, collections::BTreeMap};

/// The resources of a host that are reserved for one node. The directory stores this type, so its fields cannot change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeAllocation {
    /// The node's disks. The first one holds its index.
    pub disks: Vec<DiskShare>,
    pub memory_bytes: u64,
    /// Selects the ports of the node's cell endpoint. `None` if the node has no endpoint.
    pub endpoint_slot: Option<u8>,
}

/// The part of a disk that is reserved for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskShare {
    pub path: String,
    /// `None` if the node has the whole disk.
    pub bytes: Option<u64>,
}

/// The allocations on one host, by the name of the node.
pub type Allocations = BTreeMap<String, NodeAllocation>;

/// Returns whether `name`, such as `c1-2`, is the name of a node of `cell`.
pub fn is_node_of(name: &str, cell: &CellId) -> bool {
    name.rsplit_once('-').is_some_and(|(cell_name, _)| cell_name == cell.as_str())
}

impl NodeAllocation {
    /// Returns the allocation of a node that keeps its index on the first of `paths`, and uses all of them.
    pub fn on_disks(blueprint: &Blueprint, paths: Vec<String>) -> Self {
        let first_share = match paths.len() {
            1 => Some(blueprint.disk_space_bytes()),
            _ => blueprint.has_index_disk().then(|| blueprint.index_space_bytes()),
        };
        let shares = [first_share].into_iter().chain(std::iter::repeat(None));
        let disks = paths.into_iter().zip(shares).map(|(path, bytes)| DiskShare { path, bytes }).collect();

        Self { disks, memory_bytes: blueprint.memory_bytes(), endpoint_slot: Some(0) }
    }

    pub fn share_of(&self, path: &str) -> Option<&DiskShare> {
        self.disks.iter().find(|share| share.path == path)
    }
}

/// The kind of a new node, which determines whose reservations it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeKind<'a> {
    /// A node of an ordinary cell. It uses nothing that is reserved.
    Permanent,
    /// A node of a cell that is removed after a drill or a trial. It may use whatever is free at the moment.
    Temporary,
    /// A node of the cell that will replace this cell. It may use what that cell has reserved but does not use.
    SuccessorOf(&'a CellId),
    /// A node that replaces another node of this cell, and takes over its data disks.
    ReplacementIn(&'a CellId),
}

impl NodeKind<'_> {
    fn may_use_reservation_of(self, node: &str) -> bool {
        match self {
            Self::Permanent => false,
            Self::Temporary => true,
            Self::SuccessorOf(cell) | Self::ReplacementIn(cell) => is_node_of(node, cell),
        }
    }

    fn inherits(self, disk: &DiskReport) -> bool {
        matches!(self, Self::ReplacementIn(cell) if disk.nodes.iter().any(|node| is_node_of(node, cell)))
    }
}

/// The resources of a host that a new node can have. In each [`DiskReport`], `free_bytes` is the space for that node.
#[derive(Debug, Clone)]
pub struct SpareResources {
    /// The host's hardware, with only the memory that is left.
    pub machine: MachineHardware,
    /// All disks, starting with the one that holds the host's data directory.
    pub disks: Vec<DiskReport>,
    /// The additional disks that the node can have for itself, in the order in which it takes them.
    pub whole_disks: Vec<DiskReport>,
    /// Whether the node can have the first disk for itself.
    pub has_whole_first_disk: bool,
    /// Whether the node leaves the first disk to other cells if it can.
    pub avoids_first_disk: bool,
    inherited_disk_count: usize,
    /// Whether no other node needs the host. A host that replaces another may still get more nodes.
    is_host_empty: bool,
    is_temporary: bool,
}

impl SpareResources {
    pub fn of(machine: &MachineHardware, report: &HostReport, allocations: &Allocations, kind: NodeKind<'_>) -> Self {
        let reserved = || allocations.iter().filter(|(node, _)| !kind.may_use_reservation_of(node));
        let spare_part = |disk: &DiskReport| {
            let shares = reserved().filter_map(|(_, allocation)| allocation.share_of(&disk.path));
            let reserved_bytes: Option<u64> = shares.map(|share| share.bytes).sum();
            let unreserved_bytes = reserved_bytes.map_or(0, |bytes| disk.total_bytes.saturating_sub(bytes));
            let free_bytes = if kind.inherits(disk) { unreserved_bytes } else { disk.free_bytes.min(unreserved_bytes) };
            DiskReport { free_bytes, ..disk.clone() }
        };
        let disks: Vec<_> = report.disks.iter().map(spare_part).collect();

        // A successor takes the remaining space on its predecessor's disks only if the host has no unused disk, so that
        // those disks become free when the predecessor is retired.
        let is_unused = |disk: &DiskReport| allocations.values().all(|other| other.share_of(&disk.path).is_none());
        let needs_unused_disks = matches!(kind, NodeKind::SuccessorOf(_)) && disks.iter().skip(1).any(is_unused);
        let is_whole = |disk: &DiskReport| match needs_unused_disks {
            true => is_unused(disk),
            false => reserved().all(|(_, other)| other.share_of(&disk.path).is_none()),
        };
        let mut whole_disks: Vec<_> = disks.iter().skip(1).filter(|disk| is_whole(disk)).cloned().collect();
        whole_disks.sort_by_key(|disk| (!kind.inherits(disk), Reverse(disk.free_bytes)));

        let memory_of = |(node, allocation): (&String, &NodeAllocation)| match kind {
            NodeKind::ReplacementIn(cell) if is_node_of(node, cell) => 0,
            _ if kind.may_use_reservation_of(node) => {
                report.process(node).and_then(|process| process.running.as_ref()).map_or(0, |run| run.memory_bytes)
            }
            _ => allocation.memory_bytes,
        };
        let memory_bytes = machine.memory_bytes.saturating_sub(allocations.iter().map(memory_of).sum());

        Self {
            machine: MachineHardware { memory_bytes, ..machine.clone() },
            has_whole_first_disk: disks.first().is_some_and(is_whole),
            avoids_first_disk: false,
            inherited_disk_count: whole_disks.iter().filter(|disk| kind.inherits(disk)).count(),
            is_host_empty: reserved().next().is_none()
                && !needs_unused_disks
                && !matches!(kind, NodeKind::ReplacementIn(_)),
            is_temporary: kind == NodeKind::Temporary,
            whole_disks,
            disks,
        }
    }

    /// Allocates the fewest disks on which a node of `blueprint` fits.
    ///
    /// # Errors
    /// Fails with the reason why the host is too small.
    pub fn allocate(&self, blueprint: &Blueprint) -> Result<NodeAllocation, String> {
        let mut layouts = self.layouts(blueprint);
        let reason_against = |disks: &[DiskReport]| too_small_reason(&self.machine, &report_of(disks), blueprint);
        if let Some(disks) = layouts.iter().find(|disks| reason_against(disks).is_none()) {
            return Ok(NodeAllocation::on_disks(blueprint, disks.iter().map(|disk| disk.path.clone()).collect()));
        }

        layouts.sort_by_key(|disks| report_of(disks).free_bytes);
        Err(layouts.last().and_then(|disks| reason_against(disks)).unwrap_or_else(|| "reports no disks".into()))
    }

    /// Lists the sets of disks that the node could have, best first. The first disk of each set would hold the index.
    fn layouts(&self, blueprint: &Blueprint) -> Vec<Vec<DiskReport>> {
        let shares = self.disks.iter().map(|disk| vec![disk.clone()]);
        if self.is_temporary {
            return shares.collect();
        }

        // A blueprint that does not declare its disks gets all disks of an empty host.
        let takes_all_disks = self.is_host_empty && blueprint.hardware.disks.is_none();
        let count_min = if takes_all_disks { self.whole_disks.len() } else { self.inherited_disk_count };
        let own_disks = || (count_min..=self.whole_disks.len()).map(|count| self.whole_disks[..count].to_vec());

        let first_disk = self.disks.first().filter(|_| self.has_whole_first_disk || blueprint.has_index_disk());
        let with_first_disk = own_disks().filter_map(|disks| Some([vec![first_disk?.clone()], disks].concat()));

        // An inherited disk cannot take the index, because only the disks for chunks are adopted with their data.
        let with_own_index = own_disks().filter(|disks| disks.len() > self.inherited_disk_count).map(|mut disks| {
            disks.swap(0, self.inherited_disk_count);
            disks
        });

        match self.avoids_first_disk {
            true => with_own_index.chain(with_first_disk).chain(shares).collect(),
            false => with_first_disk.chain(with_own_index).chain(shares).collect(),
        }
    }
}

/// Returns the report of a host that has only these disks.
pub fn report_of(disks: &[DiskReport]) -> HostReport {
    let free_bytes = disks.iter().map(|disk| disk.free_bytes).sum();
    HostReport { free_bytes, disks: disks.to_vec(), ..HostReport::default() }
}

//! The machines of a run. Steps choose the larger ones, so that recorded runs keep their machines.

use super::{
    plan::Step,
    programs::{Cell, admin},
};
use crate::{bays, net::HostId};
use bulkhead_model::{
    Blueprint,
    blueprint::{Redundancy, hardware::Disks},
    erasure::Erasure,
};

/// Gives every node several disks, and the first cell at least three nodes.
pub const SEVERAL_DISKS: &str = "several-disks";
/// As [`SEVERAL_DISKS`], and the first cell is erasure-coded.
pub const ERASURE_CODING: &str = "erasure-coding";
/// Each gives the first cell nine nodes.
pub const THREE_VOTERS: &str = "three-voters";
pub const FIVE_VOTERS: &str = "five-voters";
/// Leaves room for only a few inline bodies in each cell.
pub const INLINE_CAP: &str = "inline-cap";
/// Scenarios with a single cell of nine nodes, which needs a certificate.
pub const NEW_CELL: &str = "new-large-cell";
pub const OLD_CELL: &str = "old-large-cell";
/// A scenario with a single cell that needs no certificate.
pub const DISASTER: &str = "disaster";

pub const LARGE_CELL_NODES: usize = 9;

#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub cells: Cell,
    first_cell_nodes: usize,
    other_cell_nodes: usize,
    control_planes: usize,
    /// Disks of each node besides that of the index.
    pub data_disks: usize,
    has_index_disk: bool,
    pub voters: Option<u32>,
    pub inline_cap: Option<u64>,
    /// The cell was formed by a build with format 13, in which all nodes vote.
    pub is_old: bool,
    /// The control plane is in the first region, and so may transfer data. Otherwise it is outside both.
    pub has_built_in_worker: bool,
    pub is_disaster: bool,
    has_packs: bool,
    has_coding: bool,
}

pub fn hosts(cell: Cell, count: usize) -> Vec<HostId> {
    (1..=count).map(|node| 10 * cell + node).collect()
}

impl Shape {
    /// Most seeds have groups of one node, which are several times faster.
    pub fn of(seed: u64, steps: &[Step]) -> Self {
        let has = |names: &[&str]| steps.iter().any(|step| names.contains(&step.action.name));
        let three_if = |condition| if condition { 3 } else { 1 };
        let is_large = has(&[THREE_VOTERS, FIVE_VOTERS, NEW_CELL, OLD_CELL]);
        let has_disks = has(&[SEVERAL_DISKS, ERASURE_CODING]);
        Self {
            cells: if has(&[NEW_CELL, OLD_CELL, DISASTER]) { 1 } else { 4 },
            first_cell_nodes: if is_large { LARGE_CELL_NODES } else { three_if(has_disks || seed % 25 == 12) },
            other_cell_nodes: three_if(seed % 25 == 12),
            control_planes: three_if(seed % 25 == 24),
            data_disks: if has_disks { bays::INSTALLED } else { 0 },
            has_index_disk: has_disks && !seed.is_multiple_of(3),
            voters: has(&[FIVE_VOTERS]).then_some(5).or(has(&[THREE_VOTERS, NEW_CELL]).then_some(3)),
            inline_cap: has(&[INLINE_CAP]).then_some(300),
            is_old: has(&[OLD_CELL]),
            has_built_in_worker: seed % 4 == 3,
            is_disaster: has(&[DISASTER]),
            has_packs: has(&["put-overlapping", "copy-range"]),
            has_coding: has(&[ERASURE_CODING]),
        }
    }

    pub fn is_single_cell(self) -> bool {
        self.cells == 1 && !self.is_disaster
    }

    /// The hosts with which a cell is stamped.
    pub fn nodes(self, cell: Cell) -> Vec<HostId> {
        hosts(cell, if cell == 1 { self.first_cell_nodes } else { self.other_cell_nodes })
    }

    pub fn control_planes(self) -> Vec<HostId> {
        (901..).take(self.control_planes).collect()
    }

    pub fn apis(self) -> Vec<String> {
        self.control_planes().into_iter().map(|id| admin(id).to_string()).collect()
    }

    pub fn is_coded(self, cell: Cell) -> bool {
        self.has_coding && cell == 1
    }

    pub fn blueprint_of(self, cell: Cell) -> Blueprint {
        let mut blueprint = self.blueprint();
        if self.is_coded(cell) {
            blueprint.name = "dev-coded".into();
            let erasure = Erasure { after_seconds: 2, blob_bytes_min: 1 << 10, ..Erasure::default() };
            blueprint.redundancy = Redundancy::Erasure(erasure);
        }
        blueprint
    }

    /// The blueprint of all replicated cells, even of those that get fewer nodes.
    pub fn blueprint(self) -> Blueprint {
        let mut blueprint = crate::host::blueprint();
        blueprint.sizes.extent_bytes = 256 << 10;
        blueprint.topology.nodes_per_az = self.first_cell_nodes.div_ceil(3).try_into().expect("few");
        blueprint.topology.voters = self.voters;
        blueprint.capacity.inline_bytes = self.inline_cap;
        if self.has_index_disk {
            let count = self.data_disks as u32;
            let bytes = bays::DISK_BYTES;
            blueprint.hardware.disks = Some(Disks { count, bytes, bytes_per_second: 1 << 30, seek_ms: 0 });
            blueprint.hardware.index_disk_bytes = Some(bytes);
        }
        if self.has_packs {
            // Packs are rewritten at the interval of the census, which is longer than most runs.
            blueprint.background.census_seconds = 10;
        }
        blueprint
    }
}

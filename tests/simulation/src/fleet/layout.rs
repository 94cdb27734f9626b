//! The number and kind of machines in a fleet simulation run. Larger layouts are opt-in through special steps, so that
//! saved simulation runs without those steps replay unchanged.

use super::{
    plan::Step,
    programs::{CellNumber, admin_address},
};
use crate::{disk_slots, net::HostId};
use bulkhead_model::{
    Blueprint,
    blueprint::{Redundancy, hardware::Disks},
    erasure::ErasureConfig,
};

/// Gives every node several disks, and the first cell at least three nodes.
pub const SEVERAL_DISKS_STEP: &str = "several-disks";
/// Like [`SEVERAL_DISKS_STEP`], but also makes the first cell erasure-coded.
pub const ERASURE_CODING_STEP: &str = "erasure-coding";
/// Each of these two steps gives the first cell nine nodes, of which three or five vote.
pub const THREE_VOTERS_STEP: &str = "three-voters";
pub const FIVE_VOTERS_STEP: &str = "five-voters";
/// Limits each cell's index to only a few inline bodies.
pub const INLINE_CAP: &str = "inline-cap";
/// Scenarios with a single cell of nine nodes, which needs a certificate.
pub const NEW_CELL: &str = "new-large-cell";
pub const OLD_CELL: &str = "old-large-cell";
/// A scenario with a single cell that needs no certificate.
pub const DISASTER_STEP: &str = "disaster";
/// A scenario that needs replication to be left without a worker, so the built-in worker must not take over.
pub const WORKERS_REPLICAS_STEP: &str = "workers-replicas";

pub const LARGE_CELL_NODES: usize = 9;

#[derive(Debug, Clone, Copy)]
pub struct FleetLayout {
    pub cell_count: CellNumber,
    first_cell_nodes: usize,
    other_cell_nodes: usize,
    control_plane_count: usize,
    /// The number of disks that each node has in addition to the index disk.
    pub data_disk_count: usize,
    has_index_disk: bool,
    pub voters: Option<u32>,
    pub inline_cap: Option<u64>,
    /// The cell was formed by a build with format 13, in which all nodes vote.
    pub has_old_format: bool,
    /// Whether the control plane is in the first region, so that its built-in worker may transfer data. Otherwise it is
    /// outside both regions.
    pub has_built_in_worker: bool,
    pub is_disaster: bool,
    has_packs: bool,
    has_coding: bool,
}

pub fn hosts(cell: CellNumber, count: usize) -> Vec<HostId> {
    (1..=count).map(|node| 10 * cell + node).collect()
}

impl FleetLayout {
    /// Derives the layout from the seed and the steps. Most seeds have Raft groups of one node, which simulate several
    /// times faster.
    pub fn for_run(seed: u64, steps: &[Step]) -> Self {
        let has_step = |names: &[&str]| steps.iter().any(|step| names.contains(&step.action.name));
        let three_if = |condition| if condition { 3 } else { 1 };
        let is_large = has_step(&[THREE_VOTERS_STEP, FIVE_VOTERS_STEP, NEW_CELL, OLD_CELL]);
        let has_disks = has_step(&[SEVERAL_DISKS_STEP, ERASURE_CODING_STEP]);
        Self {
            cell_count: if has_step(&[NEW_CELL, OLD_CELL, DISASTER_STEP]) { 1 } else { 4 },
            first_cell_nodes: if is_large { LARGE_CELL_NODES } else { three_if(has_disks || seed % 25 == 12) },
            other_cell_nodes: three_if(seed % 25 == 12),
            control_plane_count: three_if(seed % 25 == 24),
            data_disk_count: if has_disks { disk_slots::INITIAL_DISK_COUNT } else { 0 },
            has_index_disk: has_disks && !seed.is_multiple_of(3),
            voters: has_step(&[FIVE_VOTERS_STEP])
                .then_some(5)
                .or(has_step(&[THREE_VOTERS_STEP, NEW_CELL]).then_some(3)),
            inline_cap: has_step(&[INLINE_CAP]).then_some(300),
            has_old_format: has_step(&[OLD_CELL]),
            has_built_in_worker: seed % 4 == 3 && !has_step(&[WORKERS_REPLICAS_STEP]),
            is_disaster: has_step(&[DISASTER_STEP]),
            has_packs: has_step(&["put-overlapping", "copy-range"]),
            has_coding: has_step(&[ERASURE_CODING_STEP]),
        }
    }

    pub fn is_single_cell(self) -> bool {
        self.cell_count == 1 && !self.is_disaster
    }

    /// The hosts with which a cell is created.
    pub fn initial_nodes(self, cell: CellNumber) -> Vec<HostId> {
        hosts(cell, if cell == 1 { self.first_cell_nodes } else { self.other_cell_nodes })
    }

    pub fn control_plane_hosts(self) -> Vec<HostId> {
        (901..).take(self.control_plane_count).collect()
    }

    pub fn control_plane_addresses(self) -> Vec<String> {
        self.control_plane_hosts().into_iter().map(|id| admin_address(id).to_string()).collect()
    }

    pub fn is_erasure_coded(self, cell: CellNumber) -> bool {
        self.has_coding && cell == 1
    }

    pub fn blueprint_of(self, cell: CellNumber) -> Blueprint {
        let mut blueprint = self.replicated_blueprint();
        if self.is_erasure_coded(cell) {
            blueprint.name = "dev-coded".into();
            let erasure = ErasureConfig { after_seconds: 2, blob_bytes_min: 1 << 10, ..ErasureConfig::default() };
            blueprint.redundancy = Redundancy::Erasure(erasure);
        }
        blueprint
    }

    /// Returns the blueprint of all cells that are not erasure-coded. It is also used for cells that are created with
    /// fewer nodes than it specifies.
    pub fn replicated_blueprint(self) -> Blueprint {
        let mut blueprint = crate::host::blueprint();
        blueprint.sizes.extent_bytes = 256 << 10;
        blueprint.topology.nodes_per_az =
            self.first_cell_nodes.div_ceil(3).try_into().expect("the node count is small");
        blueprint.topology.voters = self.voters;
        blueprint.capacity.inline_bytes = self.inline_cap;

        if self.has_index_disk {
            let count = self.data_disk_count as u32;
            let bytes = disk_slots::DISK_BYTES;
            blueprint.hardware.disks = Some(Disks { count, bytes, bytes_per_second: 1 << 30, seek_ms: 0 });
            blueprint.hardware.index_disk_bytes = Some(bytes);
        }

        if self.has_packs {
            // Shorten the census interval, because it also sets how often deduplication packs are rewritten, and by
            // default it is longer than most runs.
            blueprint.background.census_seconds = 10;
        }

        blueprint
    }
}

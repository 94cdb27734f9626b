//! The number and kind of machines in a fleet simulation run. A run gets a larger layout only if its steps include one
//! of the special steps below, so that the recorded regression runs without those steps replay unchanged.

use super::{
    features::timelines,
    programs::{CellNumber, STANDALONE_CELL, admin_address},
    steps::Step,
};
use crate::{disk_slots, net::HostId};
use bulkhead_model::{
    Blueprint, CellId,
    blueprint::{Redundancy, hardware::Disks, standalone::STANDALONE_NAME},
    erasure::ErasureConfig,
};

/// Gives every node several disks, and the first cell at least three nodes.
pub const SEVERAL_DISKS_STEP: &str = "several-disks";
/// Like [`SEVERAL_DISKS_STEP`], but also makes the first cell erasure-coded.
pub const ERASURE_CODING_STEP: &str = "erasure-coding";
/// Each of these two steps gives the first cell nine nodes, of which three or five vote.
pub const THREE_VOTERS_STEP: &str = "three-voters";
pub const FIVE_VOTERS_STEP: &str = "five-voters";
/// Limits the space for inline bodies in each cell's index, so that only a few fit.
pub const INLINE_CAP_STEP: &str = "inline-cap";
/// Each of these two steps selects a scenario with a single cell of nine nodes, which must be certified. With the
/// second, the cell has an old index format.
pub const NEW_LARGE_CELL_STEP: &str = "new-large-cell";
pub const OLD_LARGE_CELL_STEP: &str = "old-large-cell";
/// Selects the disaster scenario, in which the fleet has a single cell that need not be certified.
pub const DISASTER_STEP: &str = "disaster";
/// Selects the scenario for bucket replication on isolated workers. That scenario needs replication to stall, so it
/// disables the control plane's built-in worker.
pub const WORKERS_REPLICATION_STEP: &str = "workers-replicas";
/// Selects the scenario in which the fleet starts as a standalone server, and only later gets ordinary cells.
pub const STANDALONE_STEP: &str = "standalone";
/// Selects the scenario with two cells whose disks are short of space, and whose grace period is longer than the run.
pub const SHORT_SPACE_STEP: &str = "short-space";

pub const LARGE_CELL_NODES: usize = 9;

#[derive(Debug, Clone, Copy)]
pub struct FleetLayout {
    /// The number of cells that are stamped before the first step.
    pub cell_count: CellNumber,
    first_cell_node_count: usize,
    other_cell_node_count: usize,
    control_plane_node_count: usize,
    /// The number of disks that each node has in addition to the index disk.
    pub data_disk_count: usize,
    has_dedicated_index_disk: bool,
    pub voter_count: Option<u32>,
    pub inline_bytes_cap: Option<u64>,
    /// Whether the cell was formed by the old simulated build, so that all nodes vote.
    pub has_old_index_format: bool,
    /// Whether the control plane is in the first region, so that its built-in worker may transfer data. Otherwise it is
    /// outside both regions.
    pub has_built_in_worker: bool,
    pub is_disaster: bool,
    pub is_space_short: bool,
    pub has_standalone_cell: bool,
    /// Whether the run has snapshots, copies and wrong clocks. Its fleet has one cell, one router and no workers.
    pub has_timelines: bool,
    has_deduplication: bool,
    has_erasure_coding: bool,
}

pub fn cell_hosts(cell: CellNumber, count: usize) -> Vec<HostId> {
    (1..=count).map(|node| 10 * cell + node).collect()
}

impl FleetLayout {
    /// Derives the layout from the seed and the steps. Most seeds have Raft groups of one node, which simulate several
    /// times faster.
    pub fn for_run(seed: u64, steps: &[Step]) -> Self {
        let has_step = |names: &[&str]| steps.iter().any(|step| names.contains(&step.action.name));
        let three_if_else_one = |condition| if condition { 3 } else { 1 };
        let is_large = has_step(&[THREE_VOTERS_STEP, FIVE_VOTERS_STEP, NEW_LARGE_CELL_STEP, OLD_LARGE_CELL_STEP]);
        let has_several_disks = has_step(&[SEVERAL_DISKS_STEP, ERASURE_CODING_STEP]);
        let layout = Self {
            cell_count: if has_step(&[NEW_LARGE_CELL_STEP, OLD_LARGE_CELL_STEP, DISASTER_STEP]) { 1 } else { 4 },
            first_cell_node_count: if is_large {
                LARGE_CELL_NODES
            } else {
                three_if_else_one(has_several_disks || seed % 25 == 12)
            },
            other_cell_node_count: three_if_else_one(seed % 25 == 12),
            control_plane_node_count: three_if_else_one(seed % 25 == 24),
            data_disk_count: if has_several_disks { disk_slots::INITIAL_DISK_COUNT } else { 0 },
            has_dedicated_index_disk: has_several_disks && !seed.is_multiple_of(3),
            voter_count: has_step(&[FIVE_VOTERS_STEP]).then_some(5).or(has_step(&[
                THREE_VOTERS_STEP,
                NEW_LARGE_CELL_STEP,
            ])
            .then_some(3)),
            inline_bytes_cap: has_step(&[INLINE_CAP_STEP]).then_some(300),
            has_old_index_format: has_step(&[OLD_LARGE_CELL_STEP]),
            has_built_in_worker: seed % 4 == 3 && !has_step(&[WORKERS_REPLICATION_STEP]),
            is_disaster: has_step(&[DISASTER_STEP]),
            is_space_short: has_step(&[SHORT_SPACE_STEP]),
            has_standalone_cell: has_step(&[STANDALONE_STEP]),
            has_timelines: seed >= timelines::FIRST_SEED,
            has_deduplication: has_step(&["put-overlapping", "copy-range"]),
            has_erasure_coding: has_step(&[ERASURE_CODING_STEP]),
        };

        if layout.has_timelines {
            let has_three_servers = timelines::has_three_servers(seed);
            Self {
                cell_count: usize::from(has_three_servers),
                first_cell_node_count: three_if_else_one(has_three_servers),
                control_plane_node_count: three_if_else_one(has_three_servers),
                has_built_in_worker: true,
                has_standalone_cell: !has_three_servers,
                ..layout
            }
        } else if layout.has_standalone_cell {
            Self { cell_count: 0, first_cell_node_count: 1, control_plane_node_count: 1, ..layout }
        } else if layout.is_space_short {
            Self { cell_count: 2, ..layout }
        } else {
            layout
        }
    }

    fn is_standalone(self, cell: CellNumber) -> bool {
        self.has_standalone_cell && cell == STANDALONE_CELL
    }

    pub fn cell_id(self, cell: CellNumber) -> CellId {
        let name = if self.is_standalone(cell) { STANDALONE_NAME.to_owned() } else { format!("c{cell}") };
        name.parse().expect("a valid name")
    }

    pub fn is_single_large_cell(self) -> bool {
        self.cell_count == 1 && !self.is_disaster && !self.has_timelines
    }

    /// Returns the hosts of the nodes with which a cell is created.
    pub fn initial_node_hosts(self, cell: CellNumber) -> Vec<HostId> {
        cell_hosts(cell, if cell == 1 { self.first_cell_node_count } else { self.other_cell_node_count })
    }

    pub fn control_plane_hosts(self) -> Vec<HostId> {
        (901..).take(self.control_plane_node_count).collect()
    }

    pub fn control_plane_addresses(self) -> Vec<String> {
        self.control_plane_hosts().into_iter().map(|id| admin_address(id).to_string()).collect()
    }

    pub fn is_erasure_coded(self, cell: CellNumber) -> bool {
        self.has_erasure_coding && cell == 1
    }

    pub fn blueprint_of(self, cell: CellNumber) -> Blueprint {
        let mut blueprint = self.replicated_blueprint();
        if self.is_standalone(cell) {
            // Keep the small sizes, so that the objects of a run are stored as chunks too.
            return Blueprint { sizes: blueprint.sizes, ..Blueprint::standalone() };
        }
        if self.is_erasure_coded(cell) {
            blueprint.name = "dev-coded".into();
            let erasure =
                ErasureConfig { coding_delay_seconds: 2, blob_bytes_min: 1 << 10, ..ErasureConfig::default() };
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
            self.first_cell_node_count.div_ceil(3).try_into().expect("the node count is small");
        blueprint.topology.voters = self.voter_count;
        blueprint.capacity.inline_bytes = self.inline_bytes_cap;

        if self.has_dedicated_index_disk {
            let count = self.data_disk_count as u32;
            let bytes = disk_slots::DISK_BYTES;
            blueprint.hardware.disks = Some(Disks { count, bytes, bytes_per_second: 1 << 30, seek_ms: 0 });
            blueprint.hardware.index_disk_bytes = Some(bytes);
        }

        if self.is_space_short {
            blueprint.background.grace_seconds = 4 * 60 * 60;
        }

        if self.has_deduplication {
            // Shorten the census interval, because it also sets how often deduplication packs are rewritten, and by
            // default it is longer than most runs.
            blueprint.background.census_seconds = 10;
        }

        blueprint
    }
}

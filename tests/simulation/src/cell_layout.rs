//! Chooses the number of nodes, the disks, the index format and the erasure coding for a run of the cell simulation,
//! based on its seed.

use crate::{
    coding::{overwrites::SmallSpace, scenarios::CodingScenario},
    disk_slots,
    faults::{FIRST_SEED_WITH_MOVES, LEASE_SEEDS, PROFILE_CYCLE, STANDALONE_SEEDS},
};
use bulkhead_model::erasure::{ErasureConfig, ErasureScheme};

/// The first seed with several disks per node. Lower seeds keep a single disk, because mutation tests rely on those
/// exact runs to find deliberate bugs.
pub const FIRST_SEED_WITH_DISKS: u64 = 112;
/// The first seed with erasure coding.
pub const FIRST_SEED_WITH_CODING: u64 = 500_000;
/// The limit on the total size of inline bodies in the index. It is small, so that the total repeatedly reaches it and
/// falls below it during a run.
const INLINE_CAP_BYTES: u64 = 3 << 10;

#[derive(Debug, Clone, Copy)]
pub struct CellLayout {
    pub nodes_per_az: usize,
    /// `None` if all nodes vote.
    pub voter_count: Option<usize>,
    /// The cell is formed by the old simulated build, and each node is upgraded when it first restarts.
    pub has_old_index_format: bool,
    /// The number of disks in addition to the index disk.
    pub data_disk_count: usize,
    pub has_chunks_on_index_disk: bool,
    pub inline_bytes_cap: Option<u64>,
    pub erasure: Option<ErasureConfig>,
    /// The cell has the capacity for only a few objects.
    pub has_tiny_capacity: bool,
    /// Garbage is kept for hours, unless space is short.
    pub has_long_grace_period: bool,
    /// The cell has one node, and keeps one copy.
    pub is_standalone: bool,
    /// The nodes have the setting `cell.read-leases` turned on.
    pub uses_read_leases: bool,
}

impl CellLayout {
    const MINIMAL: Self = Self {
        nodes_per_az: 1,
        voter_count: None,
        has_old_index_format: false,
        data_disk_count: 0,
        has_chunks_on_index_disk: true,
        inline_bytes_cap: None,
        erasure: None,
        has_tiny_capacity: false,
        has_long_grace_period: false,
        is_standalone: false,
        uses_read_leases: false,
    };

    /// An erasure-coded cell. Blobs are coded immediately, because most objects of a run are overwritten within a
    /// second.
    fn erasure_coded(scheme: ErasureScheme) -> Self {
        let erasure = Some(ErasureConfig { scheme, coding_delay_seconds: 0, blob_bytes_min: 16 << 10 });
        Self {
            data_disk_count: disk_slots::INITIAL_DISK_COUNT,
            has_chunks_on_index_disk: false,
            erasure,
            ..Self::MINIMAL
        }
    }

    /// Chooses the layout for a seed. Read leases are on in [`LEASE_SEEDS`], and in most other seeds so that they meet
    /// every feature. Four of every eleven have the default, which is off.
    pub fn for_seed(seed: u64) -> Self {
        let has_default_settings = !LEASE_SEEDS.contains(&seed) && seed % 11 >= 7;
        Self { uses_read_leases: !has_default_settings, ..Self::nodes_and_disks_for_seed(seed) }
    }

    /// Among the seeds without erasure coding, every fourth pass through
    /// [`PROFILE_CYCLE`] has several disks per node, and a third of those seeds have nine nodes.
    fn nodes_and_disks_for_seed(seed: u64) -> Self {
        if STANDALONE_SEEDS.contains(&seed) {
            return Self { is_standalone: true, ..Self::MINIMAL };
        }

        if LEASE_SEEDS.contains(&seed) {
            // Nodes without a vote hold leases too.
            let with_learners = Self { nodes_per_az: 2, voter_count: Some(3), ..Self::MINIMAL };
            return if seed % 8 == 7 { with_learners } else { Self::MINIMAL };
        }

        if let Some(scenario) = CodingScenario::for_seed(seed) {
            let coded = Self::erasure_coded(ErasureScheme::FivePlusFour);
            if let CodingScenario::Overwrites(small_space) = scenario {
                let layout = match small_space {
                    SmallSpace::StandaloneDisk => Self { is_standalone: true, ..Self::MINIMAL },
                    SmallSpace::ReplicatedDisks | SmallSpace::ReplicatedDisksWithNodeDown => Self::MINIMAL,
                    SmallSpace::CodedDisks => coded,
                    SmallSpace::CodedCapacity => Self { has_tiny_capacity: true, ..coded },
                };
                return Self { has_long_grace_period: true, ..layout };
            }
            if scenario == CodingScenario::ReplacementsInNineNodeCell {
                return Self { nodes_per_az: 3, voter_count: Some(5), ..coded };
            }
            let coding_delay_seconds = if scenario == CodingScenario::LifecycleTransition { 86_400 } else { 0 };
            let erasure = coded.erasure.map(|erasure| ErasureConfig { coding_delay_seconds, ..erasure });
            return Self { erasure, has_tiny_capacity: scenario == CodingScenario::CodingFallsBehind, ..coded };
        }

        if seed % FIRST_SEED_WITH_MOVES >= FIRST_SEED_WITH_CODING {
            return match seed % 7 {
                0 => Self { nodes_per_az: 3, voter_count: Some(3), ..Self::erasure_coded(ErasureScheme::FivePlusFour) },
                1 => Self { nodes_per_az: 2, voter_count: Some(3), ..Self::erasure_coded(ErasureScheme::NinePlusSix) },
                2 => Self::erasure_coded(ErasureScheme::FourPlusTwo),
                // The fourth disk lets a node rebuild the shards of a disk that stays out of service.
                3 | 4 => Self { has_chunks_on_index_disk: true, ..Self::erasure_coded(ErasureScheme::FivePlusFour) },
                _ => Self::erasure_coded(ErasureScheme::FivePlusFour),
            };
        }

        let profile_cycle_index = (seed % FIRST_SEED_WITH_MOVES)
            .checked_sub(FIRST_SEED_WITH_DISKS)
            .map(|seeds| seeds / PROFILE_CYCLE.len() as u64);
        if !profile_cycle_index.is_some_and(|profile_cycle_index| profile_cycle_index.is_multiple_of(4)) {
            return Self::MINIMAL;
        }

        let three_nodes = Self {
            data_disk_count: disk_slots::INITIAL_DISK_COUNT,
            has_chunks_on_index_disk: seed % 7 < 3,
            inline_bytes_cap: (seed % 5 < 3).then_some(INLINE_CAP_BYTES),
            ..Self::MINIMAL
        };

        let nine_nodes = Self { nodes_per_az: 3, ..three_nodes };
        match seed % 9 {
            2 => Self { voter_count: Some(3), ..nine_nodes },
            5 => Self { voter_count: Some(5), ..nine_nodes },
            // Runs with moves never use the old format, because an account cannot move to a cell with an older format.
            8 => Self { has_old_index_format: seed < FIRST_SEED_WITH_MOVES, ..nine_nodes },
            _ => three_nodes,
        }
    }
}

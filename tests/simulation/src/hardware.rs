//! The machines of a run in the cell simulation.

use crate::{
    bays,
    coding::scenarios::Scenario,
    faults::{FIRST_WITH_MOVES, YEAR},
};
use bulkhead_model::erasure::{Erasure, Scheme};

/// The first seed with several disks per node. Lower seeds keep the runs in which planted bugs are found.
pub const FIRST_WITH_DISKS: u64 = 112;
/// The first seed with erasure coding.
pub const FIRST_WITH_CODING: u64 = 500_000;
/// Room for a few inline bodies, so that a run crosses the cap in both directions.
const INLINE_CAP: u64 = 3 << 10;

#[derive(Debug, Clone, Copy)]
pub struct Hardware {
    pub nodes_per_az: usize,
    /// `None` if all nodes vote.
    pub voters: Option<usize>,
    /// The cell is formed with format 13, and each node is upgraded when it first restarts.
    pub is_old: bool,
    /// Disks besides that of the index.
    pub data_disks: usize,
    pub has_chunks_on_index_disk: bool,
    pub inline_cap: Option<u64>,
    pub erasure: Option<Erasure>,
    /// The cell has the capacity for only a few objects.
    pub is_tiny: bool,
}

impl Hardware {
    const SMALL: Self = Self {
        nodes_per_az: 1,
        voters: None,
        is_old: false,
        data_disks: 0,
        has_chunks_on_index_disk: true,
        inline_cap: None,
        erasure: None,
        is_tiny: false,
    };

    /// Blobs are coded at once, because most objects of a run are overwritten within a second.
    fn coded(scheme: Scheme) -> Self {
        let erasure = Some(Erasure { scheme, after_seconds: 0, blob_bytes_min: 16 << 10 });
        Self { data_disks: bays::INSTALLED, has_chunks_on_index_disk: false, erasure, ..Self::SMALL }
    }

    /// Every fourth pass through [`YEAR`] has several disks, and a third of those seeds have nine nodes.
    pub fn of(seed: u64) -> Self {
        if let Some(scenario) = Scenario::of(seed) {
            let coded = Self::coded(Scheme::FivePlusFour);
            if scenario == Scenario::ReplacementsOfNine {
                return Self { nodes_per_az: 3, voters: Some(5), ..coded };
            }
            let after_seconds = if scenario == Scenario::Transition { 86_400 } else { 0 };
            let erasure = coded.erasure.map(|erasure| Erasure { after_seconds, ..erasure });
            return Self { erasure, is_tiny: scenario == Scenario::CoderBehind, ..coded };
        }
        if seed % FIRST_WITH_MOVES >= FIRST_WITH_CODING {
            return match seed % 7 {
                0 => Self { nodes_per_az: 3, voters: Some(3), ..Self::coded(Scheme::FivePlusFour) },
                1 => Self { nodes_per_az: 2, voters: Some(3), ..Self::coded(Scheme::NinePlusSix) },
                2 => Self::coded(Scheme::FourPlusTwo),
                // The fourth disk lets a node rebuild the shards of a disk that stays out.
                3 | 4 => Self { has_chunks_on_index_disk: true, ..Self::coded(Scheme::FivePlusFour) },
                _ => Self::coded(Scheme::FivePlusFour),
            };
        }
        let passes = (seed % FIRST_WITH_MOVES).checked_sub(FIRST_WITH_DISKS).map(|seeds| seeds / YEAR.len() as u64);
        if !passes.is_some_and(|passes| passes.is_multiple_of(4)) {
            return Self::SMALL;
        }
        let three = Self {
            data_disks: bays::INSTALLED,
            has_chunks_on_index_disk: seed % 7 < 3,
            inline_cap: (seed % 5 < 3).then_some(INLINE_CAP),
            ..Self::SMALL
        };
        let nine = Self { nodes_per_az: 3, ..three };
        match seed % 9 {
            2 => Self { voters: Some(3), ..nine },
            5 => Self { voters: Some(5), ..nine },
            // An account cannot move to a cell with an older format.
            8 => Self { is_old: seed < FIRST_WITH_MOVES, ..nine },
            _ => three,
        }
    }
}

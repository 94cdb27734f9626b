//! The waves in which a change reaches cells, and the signs that it harms one. Builds and settings share both. Pure.

use crate::limits::{FAILING_ONE_IN, FAILING_REQUESTS, rollouts::WAVE_PERCENTS};
use bulkhead_model::CellId;

/// The number of cells that have a change at the end of each wave: one, then a growing share of all, then all. Waves of a small fleet may be empty.
pub fn ends(cells: usize) -> impl Iterator<Item = usize> {
    let shares = WAVE_PERCENTS.map(|percent| (cells * percent).div_ceil(100));
    [cells.min(1)].into_iter().chain(shares).chain([cells])
}

/// Latest observation of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// The number of ready nodes, seen a moment ago.
    Ready(u64),
    /// Failed requests and all requests between the last two observations.
    Failing { failed: u64, of: u64 },
    /// Not observed lately, possibly because nobody looked.
    Unknown,
    /// No node of the cell answers.
    Silent,
    /// The cell no longer runs.
    Gone,
}

impl Look {
    /// Why a change is to be taken back from a cell that has it. The cell must keep `needed` nodes ready.
    pub fn harm(self, cell: &CellId, needed: u64) -> Option<String> {
        match self {
            Self::Ready(ready) if ready < needed => {
                Some(format!("cell {cell} has {ready} nodes ready, and had {needed} before it"))
            }
            Self::Failing { failed, of } => Some(format!("{failed} of {of} requests to cell {cell} failed")),
            Self::Silent => Some(format!("no node of cell {cell} answers")),
            Self::Ready(_) | Self::Unknown | Self::Gone => None,
        }
    }
}

/// Returns both figures if the failures are frequent enough to count as a failing cell.
pub fn failing(failed: u64, of: u64) -> Option<(u64, u64)> {
    // A node updates the two counters separately, so `failed` may briefly be larger.
    let of = of.max(failed);
    (failed >= FAILING_REQUESTS && failed * FAILING_ONE_IN >= of).then_some((failed, of))
}

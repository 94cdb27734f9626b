//! Divides cells into rollout waves (the groups that are updated together), for both builds and settings. Performs no
//! I/O.

use crate::limits::rollouts::WAVE_PERCENTS;

/// Returns the cumulative number of updated cells at the end of each wave: one cell, then a growing percentage, then
/// all cells. In a small fleet, some waves may be empty.
pub fn wave_boundaries(cells: usize) -> impl Iterator<Item = usize> {
    let shares = WAVE_PERCENTS.map(|percent| (cells * percent).div_ceil(100));
    [cells.min(1)].into_iter().chain(shares).chain([cells])
}

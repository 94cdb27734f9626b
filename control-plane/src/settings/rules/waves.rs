//! Divides cells into rollout waves (the groups that are updated together), for both builds and settings. Performs no
//! I/O.

use crate::limits::rollouts::WAVE_PERCENTS;

/// Returns the cumulative number of updated cells at the end of each wave: one cell, then a growing percentage, then
/// all cells. In a small fleet, some waves may be empty.
pub fn wave_boundaries(cell_count: usize) -> impl Iterator<Item = usize> {
    let percentage_boundaries = WAVE_PERCENTS.map(|percent| (cell_count * percent).div_ceil(100));
    [cell_count.min(1)].into_iter().chain(percentage_boundaries).chain([cell_count])
}

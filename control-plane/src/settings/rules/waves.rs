//! Divides cells into rollout waves, for both builds and settings. Pure.

use crate::limits::rollouts::WAVE_PERCENTS;

/// The number of cells that have a change at the end of each wave: one, then a growing share of all, then all. Waves of a small fleet may be empty.
pub fn ends(cells: usize) -> impl Iterator<Item = usize> {
    let shares = WAVE_PERCENTS.map(|percent| (cells * percent).div_ceil(100));
    [cells.min(1)].into_iter().chain(shares).chain([cells])
}

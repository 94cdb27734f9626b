//! The cell's own measure of time, which no wall clock can change.

use super::draft::Draft;
use crate::command::Done;

/// Counts a tick, unless it was counted already: successive leaders may propose the same one.
pub(super) fn tick(draft: &mut Draft<'_>, after: u64) -> Done {
    if draft.cell.ticks == after {
        draft.cell.ticks += 1;
    }
    Done::Ok
}

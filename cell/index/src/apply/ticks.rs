//! Counts ticks: the cell's replicated units of time, which do not depend on any wall clock.

use super::transaction::Transaction;
use crate::command::CommandResponse;

/// Advances the tick counter if it still equals `previous_tick`. The check is needed because successive leaders may
/// propose the same tick.
pub(super) fn tick(transaction: &mut Transaction<'_>, previous_tick: u64) -> CommandResponse {
    if transaction.cell_state.tick_count == previous_tick {
        transaction.cell_state.tick_count += 1;
    }
    CommandResponse::Ok
}

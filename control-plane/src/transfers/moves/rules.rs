//! Decides whether an account may move to a cell, and which moves to propose. Pure.

use crate::directory::{
    record::{Account, Cell},
    rules::{cell, load::Load},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    api::control_plane::{AccountState, Dimension, Figures},
    text,
};
use bulkhead_moves::Move;

/// Why an account cannot move at all; `None` when it can.
pub fn cannot_move(account: &Account) -> Option<String> {
    match account.state {
        AccountState::Active | AccountState::Suspended | AccountState::Deleted => None,
        AccountState::Creating => Some("it is being created".into()),
        AccountState::Deleting | AccountState::Purging => Some("it is being deleted".into()),
    }
}

/// The refusal of a second move.
pub fn is_moving(account: AccountId, running: &Move) -> String {
    format!(
        "it is already moving to cell {}; to cancel that move, run `bulkhead account moves cancel {account}`",
        running.to
    )
}

/// The room that an account needs in the target: its size, or its reservation if that is more.
pub fn room(account: &Account, holds: Figures) -> Figures {
    Figures { accounts: 0, ..account.reserved.zip(holds, u64::max) }
}

/// Whether a cell in this state is still to be drained. Opening it ends its drain.
pub fn is_drainable(state: &CellState) -> bool {
    *state == CellState::Closed { by: ClosedBy::Operator }
}

/// A cell as the target of one account.
pub struct Target<'t> {
    pub id: &'t CellId,
    pub cell: &'t Cell,
    /// The cell's measured load.
    pub seen: Figures,
    /// The cell has a copy that follows the account.
    pub has_copy: bool,
    /// The cell has an account of the same anti-affinity group.
    pub is_apart: bool,
    pub is_drained: bool,
    /// The cell has the account as it was before a failover, or a copy for a drill.
    pub is_taken: bool,
}

impl Target<'_> {
    /// Why the cell does not take the account; `None` when it does.
    pub fn refuses(&self, account: &Account, room: Figures, now: Timestamp) -> Option<String> {
        if *self.id == account.cell {
            return Some("the account is there already".into());
        }
        if self.is_drained {
            return Some("it is being drained".into());
        }
        if self.is_taken {
            return Some("it still holds the account's data from a failover or a drill".into());
        }
        if self.is_apart {
            return account
                .apart
                .as_ref()
                .map(|group| format!("it already has an account in anti-affinity group {group}"));
        }
        // Moving back is allowed even if the cell is closed, because it already stores the account's data.
        if self.has_copy && cell::is_routed(&self.cell.state) {
            return None;
        }
        self.cell.closed(now).or_else(|| self.cell.load(self.seen).refuses(Figures { accounts: 1, ..room }))
    }
}

/// Returns the reason to propose a move to `target`, if any. The account must exceed its share, and the target must have more headroom after the move
/// than the source has now. This prevents moves back and forth.
pub fn relieves(holds: Figures, source: &Load, target: &Load) -> Option<String> {
    let is_over =
        |dimension: &Dimension| source.capacity.get(*dimension) > 0 && holds.get(*dimension) > source.share(*dimension);
    let dimension = [Dimension::Bytes, Dimension::Objects].into_iter().find(is_over)?;
    let with_it = Load { used: target.used.zip(holds, u64::saturating_add), ..*target };
    let show = |amount: u64| {
        if matches!(dimension, Dimension::Bytes) { text::bytes(amount) } else { text::count(amount, "object") }
    };
    let held = show(holds.get(dimension));
    let share = show(source.share(dimension));
    with_it
        .has_more_headroom_than(source)
        .then(|| format!("it stores {held}, which exceeds the per-account share of {share}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{directory::rules::load::SOFT_LIMITS, limits::ACCOUNT_SHARE_PERCENT};

    #[test]
    fn only_an_account_over_its_share_is_proposed_and_never_back_again() {
        let bytes = |bytes| Figures { bytes, ..Figures::default() };
        let cell = |used| Load { used: bytes(used), capacity: bytes(1_000), soft: SOFT_LIMITS };
        let fair = ACCOUNT_SHARE_PERCENT * 10;
        let large = ACCOUNT_SHARE_PERCENT * 10 + 1;
        assert_eq!(relieves(bytes(fair), &cell(fair + 100), &cell(0)), None);
        assert!(relieves(bytes(large), &cell(large + 100), &cell(0)).is_some());
        assert_eq!(relieves(bytes(large), &cell(large), &cell(100)), None, "the same move backwards");
        assert_eq!(relieves(bytes(large), &cell(large), &cell(0)), None, "it has its cell to itself");
    }
}

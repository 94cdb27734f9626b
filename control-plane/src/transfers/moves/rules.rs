//! Decides whether an account may move to a cell, and which moves to propose. Performs no I/O.

use crate::directory::{
    record::{Account, Cell},
    rules::{
        cell,
        load::{CapacityUsage, SOFT_LIMITS, format_amount},
    },
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    api::control_plane::{AccountState, ResourceAmounts, ResourceKind},
    text,
};
use bulkhead_transfer::Move;

/// Returns the reason why an account's state prevents any transfer of its data (a move, a standby, a failover or a
/// backup), or `None` if it does not.
pub fn transfer_rejection_reason(account: &Account) -> Option<String> {
    match account.state {
        AccountState::Active | AccountState::Suspended | AccountState::Deleted => None,
        AccountState::Creating => Some("it is being created".into()),
        AccountState::Deleting | AccountState::Purging => Some("it is being deleted".into()),
    }
}

/// Returns the error message for a second move of an account that is already moving.
pub fn already_moving_reason(account: AccountId, running_move: &Move) -> String {
    format!(
        "it is already moving to cell {}; to cancel that move, run `bulkhead account moves cancel {account}`",
        running_move.to
    )
}

/// Returns the capacity that an account needs in the target cell: the amount that it stores, or the capacity that is
/// reserved for it if that is larger.
pub fn required_capacity(account: &Account, stored_usage: ResourceAmounts) -> ResourceAmounts {
    ResourceAmounts { accounts: 0, ..account.reserved.zip_with(stored_usage, u64::max) }
}

/// Whether a cell in this state should still be drained. Reopening a cell ends its drain.
pub fn should_continue_drain(state: &CellState) -> bool {
    *state == CellState::Closed { by: ClosedBy::Operator }
}

/// Whether a successor in this state receives all accounts of its drained predecessor. An operator can send the
/// accounts to other cells by closing the successor.
pub fn is_drain_target(successor_state: &CellState) -> bool {
    cell::is_routed(successor_state) && *successor_state != CellState::Closed { by: ClosedBy::Operator }
}

/// Returns why an empty cell with this `capacity` cannot accept `required`, or `None` if it can. Moves stop at a cell's
/// soft limits, so everything must fit below them.
pub fn successor_too_small_reason(capacity: ResourceAmounts, required: ResourceAmounts) -> Option<String> {
    let usage = CapacityUsage { used: ResourceAmounts::default(), capacity, soft_limits: Some(SOFT_LIMITS) };
    let exceeded = usage.remaining().find(|remaining| required.get(remaining.dimension) >= remaining.limit)?;

    let dimension = exceeded.dimension;
    Some(format!(
        "it must take {}, but stops accepting accounts at {} (its capacity is {})",
        format_amount(dimension, required.get(dimension)),
        format_amount(dimension, exceeded.limit),
        format_amount(dimension, capacity.get(dimension))
    ))
}

/// A cell that is being considered as the target for one account.
pub struct TargetCandidate<'t> {
    pub id: &'t CellId,
    pub cell: &'t Cell,
    /// The cell's measured load.
    pub observed_load: ResourceAmounts,
    /// The cell has a copy of the account that is being kept up to date.
    pub has_reusable_copy: bool,
    /// The cell has an account of the same anti-affinity group.
    pub has_anti_affinity_conflict: bool,
    pub is_draining: bool,
    /// The cell holds the account's data from before a failover, or a copy for a drill.
    pub has_conflicting_data: bool,
}

impl TargetCandidate<'_> {
    /// Returns why the cell cannot accept the account, or `None` if it can.
    pub fn rejection_reason(&self, account: &Account, required: ResourceAmounts, now: Timestamp) -> Option<String> {
        if *self.id == account.cell {
            return Some("the account is there already".into());
        }
        if self.is_draining {
            return Some("it is being drained".into());
        }
        if self.has_conflicting_data {
            return Some("it still holds the account's data from a failover or a drill".into());
        }

        if self.has_anti_affinity_conflict {
            return account
                .anti_affinity_group
                .as_ref()
                .map(|group| format!("it already has an account in anti-affinity group {group}"));
        }

        // Moving back is allowed even if the cell is closed, because it already stores the account's data.
        if self.has_reusable_copy && cell::is_routed(&self.cell.state) {
            return None;
        }
        self.cell.closed_reason(now).or_else(|| {
            self.cell.capacity_usage(self.observed_load).rejection_reason(ResourceAmounts { accounts: 1, ..required })
        })
    }
}

/// Returns the reason to propose a move to `target`, if any. The account must exceed the share of a cell that one
/// account may use, and the target must have a larger share of its capacity free after the move than the source has
/// now. The second condition prevents moves back and forth.
pub fn rebalance_reason(
    stored_usage: ResourceAmounts,
    source: &CapacityUsage,
    target: &CapacityUsage,
) -> Option<String> {
    let exceeds_share = |resource: &ResourceKind| {
        source.capacity.get(*resource) > 0 && stored_usage.get(*resource) > source.max_per_account(*resource)
    };
    let resource = [ResourceKind::Bytes, ResourceKind::Objects].into_iter().find(exceeds_share)?;
    let target_after_move = CapacityUsage { used: target.used.zip_with(stored_usage, u64::saturating_add), ..*target };
    let format_amount = |amount: u64| {
        if matches!(resource, ResourceKind::Bytes) {
            text::format_bytes(amount)
        } else {
            text::format_count(amount, "object")
        }
    };
    let stored = format_amount(stored_usage.get(resource));
    let per_account_limit = format_amount(source.max_per_account(resource));
    target_after_move
        .has_larger_free_share_than(source)
        .then(|| format!("it stores {stored}, which exceeds the per-account share of {per_account_limit}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::ACCOUNT_SHARE_PERCENT_MAX;

    #[test]
    fn successor_must_hold_everything_below_its_soft_limits() {
        let capacity = ResourceAmounts { accounts: 100, bytes: 1_000, objects: 1_000, requests: 0 };
        let required = ResourceAmounts { accounts: 69, bytes: 699, objects: 699, requests: 5 };
        assert_eq!(successor_too_small_reason(capacity, required), None);

        for too_much in [
            ResourceAmounts { accounts: 70, ..required },
            ResourceAmounts { bytes: 700, ..required },
            ResourceAmounts { objects: 1_000, ..required },
        ] {
            assert!(successor_too_small_reason(capacity, too_much).is_some(), "{too_much:?}");
        }
    }

    #[test]
    fn drain_uses_other_cells_only_if_the_successor_is_not_in_service_or_an_operator_closed_it() {
        assert!(is_drain_target(&CellState::Active));
        assert!(is_drain_target(&CellState::Closed { by: ClosedBy::SoftLimit { reason: String::new() } }));
        assert!(!is_drain_target(&CellState::Closed { by: ClosedBy::Operator }));
        assert!(!is_drain_target(&CellState::Certifying));
    }

    #[test]
    fn only_oversized_account_is_proposed_and_never_moved_back() {
        let bytes = |bytes| ResourceAmounts { bytes, ..ResourceAmounts::default() };
        let cell_with_usage =
            |used| CapacityUsage { used: bytes(used), capacity: bytes(1_000), soft_limits: Some(SOFT_LIMITS) };
        let fair_share = ACCOUNT_SHARE_PERCENT_MAX * 10;
        let oversized = ACCOUNT_SHARE_PERCENT_MAX * 10 + 1;
        assert_eq!(rebalance_reason(bytes(fair_share), &cell_with_usage(fair_share + 100), &cell_with_usage(0)), None);
        assert!(rebalance_reason(bytes(oversized), &cell_with_usage(oversized + 100), &cell_with_usage(0)).is_some());

        assert_eq!(
            rebalance_reason(bytes(oversized), &cell_with_usage(oversized), &cell_with_usage(100)),
            None,
            "the target would have no more free capacity than the source"
        );

        assert_eq!(
            rebalance_reason(bytes(oversized), &cell_with_usage(oversized), &cell_with_usage(0)),
            None,
            "the account is alone in its cell"
        );
    }
}

//! Decides from a cell's headroom (remaining capacity) where an account is placed, when a cell closes, and when another
//! cell is stamped (created). Performs no I/O.
//!
//! A cell accepts new accounts while it is below its soft limits. The limit on throughput leaves enough capacity to
//! carry all load after the loss of an AZ. The limits on data and accounts leave room for existing accounts to grow.
//! The used capacity is the larger of the measured usage and the capacity that accounts have reserved.

use crate::{
    directory::rules::load::{CapacityUsage, format_amount},
    limits::{CELL_REOPEN_PERCENT, FAILED_AUTO_STAMPS_MAX, STAMP_ATTEMPTS_MAX, STAMP_RETRY_PAUSE},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{api::control_plane::ResourceAmounts, backoff};
use std::time::Duration;

/// Returns the position of the cell that should take an account with this reservation: the cell with the most headroom,
/// or the earlier one in a tie. Returns `None` if no cell has enough free capacity.
pub fn choose_cell(capacity_usages: &[CapacityUsage], requested: ResourceAmounts) -> Option<usize> {
    let mut best: Option<(usize, &CapacityUsage)> = None;
    for (position, capacity_usage) in capacity_usages
        .iter()
        .enumerate()
        .filter(|(_, capacity_usage)| capacity_usage.rejection_reason(requested).is_none())
    {
        if best.is_none_or(|(_, best_usage)| capacity_usage.has_larger_free_share_than(best_usage)) {
            best = Some((position, capacity_usage));
        }
    }
    best.map(|(position, _)| position)
}

/// Returns the state that a cell enters because of its usage, or `None` if nothing changes. A closed cell reopens only
/// well below the soft limit, so that small changes in usage do not open and close it repeatedly.
pub fn next_state(state: &CellState, capacity_usage: &CapacityUsage) -> Option<CellState> {
    let scarcest = capacity_usage.scarcest_dimension();
    match state {
        CellState::Active if scarcest.free == 0 => {
            let used = capacity_usage.used.get(scarcest.dimension);
            let soft_limit = scarcest.limit;
            let reason = format!(
                "it has reached its soft limit ({} used, limit {})",
                format_amount(scarcest.dimension, used),
                format_amount(scarcest.dimension, soft_limit)
            );
            Some(CellState::Closed { by: ClosedBy::SoftLimit { reason } })
        }
        CellState::Closed { by: ClosedBy::SoftLimit { .. } }
            if scarcest.free_permille() >= (100 - CELL_REOPEN_PERCENT) * 10 =>
        {
            Some(CellState::Active)
        }
        CellState::Active
        | CellState::Closed { .. }
        | CellState::Failed { .. }
        | CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying
        | CellState::Draining
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => None,
    }
}

/// The headroom that one cell contributes to [`stamp_decision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellHeadroom {
    /// The cell accepts accounts, and `percent` of its capacity is free.
    Open { percent: u64 },
    /// The cell is being stamped, and will be empty.
    BeingStamped,
    /// Stamping failed, and is retried after a pause.
    StampFailed,
    /// Stamping failed too often and is not retried.
    Abandoned,
    /// The cell is down. `percent_on_return` is the percentage of its capacity that will be free when it is up again.
    /// It is 0 if the cell has been down so long that it is no longer counted on.
    Down { percent_on_return: u64 },
    /// The cell accepts no new accounts.
    Closed,
}

/// The action that a region's headroom requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StampDecision {
    /// Headroom is sufficient.
    HeadroomSufficient,
    /// Another cell is being stamped.
    WaitForStamp,
    /// Headroom is short only because a cell is down, and the outage has been brief so far.
    WaitForDownCell,
    /// Headroom is short; a failed cell is retried first, after a pause.
    RetryFailedCell,
    /// Headroom is short, but so many cells have failed that another would probably fail too.
    TooManyFailedCells,
    /// Headroom is short, but the fleet has its maximum number of cells.
    AtCellLimit,
    Stamp,
}

/// Returns the total headroom of cells of one blueprint, as a percentage of one cell. A cell that is being stamped
/// counts as 100.
pub fn total_percent(cells: &[CellHeadroom]) -> u64 {
    let cell_percent = |cell: &CellHeadroom| match cell {
        CellHeadroom::Open { percent } => *percent,
        CellHeadroom::BeingStamped => 100,
        CellHeadroom::StampFailed | CellHeadroom::Abandoned | CellHeadroom::Closed | CellHeadroom::Down { .. } => 0,
    };
    cells.iter().map(cell_percent).sum()
}

/// Decides whether these cells of one region and blueprint need another cell. `is_below_cell_limit` is true if the
/// fleet has fewer cells than its maximum.
pub fn stamp_decision(cells: &[CellHeadroom], floor_percent: u64, is_below_cell_limit: bool) -> StampDecision {
    let is_stamping = cells.contains(&CellHeadroom::BeingStamped);
    let percent_once_up_again = |cell: &CellHeadroom| {
        if let CellHeadroom::Down { percent_on_return: percent } = cell { *percent } else { 0 }
    };
    let down_cells_headroom_percent: u64 = cells.iter().map(percent_once_up_again).sum();
    let abandoned_count = cells.iter().filter(|cell| **cell == CellHeadroom::Abandoned).count();

    match total_percent(cells) >= floor_percent {
        true if is_stamping => StampDecision::WaitForStamp,
        true => StampDecision::HeadroomSufficient,
        false if total_percent(cells) + down_cells_headroom_percent >= floor_percent => StampDecision::WaitForDownCell,
        false if cells.contains(&CellHeadroom::StampFailed) => StampDecision::RetryFailedCell,
        false if abandoned_count >= FAILED_AUTO_STAMPS_MAX => StampDecision::TooManyFailedCells,
        false if !is_below_cell_limit => StampDecision::AtCellLimit,
        false => StampDecision::Stamp,
    }
}

/// Returns the [`CellHeadroom`] of a cell that could not be stamped in `attempts` attempts. The cell is either retried
/// or abandoned.
pub fn headroom_after_failed_stamps(attempts: u32) -> CellHeadroom {
    if attempts < STAMP_ATTEMPTS_MAX { CellHeadroom::StampFailed } else { CellHeadroom::Abandoned }
}

/// Returns the delay before the next attempt to stamp a cell. It doubles with each attempt.
pub fn retry_backoff(attempts: u32) -> Duration {
    backoff::exponential(STAMP_RETRY_PAUSE, attempts.saturating_sub(1), Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::rules::load::SOFT_LIMITS;
    use bulkhead_model::api::control_plane::ResourceKind;

    fn capacity_usage(accounts: u64, bytes: u64) -> CapacityUsage {
        let capacity = ResourceAmounts { accounts: 100, bytes: 1_000, ..ResourceAmounts::default() };
        CapacityUsage {
            used: ResourceAmounts { accounts, bytes, ..ResourceAmounts::default() },
            capacity,
            soft_limits: Some(SOFT_LIMITS),
        }
    }

    const ONE_ACCOUNT: ResourceAmounts = ResourceAmounts { accounts: 1, bytes: 0, objects: 0, requests: 0 };

    #[test]
    fn cell_with_most_headroom_is_chosen_and_ties_keep_order() {
        let cases: [(&[CapacityUsage], Option<usize>); 6] = [
            (&[], None),
            (&[capacity_usage(70, 0)], None),
            (&[capacity_usage(69, 0)], Some(0)),
            (&[capacity_usage(5, 50), capacity_usage(5, 50)], Some(0)),
            // Few accounts, but almost no bytes left.
            (&[capacity_usage(1, 600), capacity_usage(30, 300)], Some(1)),
            (&[capacity_usage(1, 700), capacity_usage(69, 0)], Some(1)),
        ];

        for (capacity_usages, expected) in cases {
            assert_eq!(choose_cell(capacity_usages, ONE_ACCOUNT), expected, "{capacity_usages:?}");
        }
    }

    #[test]
    fn rejection_states_requested_and_available_capacity() {
        let requested = ResourceAmounts { bytes: 200, ..ONE_ACCOUNT };
        assert_eq!(choose_cell(&[capacity_usage(0, 501), capacity_usage(60, 400)], requested), Some(1));
        assert_eq!(
            capacity_usage(0, 501).rejection_reason(requested).as_deref(),
            Some("200 B requested, but only 199 B available")
        );
        let full_reason = capacity_usage(70, 0).rejection_reason(ONE_ACCOUNT);
        assert_eq!(full_reason.as_deref(), Some("it has reached its soft limit (70 accounts used, limit 70 accounts)"));
    }

    #[test]
    fn reservation_can_grow_within_free_capacity_and_account_share() {
        let bytes = |bytes| ResourceAmounts { bytes, ..ResourceAmounts::default() };
        let change_reservation = |used, current, requested| {
            capacity_usage(1, used).increase_rejection_reason(bytes(current), bytes(requested))
        };
        assert_eq!(change_reservation(900, 300, 400), None, "an existing account may grow beyond the soft limit");

        let full_reason = change_reservation(900, 300, 401);
        assert_eq!(
            full_reason.as_deref(),
            Some("401 B requested, but only 400 B available; other accounts use or reserve 600 B")
        );

        assert_eq!(change_reservation(0, 0, 500), None);
        let over_share_reason = change_reservation(0, 0, 501);
        assert_eq!(
            over_share_reason.as_deref(),
            Some("501 B requested, but one account can reserve at most 500 B (50% of a cell)")
        );

        // A reservation may be reduced even if it exceeds the per-account share or the cell is over capacity.
        assert_eq!(change_reservation(2_000, 800, 799), None);
    }

    #[test]
    fn throughput_has_own_limit_and_undeclared_dimensions_have_none() {
        let capacity = ResourceAmounts { accounts: 100, requests: 1_000, ..ResourceAmounts::default() };
        let used = ResourceAmounts { requests: 600, bytes: u64::MAX, ..ResourceAmounts::default() };
        let capacity_usage = CapacityUsage { used, capacity, soft_limits: Some(SOFT_LIMITS) };
        assert_eq!(
            (capacity_usage.scarcest_dimension().dimension, capacity_usage.scarcest_dimension().free),
            (ResourceKind::Requests, 0)
        );
        let undeclared = CapacityUsage { used, capacity: ResourceAmounts::default(), soft_limits: Some(SOFT_LIMITS) };
        assert_eq!(undeclared.rejection_reason(ONE_ACCOUNT).as_deref(), Some("it declares no capacity"));
    }

    #[test]
    fn cell_closes_at_soft_limit_and_opens_only_well_below() {
        let closed = next_state(&CellState::Active, &capacity_usage(0, 700)).expect("the cell is full");
        assert!(
            matches!(&closed, CellState::Closed { by: ClosedBy::SoftLimit { reason  } } if reason.contains("700 B used"))
        );

        assert_eq!(next_state(&CellState::Active, &capacity_usage(0, 699)), None);
        for (bytes, expected) in [(699, None), (631, None), (630, Some(CellState::Active))] {
            assert_eq!(next_state(&closed, &capacity_usage(0, bytes)), expected);
            let message = capacity_usage(0, bytes).describe_reopen_condition();
            assert_eq!(message.contains(&format!("uses {bytes} B")), expected.is_none(), "{message}");
        }

        assert_eq!(next_state(&CellState::Closed { by: ClosedBy::Operator }, &capacity_usage(0, 0)), None);
    }

    #[test]
    fn cells_are_stamped_one_at_a_time_when_headroom_is_short() {
        use CellHeadroom::{Abandoned, BeingStamped, Closed, Down, Open, StampFailed};
        let open = |percent| Open { percent };
        let cases: [(&[CellHeadroom], StampDecision); 11] = [
            (&[], StampDecision::Stamp),
            (&[open(50)], StampDecision::HeadroomSufficient),
            (&[open(49)], StampDecision::Stamp),
            (&[Closed, open(20), open(20)], StampDecision::Stamp),
            (&[open(20), BeingStamped], StampDecision::WaitForStamp),
            (&[open(20), StampFailed], StampDecision::RetryFailedCell),
            (&[open(20), Abandoned], StampDecision::Stamp),
            (&[open(20), Abandoned, Abandoned], StampDecision::TooManyFailedCells),
            (&[open(50), Down { percent_on_return: 90 }], StampDecision::HeadroomSufficient),
            (&[open(20), Down { percent_on_return: 90 }], StampDecision::WaitForDownCell),
            (&[open(20), Down { percent_on_return: 0 }], StampDecision::Stamp),
        ];

        for (cells, expected) in cases {
            assert_eq!(stamp_decision(cells, 50, true), expected, "{cells:?}");
        }

        assert_eq!(
            (stamp_decision(&[open(49)], 50, false), stamp_decision(&[open(50)], 50, false)),
            (StampDecision::AtCellLimit, StampDecision::HeadroomSufficient)
        );
    }
}

//! Remaining capacity of a cell in every dimension, and the decisions based on it. Pure.
//!
//! A cell takes new accounts below its soft limits. The limit on throughput leaves enough to carry all load after the loss of an AZ; the limit on data
//! and accounts leaves room for existing accounts to grow. The used capacity is the larger of what was measured and what is reserved.

use crate::{
    directory::rules::load::{Load, amount},
    limits::{CELLS_GIVEN_UP_MAX, REOPEN_PERCENT, STAMP_ATTEMPTS, STAMP_PAUSE},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::api::control_plane::Figures;
use std::time::Duration;

/// Position of the cell that takes an account wanting so much: the one with the most headroom, the earlier one when equal. `None` when no cell has room.
pub fn choose(loads: &[Load], wanted: Figures) -> Option<usize> {
    let mut best: Option<(usize, &Load)> = None;
    for (position, load) in loads.iter().enumerate().filter(|(_, load)| load.refuses(wanted).is_none()) {
        if best.is_none_or(|(_, leader)| load.has_more_headroom_than(leader)) {
            best = Some((position, load));
        }
    }
    best.map(|(position, _)| position)
}

/// The state that a cell enters because of its load; `None` when nothing changes. A closed cell opens again only well below the soft limit, so that it
/// does not open and close with every object.
pub fn follow(state: &CellState, load: &Load) -> Option<CellState> {
    let scarcest = load.scarcest();
    match state {
        CellState::Active if scarcest.free == 0 => {
            let used = load.used.get(scarcest.dimension);
            let of = scarcest.of;
            let why = format!(
                "it has reached its soft limit ({} used, limit {})",
                amount(scarcest.dimension, used),
                amount(scarcest.dimension, of)
            );
            Some(CellState::Closed { by: ClosedBy::SoftLimit { why } })
        }
        CellState::Closed { by: ClosedBy::SoftLimit { .. } } if scarcest.permille() >= (100 - REOPEN_PERCENT) * 10 => {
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

/// A cell as [`need`] counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellHeadroom {
    /// Takes accounts. `percent` of its capacity is left.
    Open { percent: u64 },
    /// Being stamped; it will be empty.
    Coming,
    /// Stamping failed, and is retried after a pause.
    Failed,
    /// Stamping failed too often and is not retried.
    GivenUp,
    /// Serves no requests now. `back` is the percentage that it will have left when it returns; 0 after a long outage.
    Down { back: u64 },
    /// Takes no accounts.
    Closed,
}

/// What a region needs for its headroom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Headroom is sufficient.
    Nothing,
    /// Another cell is being stamped.
    Wait,
    /// Headroom is short only because a cell is down, and not for long.
    Return,
    /// Headroom is short; a failed cell is retried first, after a pause.
    Retry,
    /// Headroom is short, but so many cells have failed that another would probably fail too.
    Blocked,
    /// Headroom is short, but the fleet has its maximum number of cells.
    AtMost,
    Stamp,
}

/// Headroom of cells of one blueprint, in percent of one. A cell that is being stamped counts as 100.
pub fn percent(cells: &[CellHeadroom]) -> u64 {
    let each = |standing: &CellHeadroom| match standing {
        CellHeadroom::Open { percent } => *percent,
        CellHeadroom::Coming => 100,
        CellHeadroom::Failed | CellHeadroom::GivenUp | CellHeadroom::Closed | CellHeadroom::Down { .. } => 0,
    };
    cells.iter().map(each).sum()
}

/// Whether these cells of one region and blueprint need another one. `may_grow` says whether the fleet has fewer cells than its maximum.
pub fn need(cells: &[CellHeadroom], floor_percent: u64, may_grow: bool) -> Need {
    let coming = cells.contains(&CellHeadroom::Coming);
    let back = |standing: &CellHeadroom| if let CellHeadroom::Down { back } = standing { *back } else { 0 };
    let back: u64 = cells.iter().map(back).sum();
    let given_up = cells.iter().filter(|standing| **standing == CellHeadroom::GivenUp).count();
    match percent(cells) >= floor_percent {
        true if coming => Need::Wait,
        true => Need::Nothing,
        false if percent(cells) + back >= floor_percent => Need::Return,
        false if cells.contains(&CellHeadroom::Failed) => Need::Retry,
        false if given_up >= CELLS_GIVEN_UP_MAX => Need::Blocked,
        false if !may_grow => Need::AtMost,
        false => Need::Stamp,
    }
}

/// Whether a cell that failed after so many attempts is retried.
pub fn failed(attempts: u32) -> CellHeadroom {
    if attempts < STAMP_ATTEMPTS { CellHeadroom::Failed } else { CellHeadroom::GivenUp }
}

/// Pause before the next attempt to stamp a cell; doubles with each attempt.
pub fn retry_pause(attempts: u32) -> Duration {
    STAMP_PAUSE.saturating_mul(2_u32.saturating_pow(attempts.saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::rules::load::SOFT_LIMITS;
    use bulkhead_model::api::control_plane::Dimension;

    fn load(accounts: u64, bytes: u64) -> Load {
        let capacity = Figures { accounts: 100, bytes: 1_000, ..Figures::default() };
        Load { used: Figures { accounts, bytes, ..Figures::default() }, capacity, soft: SOFT_LIMITS }
    }

    const ONE: Figures = Figures { accounts: 1, bytes: 0, objects: 0, requests: 0 };

    #[test]
    fn the_cell_with_the_most_left_of_its_scarcest_dimension_wins_and_a_tie_keeps_the_order() {
        let table: [(&[Load], Option<usize>); 6] = [
            (&[], None),
            (&[load(70, 0)], None),
            (&[load(69, 0)], Some(0)),
            (&[load(5, 50), load(5, 50)], Some(0)),
            // Few accounts, but almost no bytes left.
            (&[load(1, 600), load(30, 300)], Some(1)),
            (&[load(1, 700), load(69, 0)], Some(1)),
        ];
        for (loads, expected) in table {
            assert_eq!(choose(loads, ONE), expected, "{loads:?}");
        }
    }

    #[test]
    fn what_is_wanted_must_fit_and_the_refusal_says_both_figures() {
        let wants = Figures { bytes: 200, ..ONE };
        assert_eq!(choose(&[load(0, 501), load(60, 400)], wants), Some(1));
        assert_eq!(load(0, 501).refuses(wants).as_deref(), Some("200 B requested, but only 199 B available"));
        let full = load(70, 0).refuses(ONE);
        assert_eq!(full.as_deref(), Some("it has reached its soft limit (70 accounts used, limit 70 accounts)"));
    }

    #[test]
    fn an_account_is_given_more_as_long_as_its_cell_has_it_and_others_have_room() {
        let bytes = |bytes| Figures { bytes, ..Figures::default() };
        let instead = |used, has, wanted| load(1, used).refuses_instead(bytes(has), bytes(wanted));
        assert_eq!(instead(900, 300, 400), None, "what is above the soft limit is there for growth");
        let full = instead(900, 300, 401);
        assert_eq!(
            full.as_deref(),
            Some("401 B requested, but only 400 B available; other accounts use or reserve 600 B")
        );
        assert_eq!(instead(0, 0, 500), None);
        let greedy = instead(0, 0, 501);
        assert_eq!(
            greedy.as_deref(),
            Some("501 B requested, but one account can reserve at most 500 B (50% of a cell)")
        );
        // Lowering is allowed even above the share, or in a cell that is over-full.
        assert_eq!(instead(2_000, 800, 799), None);
    }

    #[test]
    fn throughput_has_a_limit_of_its_own_and_what_is_not_declared_limits_nothing() {
        let capacity = Figures { accounts: 100, requests: 1_000, ..Figures::default() };
        let used = Figures { requests: 600, bytes: u64::MAX, ..Figures::default() };
        let load = Load { used, capacity, soft: SOFT_LIMITS };
        assert_eq!((load.scarcest().dimension, load.scarcest().free), (Dimension::Requests, 0));
        let nothing = Load { used, capacity: Figures::default(), soft: SOFT_LIMITS };
        assert_eq!(nothing.refuses(ONE).as_deref(), Some("it declares no capacity"));
    }

    #[test]
    fn a_cell_closes_at_its_soft_limit_and_opens_only_well_below() {
        let closed = follow(&CellState::Active, &load(0, 700)).expect("it is full");
        assert!(matches!(&closed, CellState::Closed { by: ClosedBy::SoftLimit { why } } if why.contains("700 B used")));
        assert_eq!(follow(&CellState::Active, &load(0, 699)), None);
        for (bytes, expected) in [(699, None), (631, None), (630, Some(CellState::Active))] {
            assert_eq!(follow(&closed, &load(0, bytes)), expected);
            let waits = load(0, bytes).waits_for_room();
            assert_eq!(waits.contains(&format!("uses {bytes} B")), expected.is_none(), "{waits}");
        }
        assert_eq!(follow(&CellState::Closed { by: ClosedBy::Operator }, &load(0, 0)), None);
    }

    #[test]
    fn the_next_cell_is_stamped_when_headroom_is_short_and_only_one_at_a_time() {
        use CellHeadroom::{Closed, Coming, Down, Failed, GivenUp, Open};
        let open = |percent| Open { percent };
        let table: [(&[CellHeadroom], Need); 11] = [
            (&[], Need::Stamp),
            (&[open(50)], Need::Nothing),
            (&[open(49)], Need::Stamp),
            (&[Closed, open(20), open(20)], Need::Stamp),
            (&[open(20), Coming], Need::Wait),
            (&[open(20), Failed], Need::Retry),
            (&[open(20), GivenUp], Need::Stamp),
            (&[open(20), GivenUp, GivenUp], Need::Blocked),
            (&[open(50), Down { back: 90 }], Need::Nothing),
            (&[open(20), Down { back: 90 }], Need::Return),
            (&[open(20), Down { back: 0 }], Need::Stamp),
        ];
        for (cells, expected) in table {
            assert_eq!(need(cells, 50, true), expected, "{cells:?}");
        }
        assert_eq!((need(&[open(49)], 50, false), need(&[open(50)], 50, false)), (Need::AtMost, Need::Nothing));
    }
}

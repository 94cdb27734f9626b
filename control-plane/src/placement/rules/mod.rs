//! Placement of a new account: a hash ring gives candidate cells, and the one with the most free capacity (headroom) is
//! chosen.
//!
//! The node that proposes the placement computes the candidates and includes them in the command, so that Raft replicas
//! of different builds cannot disagree. Only the comparison of headroom happens when the command is applied. The test
//! `ring_matches_golden_vectors` guards against accidental changes to the ring.

pub mod headroom;
pub mod regions;

use crate::{
    directory::rules::load::AccountLoad,
    limits::{HASH_RING_POINTS_PER_CELL, PLACEMENT_CANDIDATES},
};
use bulkhead_model::{AccountId, CellId};
use consistent_hash::{DefaultHash, Node, StaticHashRing};

/// A consistent hash ring of cells. Building it takes milliseconds for hundreds of cells, so it is cached while the
/// cells stay the same.
#[derive(Debug)]
pub struct Ring {
    cells: Vec<CellId>,
    ring: StaticHashRing<'static, CellId, (), DefaultHash>,
}

impl Ring {
    pub fn new(eligible: &[CellId]) -> Self {
        let points = eligible.iter().map(|cell| Node::new(cell.clone()).quantity(HASH_RING_POINTS_PER_CELL));
        Self { cells: eligible.to_vec(), ring: StaticHashRing::new(DefaultHash, points) }
    }

    /// Whether the ring was built from these cells, in this order.
    pub fn is_built_from(&self, eligible: &[CellId]) -> bool {
        self.cells == eligible
    }

    /// Returns the first [`PLACEMENT_CANDIDATES`] cells that follow `account` on the ring.
    pub fn candidates(&self, account: AccountId) -> Vec<CellId> {
        let chosen = self.ring.calc_candidates(&account.value()).take(PLACEMENT_CANDIDATES);
        chosen.map(|node| node.key.clone()).collect()
    }
}

/// Like [`Ring::candidates`], but builds a temporary ring.
pub fn candidates(account: AccountId, eligible: &[CellId]) -> Vec<CellId> {
    Ring::new(eligible).candidates(account)
}

/// Chooses a cell by the rules of directory format 1, which measure capacity only in accounts. Returns the position of
/// the candidate with the largest free share, or the earlier one in a tie. Returns `None` if all candidates are full.
pub fn choose_by_account_count(candidates: &[AccountLoad]) -> Option<usize> {
    let mut best: Option<(usize, AccountLoad)> = None;
    for (position, &load) in candidates.iter().enumerate().filter(|(_, load)| load.has_capacity()) {
        if best.is_none_or(|(_, best_load)| load.has_larger_free_share_than(best_load)) {
            best = Some((position, load));
        }
    }
    best.map(|(position, _)| position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(value: u64) -> AccountId {
        AccountId::new(value).expect("twelve digits")
    }

    fn cell_ids(cells: usize) -> Vec<CellId> {
        (1..=cells).map(|n| format!("c{n}").parse().expect("a valid name")).collect()
    }

    #[test]
    fn ring_matches_golden_vectors() {
        let accounts = [100_000_000_000, 123_456_789_012, 555_555_555_555, 999_999_999_999];
        let chosen = accounts.map(|id| {
            let chosen = candidates(account(id), &cell_ids(8));
            chosen.iter().map(CellId::as_str).collect::<Vec<_>>().join(" ")
        });
        assert_eq!(chosen, ["c7 c1 c8", "c1 c7 c6", "c1 c5 c3", "c1 c2 c6"]);
    }

    #[test]
    fn cached_ring_gives_same_candidates_as_new_ring() {
        let ring = Ring::new(&cell_ids(8));
        let cell_ids = cell_ids(8);
        assert!(ring.is_built_from(&cell_ids) && !ring.is_built_from(&cell_ids[1..]));
        for id in 0..200 {
            let id = account(AccountId::FIRST + id * 4_321_987);
            assert_eq!(ring.candidates(id), candidates(id, &cell_ids), "account {id}");
        }
    }

    #[test]
    fn new_cell_does_not_reorder_other_candidates() {
        let before = cell_ids(8);
        let after = cell_ids(9);
        for id in 0..200 {
            let id = account(AccountId::FIRST + id * 4_321_987);
            let old = candidates(id, &before);
            let mut new = candidates(id, &after);
            new.retain(|cell| cell.as_str() != "c9");
            assert_eq!(new[..], old[..new.len()], "account {id}");
        }
    }

    #[test]
    fn cell_with_most_headroom_wins_and_ties_keep_ring_order() {
        let load = |accounts, capacity| AccountLoad { account_count: accounts, capacity };
        let cases: [(&[AccountLoad], Option<usize>); 6] = [
            (&[], None),
            (&[load(70, 100)], None),
            (&[load(69, 100)], Some(0)),
            (&[load(5, 100), load(5, 100)], Some(0)),
            (&[load(6, 100), load(5, 100)], Some(1)),
            // The soft limits are 70 and 700 accounts. The cell with 10 of 700 has a larger free share than the cell
            // with 5 of 70, although it has more accounts.
            (&[load(5, 100), load(10, 1_000), load(700, 1_000)], Some(1)),
        ];

        for (loads, expected) in cases {
            assert_eq!(choose_by_account_count(loads), expected, "{loads:?}");
        }
    }
}

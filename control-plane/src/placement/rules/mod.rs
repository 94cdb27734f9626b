//! Placement of a new account: a hash ring gives candidate cells, and the one with the most free capacity (headroom) is
//! chosen.
//!
//! The node that proposes the placement computes the candidates and includes them in the command, so that Raft replicas
//! of different builds cannot disagree. Only the comparison of headroom happens when the command is applied. The test
//! `ring_matches_golden_vectors` guards against accidental changes to the ring.

pub mod headroom;
pub mod regions;

use crate::limits::{HASH_RING_POINTS_PER_CELL, PLACEMENT_CANDIDATES};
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
}

//! Shuffle sharding of a cell's nodes. Each account is served by a *shuffle shard*, a set of one node in each AZ, which
//! is unrelated to the shards of erasure coding. The computation is pure and gives the same result in every process.
//!
//! With `n` nodes per AZ there are `n³` shuffle shards, so an account that overloads its nodes shares all of them with
//! few other accounts. The nodes are chosen by rendezvous hashing with a fixed key, so a node that joins or leaves
//! affects only the shuffle shards that contain it. A test with golden vectors checks that the hash never changes.

use crate::{AccountId, Az, NodeId};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The account's node in each AZ. The order of `nodes` does not matter.
pub fn nodes_for_account(account: AccountId, nodes: &[(Az, NodeId)]) -> BTreeMap<Az, NodeId> {
    let mut best: BTreeMap<&Az, ([u8; 32], NodeId)> = BTreeMap::new();
    for (az, node) in nodes {
        let candidate = (rendezvous_score(account, *node), *node);
        let best_in_az = best.entry(az).or_insert(candidate);
        *best_in_az = (*best_in_az).max(candidate);
    }
    best.into_iter().map(|(az, (_, node))| (az.clone(), node)).collect()
}

fn rendezvous_score(account: AccountId, node: NodeId) -> [u8; 32] {
    let hasher = Sha256::new().chain_update(b"bulkhead nodes 1").chain_update(account.value().to_le_bytes());
    hasher.chain_update(node.0.to_le_bytes()).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell_nodes(per_az: u64) -> Vec<(Az, NodeId)> {
        let az = |node: u64| ["az-a", "az-b", "az-c"][(node % 3) as usize].parse().expect("a valid name");
        (1..=per_az * 3).map(|node| (az(node), NodeId(node))).collect()
    }

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn shuffle_shard_for(n: u64, nodes: &[(Az, NodeId)]) -> Vec<u64> {
        nodes_for_account(account(n), nodes).values().map(|node| node.0).collect()
    }

    #[test]
    fn shuffle_shards_match_golden_vectors() {
        let nodes = cell_nodes(3);
        assert_eq!([0, 1, 2].map(|n| shuffle_shard_for(n, &nodes)), GOLDEN_SHUFFLE_SHARDS);
    }

    const GOLDEN_SHUFFLE_SHARDS: [[u64; 3]; 3] = [[9, 1, 5], [3, 4, 5], [9, 7, 8]];

    #[test]
    fn shuffle_shard_has_all_nodes_with_one_node_per_az() {
        assert_eq!(shuffle_shard_for(7, &cell_nodes(1)), [3, 1, 2]);
        assert!(shuffle_shard_for(7, &[]).is_empty());
    }

    #[test]
    fn accounts_are_spread_evenly_over_all_shuffle_shards() {
        let nodes = cell_nodes(3);
        let mut accounts_per_shuffle_shard: BTreeMap<Vec<u64>, u32> = BTreeMap::new();
        for n in 0..2_700 {
            let mut rotated_nodes = nodes.clone();
            rotated_nodes.rotate_left((n % 9) as usize);
            assert_eq!(
                shuffle_shard_for(n, &rotated_nodes),
                shuffle_shard_for(n, &nodes),
                "the order of the nodes does not matter"
            );
            *accounts_per_shuffle_shard.entry(shuffle_shard_for(n, &nodes)).or_default() += 1;
        }

        assert_eq!(accounts_per_shuffle_shard.len(), 27);
        assert!(
            accounts_per_shuffle_shard.values().all(|count| (60..=145).contains(count)),
            "{accounts_per_shuffle_shard:?}"
        );
    }

    #[test]
    fn removing_node_changes_only_shuffle_shards_that_contained_it() {
        let nodes = cell_nodes(3);
        let removed_node = nodes[4].1;
        let remaining_nodes: Vec<_> = nodes.iter().filter(|(_, node)| *node != removed_node).cloned().collect();
        for n in 0..500 {
            let before = shuffle_shard_for(n, &nodes);
            let after = shuffle_shard_for(n, &remaining_nodes);
            let changed_count = before.iter().zip(&after).filter(|(old, new)| old != new).count();
            assert_eq!(changed_count, usize::from(before.contains(&removed_node.0)));
        }
    }
}

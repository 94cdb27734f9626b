//! Compares this node's [digests](crate::mutation_digests) of the changes made by each block of Raft log entries with
//! those of the other nodes, to find wrong rows that have valid checksums.
//!
//! A node whose digest differs from the majority's is marked as damaged. A build that is on trial (can still be rolled
//! back) does not take part, because its rollout compares the digests and must decide which build is wrong.

use crate::{
    limits::{DIGEST_COMPARISON_INTERVAL, PEER_STATE_QUERY_TIMEOUT},
    network::{PeerRpc, PeerServer, path},
};
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use std::{collections::BTreeMap, sync::Arc};

type BlockDigests = BTreeMap<u64, u64>;

pub(crate) fn digests_unless_build_on_trial(server: &PeerServer) -> BlockDigests {
    let format_gate = &server.leader_ops.format_gate;
    if format_gate.machine.is_on_trial() {
        BlockDigests::new()
    } else {
        format_gate.store.mutation_digests.lock().complete_blocks()
    }
}

/// Periodically compares this node's digests with those of its peers, until the task is cancelled.
pub(crate) async fn run(server: Arc<PeerServer>, peers: PeerRpc) {
    let mut last_compared = BlockDigests::new();
    loop {
        server.leader_ops.env.clock.sleep_coarse(DIGEST_COMPARISON_INTERVAL).await;
        let database = server.leader_ops.format_gate.store.database();
        let own_digests = digests_unless_build_on_trial(&server);
        if own_digests == last_compared {
            continue;
        }

        let membership = Arc::clone(&server.raft.metrics().borrow_watched().membership_config);
        let mut calls = Vec::new();
        for (&id, peer) in membership.membership().nodes() {
            if id != server.node_id {
                calls.push(peers.send_message::<(), BlockDigests>(
                    id,
                    peer,
                    path::MUTATION_DIGESTS,
                    &(),
                    PEER_STATE_QUERY_TIMEOUT,
                ));
            }
        }

        // Treat a node that does not respond as having no digests.
        let peer_digests: Vec<_> = join_all(calls).await.into_iter().map(Result::unwrap_or_default).collect();

        if let Some((block, damage_marker)) =
            first_block_differing_from_majority(&own_digests, &peer_digests).zip(database.damage_marker())
        {
            damage_marker.mark_diverged(block);
        }
        if peer_digests.iter().all(|other| other.keys().next_back() >= own_digests.keys().next_back()) {
            last_compared = own_digests;
        }
    }
}

/// Returns the first block for which a majority of all nodes agree on a digest that differs from this node's.
fn first_block_differing_from_majority(own_digests: &BlockDigests, peer_digests: &[BlockDigests]) -> Option<u64> {
    let differs_from_majority = |block: &u64| {
        let differing =
            peer_digests.iter().filter_map(|other| other.get(block)).filter(|digest| **digest != own_digests[block]);
        differing
            .clone()
            .any(|digest| 2 * differing.clone().filter(|other| *other == digest).count() > peer_digests.len() + 1)
    };
    own_digests.keys().copied().find(differs_from_majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_has_diverged_only_if_a_majority_agrees_on_another_digest() {
        let blocks = |digest: Option<u64>| BlockDigests::from_iter(digest.map(|digest| (31, digest)));
        for (peer_digests, expected) in [
            ([Some(2), Some(2)], Some(31)),
            ([Some(1), Some(2)], None),
            ([Some(2), Some(3)], None),
            ([Some(2), None], None),
        ] {
            assert_eq!(
                first_block_differing_from_majority(&blocks(Some(1)), &peer_digests.map(blocks)),
                expected,
                "{peer_digests:?}"
            );
        }
    }
}

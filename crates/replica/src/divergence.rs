//! Compares this node's [digests](crate::digests) with those of the others, to find wrong rows that have valid checksums.
//!
//! A node that a majority contradicts counts as damaged. A build on trial takes no part, because its rollout compares
//! the digests and must decide which build is wrong.

use crate::{
    limits::{CONDITION_TIMEOUT, DIGEST_COMPARISON_INTERVAL},
    network::{Peers, Served, path},
};
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use std::{collections::BTreeMap, sync::Arc};

type Blocks = BTreeMap<u64, u64>;

pub(crate) fn comparable_digests(node: &Served) -> Blocks {
    let gate = &node.leading.gate;
    if gate.machine.is_on_trial() { Blocks::new() } else { gate.store.digests.lock().complete() }
}

/// Runs until it is cancelled.
pub(crate) async fn run(node: Arc<Served>, peers: Peers) {
    let mut compared = Blocks::new();
    loop {
        node.leading.env.clock.pause(DIGEST_COMPARISON_INTERVAL).await;
        let database = node.leading.gate.store.database();
        let own = comparable_digests(&node);
        if own == compared {
            continue;
        }

        let group = Arc::clone(&node.raft.metrics().borrow_watched().membership_config);
        let mut calls = Vec::new();
        for (&id, peer) in group.membership().nodes() {
            if id != node.node {
                calls.push(peers.ask::<(), Blocks>(id, peer, path::DIGESTS, &(), CONDITION_TIMEOUT));
            }
        }
        // A node that does not respond neither confirms nor contradicts anything.
        let others: Vec<_> = join_all(calls).await.into_iter().map(Result::unwrap_or_default).collect();

        if let Some((block, record)) = contradicted_block(&own, &others).zip(database.damage()) {
            record.set(&format!("the entries up to {block} had a different result on most other nodes"));
        }
        if others.iter().all(|other| other.keys().next_back() >= own.keys().next_back()) {
            compared = own;
        }
    }
}

/// The first block for which a majority of all nodes agree on another digest.
fn contradicted_block(own: &Blocks, others: &[Blocks]) -> Option<u64> {
    let is_contradicted = |block: &u64| {
        let differing = others.iter().filter_map(|other| other.get(block)).filter(|digest| **digest != own[block]);
        differing
            .clone()
            .any(|digest| 2 * differing.clone().filter(|other| *other == digest).count() > others.len() + 1)
    };
    own.keys().copied().find(is_contradicted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_contradicts_a_node() {
        let blocks = |digest: Option<u64>| Blocks::from_iter(digest.map(|digest| (31, digest)));
        for (others, expected) in [
            ([Some(2), Some(2)], Some(31)),
            ([Some(1), Some(2)], None),
            ([Some(2), Some(3)], None),
            ([Some(2), None], None),
        ] {
            assert_eq!(contradicted_block(&blocks(Some(1)), &others.map(blocks)), expected, "{others:?}");
        }
    }
}

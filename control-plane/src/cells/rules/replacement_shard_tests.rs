//! Tests of the conditions under which node 4 replaces node 1 in an erasure-coded cell of three nodes.

use super::replacement::{ReplacementAction, ReplacementObservation, tests::node_status};
use bulkhead_api::{CellNode, ReplaceStep};
use bulkhead_model::{NodeId, api::cell::NodeStatus, erasure::ErasureScheme};

/// Calls `check` with the observation of a cell whose shards have been verified. The old node serves until it leaves
/// the Raft group, and node 3 is missing `missing_shards` shards.
fn with_observation(step: ReplaceStep, missing_shards: u64, check: impl FnOnce(ReplacementObservation<'_>)) {
    let is_old_running = step != ReplaceStep::Repairing;
    let status_of = |node| NodeStatus {
        missing_copies: Some(if node == 3 { missing_shards } else { 0 }),
        ..if is_old_running { node_status(node, 2, &[1, 2, 3], &[4]) } else { node_status(node, 2, &[2, 3, 4], &[]) }
    };

    let old = status_of(1);
    let any_address = ([127, 0, 0, 1], 1).into();
    check(ReplacementObservation {
        old: old.node,
        new: &CellNode { node: NodeId(4), az: old.az.clone(), s3: any_address, admin: any_address, peer: any_address },
        step,
        is_old_running,
        is_old_lost: false,
        remaining_nodes: &[2, 3, 4].map(|node| (NodeId(node), Some(status_of(node)))),
        old_status: is_old_running.then_some(&old),
        scheme: Some(ErasureScheme::FivePlusFour),
        scrubbed_nodes: &[NodeId(2), NodeId(3)],
        has_lost_chunks: Some(false),
    });
}

#[test]
fn shards_are_verified_and_repaired_before_takeover() {
    let start_takeover = ReplacementAction::AdvanceTo(ReplaceStep::TakingOver);
    with_observation(ReplaceStep::Joining, 0, |observation| {
        assert_eq!(observation.decide(), start_takeover);
        let unverified = ReplacementObservation { scrubbed_nodes: &[NodeId(2)], ..observation };
        assert_eq!(unverified.decide(), ReplacementAction::WaitForScrub);
        assert_eq!(ReplacementObservation { is_old_lost: true, ..unverified }.decide(), start_takeover);
    });

    with_observation(ReplaceStep::Joining, 1, |observation| {
        assert!(matches!(observation.decide(), ReplacementAction::Wait(_)));
        assert_eq!(
            ReplacementObservation { old_status: None, ..observation }.decide(),
            ReplacementAction::WaitForShards
        );
    });
}

#[test]
fn stopped_or_wiped_node_stays_member_while_shards_may_be_needed() {
    let wiped = NodeStatus { must_be_replaced: true, ..node_status(1, 2, &[], &[]) };
    let set_members = ReplacementAction::SetMembers { leader: NodeId(2), members: [2, 3, 4].map(NodeId).into() };
    for (is_old_running, old_status, expected_action) in
        [(false, None, set_members), (true, Some(&wiped), ReplacementAction::StopOldNode)]
    {
        with_observation(ReplaceStep::TakingOver, 0, |observation| {
            assert_eq!(
                ReplacementObservation { is_old_running, old_status, scrubbed_nodes: &[], ..observation }.decide(),
                expected_action
            );
        });

        with_observation(ReplaceStep::TakingOver, 1, |observation| {
            let observation = ReplacementObservation { is_old_running, old_status, ..observation };
            assert_eq!(observation.decide(), ReplacementAction::WaitForShards);
            assert_eq!(ReplacementObservation { is_old_lost: true, ..observation }.decide(), expected_action);
        });
    }
}

#[test]
fn old_node_data_is_kept_while_chunks_may_be_lost() {
    with_observation(ReplaceStep::Repairing, 0, |observation| {
        assert_eq!(observation.decide(), ReplacementAction::Finish);
        assert!(matches!(
            ReplacementObservation { has_lost_chunks: None, ..observation }.decide(),
            ReplacementAction::Wait(_)
        ));
        let damaged = ReplacementObservation { has_lost_chunks: Some(true), ..observation };
        assert_eq!(damaged.decide(), ReplacementAction::KeepOldNodeData);
        assert_eq!(ReplacementObservation { is_old_lost: true, ..damaged }.decide(), ReplacementAction::Finish);
    });
}

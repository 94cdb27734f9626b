//! Tests of the conditions under which node 4 replaces node 1 in a coded cell of three.

use super::replacement::{Action, Seen, tests::status};
use bulkhead_api::{CellNode, ReplaceStep};
use bulkhead_model::{NodeId, api::cell::NodeStatus, erasure::Scheme};

/// Calls `check` with a verified cell in which the old node serves until it has left, and node 3 lacks `missing` shards.
fn with_cell(step: ReplaceStep, missing: u64, check: impl FnOnce(Seen<'_>)) {
    let old_runs = step != ReplaceStep::Repairing;
    let says = |node| NodeStatus {
        missing_copies: Some(if node == 3 { missing } else { 0 }),
        ..if old_runs { status(node, 2, &[1, 2, 3], &[4]) } else { status(node, 2, &[2, 3, 4], &[]) }
    };
    let old = says(1);
    let any = ([127, 0, 0, 1], 1).into();
    check(Seen {
        old: old.node,
        new: &CellNode { node: NodeId(4), az: old.az.clone(), s3: any, admin: any, peer: any },
        step,
        old_runs,
        is_old_lost: false,
        nodes: &[2, 3, 4].map(|node| (NodeId(node), Some(says(node)))),
        old_says: old_runs.then_some(&old),
        scheme: Some(Scheme::FivePlusFour),
        verified: &[NodeId(2), NodeId(3)],
        has_lost_chunks: Some(false),
    });
}

#[test]
fn shards_are_verified_and_repaired_before_the_swap() {
    let swap = Action::Move(ReplaceStep::Swapping);
    with_cell(ReplaceStep::Joining, 0, |seen| {
        assert_eq!(seen.decide(), swap);
        let unverified = Seen { verified: &[NodeId(2)], ..seen };
        assert_eq!(unverified.decide(), Action::WaitForScrub);
        assert_eq!(Seen { is_old_lost: true, ..unverified }.decide(), swap);
    });
    with_cell(ReplaceStep::Joining, 1, |seen| {
        assert!(matches!(seen.decide(), Action::Wait(_)));
        assert_eq!(Seen { old_says: None, ..seen }.decide(), Action::WaitForShards);
    });
}

#[test]
fn a_stopped_or_wiped_node_stays_a_member_while_its_shards_may_be_needed() {
    let wiped = NodeStatus { wiped: true, ..status(1, 2, &[], &[]) };
    let swap = Action::SetVoters { leader: NodeId(2), voters: [2, 3, 4].map(NodeId).into() };
    for (old_runs, old_says, next) in [(false, None, swap), (true, Some(&wiped), Action::StopOld)] {
        with_cell(ReplaceStep::Swapping, 0, |seen| {
            assert_eq!(Seen { old_runs, old_says, verified: &[], ..seen }.decide(), next);
        });
        with_cell(ReplaceStep::Swapping, 1, |seen| {
            let seen = Seen { old_runs, old_says, ..seen };
            assert_eq!(seen.decide(), Action::WaitForShards);
            assert_eq!(Seen { is_old_lost: true, ..seen }.decide(), next);
        });
    }
}

#[test]
fn the_old_data_is_kept_while_chunks_may_be_lost() {
    with_cell(ReplaceStep::Repairing, 0, |seen| {
        assert_eq!(seen.decide(), Action::Finish);
        assert!(matches!(Seen { has_lost_chunks: None, ..seen }.decide(), Action::Wait(_)));
        let damaged = Seen { has_lost_chunks: Some(true), ..seen };
        assert_eq!(damaged.decide(), Action::KeepOldData);
        assert_eq!(Seen { is_old_lost: true, ..damaged }.decide(), Action::Finish);
    });
}

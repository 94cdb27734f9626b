//! Tests of node replacement: one at a time, in order, and always with a new node id.

use crate::{
    directory::{
        command::{Command, DisasterCommand, Rejection},
        keys,
    },
    machine::tests::DirectoryFixture,
};
use bulkhead_api::{CellNode, CellState, ReplaceStep};
use bulkhead_model::{CellId, NodeId};

fn c1() -> CellId {
    "c1".parse().expect("a label")
}

fn node(number: u64) -> CellNode {
    let address = ([127, 0, 0, 1], 1).into();
    let az = format!("az-{number}").parse().expect("a label");
    CellNode { node: NodeId(number), az, s3: address, admin: address, peer: address }
}

fn replace(number: u64) -> Command {
    Command::ReplaceNode { cell: c1(), node: NodeId(number) }
}

fn plan(number: u64) -> Command {
    Command::PlanReplacement { cell: c1(), node: node(number) }
}

fn advance(number: u64, to: ReplaceStep) -> Command {
    Command::MoveReplacement { cell: c1(), node: NodeId(number), to }
}

fn finish(number: u64) -> Command {
    Command::FinishReplacement { cell: c1(), node: NodeId(number) }
}

/// A cell of nodes 1 to 3.
fn fleet() -> DirectoryFixture {
    let mut fleet = DirectoryFixture::default();
    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    fleet.apply_ok(Command::StampCell { cell: c1(), blueprint, blueprint_hash, capacity: 10 });
    fleet.apply_ok(Command::PlanCell { cell: c1(), nodes: vec![node(1), node(2), node(3)] });
    assert!(matches!(fleet.apply(replace(1)), Err(Rejection::CellNotActive { .. })));
    for to in [CellState::Forming, CellState::Active] {
        fleet.apply_ok(Command::MoveCell { cell: c1(), to });
    }
    fleet
}

fn node_ids(fleet: &DirectoryFixture) -> Vec<u64> {
    fleet.cell_record("c1").nodes.iter().map(|node| node.node.0).collect()
}

#[test]
fn replacement_steps_are_ordered_and_idempotent() {
    let mut fleet = fleet();
    let change_count = fleet.store.len(keys::ROUTING_CHANGES);
    for _ in 0..2 {
        fleet.apply_ok(replace(2));
    }

    assert!(
        matches!(fleet.apply(advance(4, ReplaceStep::Swapping)), Err(Rejection::NoSuchReplacement { .. })),
        "the new node has not been planned yet"
    );

    for _ in 0..2 {
        fleet.apply_ok(plan(4));
    }

    let with_other_address = CellNode { s3: ([127, 0, 0, 1], 9).into(), ..node(4) };
    let replanned = fleet.apply(Command::PlanReplacement { cell: c1(), node: with_other_address });
    assert!(matches!(replanned, Err(Rejection::NoSuchReplacement { .. })), "the planned addresses cannot change");
    assert!(fleet.apply(advance(4, ReplaceStep::Repairing)).is_err(), "steps cannot be skipped");
    assert!(fleet.apply(finish(4)).is_err());
    assert_eq!(node_ids(&fleet), [1, 2, 3]);

    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        for _ in 0..2 {
            fleet.apply_ok(advance(4, to));
        }
    }

    assert_eq!(node_ids(&fleet), [1, 4, 3]);
    assert_eq!(fleet.store.len(keys::ROUTING_CHANGES), change_count + 1, "the new node is published to routers once");
    for _ in 0..2 {
        fleet.apply_ok(finish(4));
    }
    assert_eq!(fleet.cell_record("c1").replacement, None);
}

#[test]
fn nodes_are_replaced_one_at_a_time_and_ids_are_not_reused() {
    let mut fleet = fleet();
    fleet.apply_ok(replace(3));
    assert!(matches!(fleet.apply(replace(1)), Err(Rejection::ReplacementUnderWay { .. })));
    fleet.apply_ok(plan(4));
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        fleet.apply_ok(advance(4, to));
        assert!(matches!(fleet.apply(replace(1)), Err(Rejection::ReplacementUnderWay { .. })));
    }

    fleet.apply_ok(finish(4));
    assert!(matches!(fleet.apply(replace(3)), Err(Rejection::NoSuchNode { .. })));
    fleet.apply_ok(replace(4));
    assert_eq!(fleet.cell_record("c1").replacement.map(|replacement| replacement.new), Some(NodeId(5)));
}

fn restart(number: u64) -> Command {
    Command::RestartReplacement { cell: c1(), node: NodeId(number) }
}

/// The old and the new node of the replacement in progress.
fn old_and_new_ids(fleet: &DirectoryFixture) -> Option<(u64, u64)> {
    fleet.cell_record("c1").replacement.map(|replacement| (replacement.old.0, replacement.new.0))
}

#[test]
fn replacement_restarts_with_another_node_from_any_step() {
    let mut fleet = fleet();
    assert!(
        matches!(fleet.apply(restart(4)), Err(Rejection::NoSuchReplacement { .. })),
        "no replacement is in progress"
    );

    fleet.apply_ok(replace(1));
    assert!(matches!(fleet.apply(restart(1)), Err(Rejection::NoSuchReplacement { .. })), "node 1 is not the new node");
    fleet.apply_ok(restart(4));
    assert_eq!(old_and_new_ids(&fleet), Some((1, 5)), "restarted before the new node was planned");
    fleet.apply_ok(plan(5));
    fleet.apply_ok(advance(5, ReplaceStep::Swapping));
    fleet.apply_ok(restart(5));

    let restarted = fleet.cell_record("c1").replacement.expect("under way");
    assert_eq!((restarted.new, restarted.planned_node, restarted.step), (NodeId(6), None, ReplaceStep::Joining));
    assert!(matches!(fleet.apply(plan(5)), Err(Rejection::NoSuchReplacement { .. })), "node 5 was abandoned");
    fleet.apply_ok(plan(6));
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        fleet.apply_ok(advance(6, to));
    }

    fleet.apply_ok(restart(6));
    assert_eq!(
        (old_and_new_ids(&fleet), node_ids(&fleet)),
        (Some((6, 7)), vec![6, 2, 3]),
        "node 6 had become a member, so it is now the node to replace"
    );

    fleet.apply_ok(plan(7));
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        fleet.apply_ok(advance(7, to));
    }

    fleet.apply_ok(finish(7));
    assert_eq!((old_and_new_ids(&fleet), node_ids(&fleet)), (None, vec![7, 2, 3]));
}

#[test]
fn replacing_lost_node_supersedes_blocked_replacement() {
    let mut fleet = fleet();
    let replace_lost = |number| DisasterCommand::ReplaceLostNode { cell: c1(), node: NodeId(number) };
    let lost_node_id = |fleet: &DirectoryFixture| {
        crate::directory::read::lost_node(&fleet.store, &c1()).expect("readable").map(|lost| lost.0)
    };
    assert!(matches!(fleet.apply(replace_lost(9)), Err(Rejection::NoSuchNode { .. })));
    fleet.apply_ok(replace(1));
    assert_eq!(lost_node_id(&fleet), None);
    fleet.apply_ok(replace_lost(1));
    assert_eq!((old_and_new_ids(&fleet), lost_node_id(&fleet)), (Some((1, 4)), Some(1)));
    for command in [plan(4), advance(4, ReplaceStep::Swapping), advance(4, ReplaceStep::Repairing)] {
        fleet.apply_ok(command);
    }

    fleet.apply_ok(replace_lost(2));
    fleet.apply_ok(replace_lost(2));
    assert_eq!(
        (old_and_new_ids(&fleet), lost_node_id(&fleet), node_ids(&fleet)),
        (Some((2, 5)), Some(2), vec![4, 2, 3])
    );
}

//! Tests of node replacement: one at a time, in order, and always with a new node id.

use crate::{
    directory::{
        command::{Command, DisasterRecoveryCommand, Rejection},
        keys,
    },
    machine::tests::{DirectoryFixture, c1},
};
use bulkhead_api::{CellNode, CellState, ReplaceStep};
use bulkhead_model::NodeId;

fn node(number: u64) -> CellNode {
    let address = ([127, 0, 0, 1], 1).into();
    let az = format!("az-{number}").parse().expect("a valid name");
    CellNode { node: NodeId(number), az, s3: address, admin: address, peer: address }
}

fn replace(number: u64) -> Command {
    Command::ReplaceNode { cell: c1(), node: NodeId(number) }
}

fn assign_addresses(number: u64) -> Command {
    Command::AssignReplacementAddresses { cell: c1(), node: node(number) }
}

fn advance(number: u64, to: ReplaceStep) -> Command {
    Command::AdvanceReplacement { cell: c1(), node: NodeId(number), to }
}

/// Advances a replacement until its new node is a member.
fn take_over(fixture: &mut DirectoryFixture, number: u64) {
    fixture.apply_ok(assign_addresses(number));
    fixture.apply_ok(advance(number, ReplaceStep::TakingOver));
    fixture.apply_ok(advance(number, ReplaceStep::Repairing));
}

fn finish(number: u64) -> Command {
    Command::FinishReplacement { cell: c1(), node: NodeId(number) }
}

/// Returns a directory with one active cell, which has nodes 1 to 3.
fn fixture() -> DirectoryFixture {
    let mut fixture = DirectoryFixture::default();
    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    fixture.apply_ok(Command::StampCell { cell: c1(), blueprint, blueprint_hash, capacity: 10 });
    fixture.apply_ok(Command::SetCellNodes { cell: c1(), nodes: vec![node(1), node(2), node(3)] });
    assert!(matches!(fixture.apply(replace(1)), Err(Rejection::CellNotActive { .. })));
    for to in [CellState::Forming, CellState::Active] {
        fixture.apply_ok(Command::SetCellState { cell: c1(), to });
    }
    fixture
}

fn node_ids(fixture: &DirectoryFixture) -> Vec<u64> {
    fixture.cell_record("c1").nodes.iter().map(|node| node.node.0).collect()
}

#[test]
fn replacement_steps_are_ordered_and_idempotent() {
    let mut fixture = fixture();
    let routing_change_count = fixture.store.len(keys::ROUTING_CHANGES);
    for _ in 0..2 {
        fixture.apply_ok(replace(2));
    }

    assert!(
        matches!(fixture.apply(advance(4, ReplaceStep::TakingOver)), Err(Rejection::WrongReplacementStep { .. })),
        "the new node has no addresses yet"
    );

    for _ in 0..2 {
        fixture.apply_ok(assign_addresses(4));
    }

    let with_other_address = CellNode { s3: ([127, 0, 0, 1], 9).into(), ..node(4) };
    let reassignment_outcome =
        fixture.apply(Command::AssignReplacementAddresses { cell: c1(), node: with_other_address });
    assert!(
        matches!(reassignment_outcome, Err(Rejection::WrongReplacementStep { .. })),
        "the planned addresses cannot change"
    );
    assert!(fixture.apply(advance(4, ReplaceStep::Repairing)).is_err(), "steps cannot be skipped");
    assert!(fixture.apply(finish(4)).is_err());
    assert_eq!(node_ids(&fixture), [1, 2, 3]);

    for to in [ReplaceStep::TakingOver, ReplaceStep::Repairing] {
        for _ in 0..2 {
            fixture.apply_ok(advance(4, to));
        }
    }

    assert_eq!(node_ids(&fixture), [1, 4, 3]);
    assert_eq!(
        fixture.store.len(keys::ROUTING_CHANGES),
        routing_change_count + 1,
        "the new node is published to routers once"
    );
    for _ in 0..2 {
        fixture.apply_ok(finish(4));
    }
    assert_eq!(fixture.cell_record("c1").replacement, None);
}

#[test]
fn nodes_are_replaced_one_at_a_time_and_ids_are_not_reused() {
    let mut fixture = fixture();
    fixture.apply_ok(replace(3));
    assert!(matches!(fixture.apply(replace(1)), Err(Rejection::ReplacementInProgress { .. })));
    fixture.apply_ok(assign_addresses(4));
    for to in [ReplaceStep::TakingOver, ReplaceStep::Repairing] {
        fixture.apply_ok(advance(4, to));
        assert!(matches!(fixture.apply(replace(1)), Err(Rejection::ReplacementInProgress { .. })));
    }

    fixture.apply_ok(finish(4));
    assert!(matches!(fixture.apply(replace(3)), Err(Rejection::NoSuchNode { .. })));
    fixture.apply_ok(replace(4));
    assert_eq!(fixture.cell_record("c1").replacement.map(|replacement| replacement.new), Some(NodeId(5)));
}

fn restart(number: u64) -> Command {
    Command::RestartReplacement { cell: c1(), node: NodeId(number) }
}

/// The old and the new node of the replacement in progress.
fn old_and_new_ids(fixture: &DirectoryFixture) -> Option<(u64, u64)> {
    fixture.cell_record("c1").replacement.map(|replacement| (replacement.old.0, replacement.new.0))
}

#[test]
fn replacement_restarts_with_another_node_from_any_step() {
    let mut fixture = fixture();
    assert!(
        matches!(fixture.apply(restart(4)), Err(Rejection::WrongReplacementStep { .. })),
        "no replacement is in progress"
    );

    fixture.apply_ok(replace(1));
    assert!(
        matches!(fixture.apply(restart(1)), Err(Rejection::WrongReplacementStep { .. })),
        "node 1 is not the new node"
    );
    fixture.apply_ok(restart(4));
    assert_eq!(old_and_new_ids(&fixture), Some((1, 5)), "the replacement restarts before the new node has addresses");
    fixture.apply_ok(assign_addresses(5));
    fixture.apply_ok(advance(5, ReplaceStep::TakingOver));
    fixture.apply_ok(restart(5));

    let restarted = fixture.cell_record("c1").replacement.expect("a replacement is in progress");
    assert_eq!((restarted.new, restarted.planned_node, restarted.step), (NodeId(6), None, ReplaceStep::Joining));
    assert!(
        matches!(fixture.apply(assign_addresses(5)), Err(Rejection::WrongReplacementStep { .. })),
        "node 5 was abandoned"
    );
    take_over(&mut fixture, 6);
    fixture.apply_ok(restart(6));
    assert_eq!(
        (old_and_new_ids(&fixture), node_ids(&fixture)),
        (Some((6, 7)), vec![6, 2, 3]),
        "node 6 had become a member, so it is now the node to replace"
    );

    take_over(&mut fixture, 7);
    fixture.apply_ok(finish(7));
    assert_eq!((old_and_new_ids(&fixture), node_ids(&fixture)), (None, vec![7, 2, 3]));
}

#[test]
fn replacing_lost_node_supersedes_other_replacement() {
    let mut fixture = fixture();
    let replace_lost = |number| DisasterRecoveryCommand::ReplaceLostNode { cell: c1(), node: NodeId(number) };
    let lost_node_id = |fixture: &DirectoryFixture| {
        crate::directory::read::lost_node(&fixture.store, &c1()).expect("readable").map(|lost| lost.0)
    };
    assert!(matches!(fixture.apply(replace_lost(9)), Err(Rejection::NoSuchNode { .. })));
    fixture.apply_ok(replace(1));
    assert_eq!(lost_node_id(&fixture), None);
    fixture.apply_ok(replace_lost(1));
    assert_eq!((old_and_new_ids(&fixture), lost_node_id(&fixture)), (Some((1, 4)), Some(1)));
    take_over(&mut fixture, 4);

    fixture.apply_ok(replace_lost(2));
    fixture.apply_ok(replace_lost(2));
    assert_eq!(
        (old_and_new_ids(&fixture), lost_node_id(&fixture), node_ids(&fixture)),
        (Some((2, 5)), Some(2), vec![4, 2, 3])
    );
}

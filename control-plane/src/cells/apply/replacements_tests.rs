//! Tests of node replacement: one at a time, in order, and always with a new node id.

use crate::{
    directory::{
        command::{Command, DisasterCommand, Refusal},
        keys,
    },
    machine::tests::Fleet,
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
fn fleet() -> Fleet {
    let mut fleet = Fleet::default();
    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    fleet.ok(Command::StampCell { cell: c1(), blueprint, blueprint_hash, capacity: 10 });
    fleet.ok(Command::PlanCell { cell: c1(), nodes: vec![node(1), node(2), node(3)] });
    assert!(matches!(fleet.apply(replace(1)), Err(Refusal::CellNotActive { .. })));
    for to in [CellState::Forming, CellState::Active] {
        fleet.ok(Command::MoveCell { cell: c1(), to });
    }
    fleet
}

fn ids(fleet: &Fleet) -> Vec<u64> {
    fleet.cell("c1").nodes.iter().map(|node| node.node.0).collect()
}

#[test]
fn a_node_is_replaced_step_by_step_and_every_step_may_be_repeated() {
    let mut fleet = fleet();
    let published = fleet.store.len(keys::CHANGES);
    for _ in 0..2 {
        fleet.ok(replace(2));
    }
    assert!(
        matches!(fleet.apply(advance(4, ReplaceStep::Swapping)), Err(Refusal::NoSuchReplacement { .. })),
        "no plan"
    );
    for _ in 0..2 {
        fleet.ok(plan(4));
    }
    let elsewhere = CellNode { s3: ([127, 0, 0, 1], 9).into(), ..node(4) };
    let replanned = fleet.apply(Command::PlanReplacement { cell: c1(), node: elsewhere });
    assert!(matches!(replanned, Err(Refusal::NoSuchReplacement { .. })), "it is planned once");
    assert!(fleet.apply(advance(4, ReplaceStep::Repairing)).is_err(), "a step is left out");
    assert!(fleet.apply(finish(4)).is_err());
    assert_eq!(ids(&fleet), [1, 2, 3]);
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        for _ in 0..2 {
            fleet.ok(advance(4, to));
        }
    }
    assert_eq!(ids(&fleet), [1, 4, 3]);
    assert_eq!(fleet.store.len(keys::CHANGES), published + 1, "routers hear of it once");
    for _ in 0..2 {
        fleet.ok(finish(4));
    }
    assert_eq!(fleet.cell("c1").replacement, None);
}

#[test]
fn a_cell_spares_one_node_at_a_time_and_an_id_is_never_used_again() {
    let mut fleet = fleet();
    fleet.ok(replace(3));
    assert!(matches!(fleet.apply(replace(1)), Err(Refusal::ReplacementUnderWay { .. })));
    fleet.ok(plan(4));
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        fleet.ok(advance(4, to));
        assert!(matches!(fleet.apply(replace(1)), Err(Refusal::ReplacementUnderWay { .. })));
    }
    fleet.ok(finish(4));
    assert!(matches!(fleet.apply(replace(3)), Err(Refusal::NoSuchNode { .. })));
    fleet.ok(replace(4));
    assert_eq!(fleet.cell("c1").replacement.map(|replacement| replacement.new), Some(NodeId(5)));
}

fn restart(number: u64) -> Command {
    Command::RestartReplacement { cell: c1(), node: NodeId(number) }
}

/// The old and the new node of the replacement in progress.
fn pair(fleet: &Fleet) -> Option<(u64, u64)> {
    fleet.cell("c1").replacement.map(|replacement| (replacement.old.0, replacement.new.0))
}

#[test]
fn a_new_node_that_dies_is_followed_by_another_wherever_the_replacement_was() {
    let mut fleet = fleet();
    assert!(matches!(fleet.apply(restart(4)), Err(Refusal::NoSuchReplacement { .. })), "none is under way");
    fleet.ok(replace(1));
    assert!(matches!(fleet.apply(restart(1)), Err(Refusal::NoSuchReplacement { .. })), "it is not the new one");
    fleet.ok(restart(4));
    assert_eq!(pair(&fleet), Some((1, 5)), "before it was planned");
    fleet.ok(plan(5));
    fleet.ok(advance(5, ReplaceStep::Swapping));
    fleet.ok(restart(5));
    let begun_again = fleet.cell("c1").replacement.expect("under way");
    assert_eq!((begun_again.new, begun_again.planned, begun_again.step), (NodeId(6), None, ReplaceStep::Joining));
    assert!(matches!(fleet.apply(plan(5)), Err(Refusal::NoSuchReplacement { .. })), "node 5 takes no place any more");
    fleet.ok(plan(6));
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        fleet.ok(advance(6, to));
    }
    fleet.ok(restart(6));
    assert_eq!((pair(&fleet), ids(&fleet)), (Some((6, 7)), vec![6, 2, 3]), "it had the place, and is replaced itself");
    fleet.ok(plan(7));
    for to in [ReplaceStep::Swapping, ReplaceStep::Repairing] {
        fleet.ok(advance(7, to));
    }
    fleet.ok(finish(7));
    assert_eq!((pair(&fleet), ids(&fleet)), (None, vec![7, 2, 3]));
}

#[test]
fn a_lost_node_is_replaced_in_place_of_the_replacement_that_waits_for_it() {
    let mut fleet = fleet();
    let lose = |number| DisasterCommand::ReplaceLostNode { cell: c1(), node: NodeId(number) };
    let lost =
        |fleet: &Fleet| crate::directory::read::lost_node(&fleet.store, &c1()).expect("readable").map(|lost| lost.0);
    assert!(matches!(fleet.apply(lose(9)), Err(Refusal::NoSuchNode { .. })));
    fleet.ok(replace(1));
    assert_eq!(lost(&fleet), None);
    fleet.ok(lose(1));
    assert_eq!((pair(&fleet), lost(&fleet)), (Some((1, 4)), Some(1)));
    for command in [plan(4), advance(4, ReplaceStep::Swapping), advance(4, ReplaceStep::Repairing)] {
        fleet.ok(command);
    }
    fleet.ok(lose(2));
    fleet.ok(lose(2));
    assert_eq!((pair(&fleet), lost(&fleet), ids(&fleet)), (Some((2, 5)), Some(2), vec![4, 2, 3]));
}

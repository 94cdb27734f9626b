//! Golden bytes of what version 12 added for lost nodes and cells.

use super::{Lines, account, cell};
use crate::{
    cells::record::LostNode,
    directory::command::{DisasterCommand, Envelope},
};
use bulkhead_model::{NodeId, Timestamp};

#[test]
fn a_lost_node_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    let command = DisasterCommand::ReplaceLostNode { cell: cell(), node: NodeId(4) };
    lines.add("Command.ReplaceLostNode", &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    let command = DisasterCommand::WriteOffAccounts { cell: cell(), accounts: [account()].into() };
    lines.add("Command.WriteOffAccounts", &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    lines.add("LostNode", &LostNode { cell_created: Timestamp(300), node: NodeId(4) });
    let pinned: Vec<_> = include_str!("lost_nodes.txt").lines().collect();
    assert_eq!(lines.0, pinned, "now:\n{}\n", lines.0.join("\n"));
}

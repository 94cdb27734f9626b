//! Golden bytes of what version 12 added for lost nodes and cells.

use super::{Lines, account, cell};
use crate::directory::{command::DisasterCommand, record::lost_node::LostNode};
use bulkhead_model::{NodeId, Timestamp};

#[test]
fn a_lost_node_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    lines.command("ReplaceLostNode", DisasterCommand::ReplaceLostNode { cell: cell(), node: NodeId(4) });
    lines.command("WriteOffAccounts", DisasterCommand::WriteOffAccounts { cell: cell(), accounts: [account()].into() });
    lines.command("FailPurge", DisasterCommand::FailPurge { account: account(), why: "w".into() });
    lines.command("FinishDrain", DisasterCommand::FinishDrain { cell: cell() });
    lines.command("CancelDeletion", DisasterCommand::CancelDeletion { account: account() });
    lines.add("LostNode", &LostNode { cell_created: Timestamp(300), node: NodeId(4) });
    lines.assert_pinned(include_str!("lost_nodes.txt"));
}

//! Golden bytes of the commands and records that version 12 added for lost nodes and cells.

use super::{GoldenLines, account, cell};
use crate::directory::{command::DisasterCommand, record::lost_node::LostNode};
use bulkhead_model::{NodeId, Timestamp};

#[test]
fn lost_node_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    lines.add_command("ReplaceLostNode", DisasterCommand::ReplaceLostNode { cell: cell(), node: NodeId(4) });
    lines.add_command(
        "WriteOffAccounts",
        DisasterCommand::WriteOffAccounts { cell: cell(), accounts: [account()].into() },
    );

    lines.add_command("FailPurge", DisasterCommand::FailPurge { account: account(), reason: "w".into() });
    lines.add_command("FinishDrain", DisasterCommand::FinishDrain { cell: cell() });
    lines.add_command("CancelDeletion", DisasterCommand::CancelDeletion { account: account() });
    lines.add("LostNode", &LostNode { cell_created: Timestamp(300), node: NodeId(4) });
    lines.assert_matches(include_str!("lost_nodes.txt"));
}

//! Golden bytes of the commands and records that directory format 12 added for lost nodes and cells.

use super::{GoldenLines, sample_account_id, sample_cell_id};
use crate::directory::{command::DisasterRecoveryCommand, record::lost_node::LostNode};
use bulkhead_model::{NodeId, Timestamp};

#[test]
fn lost_node_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    lines.add_command(
        "ReplaceLostNode",
        DisasterRecoveryCommand::ReplaceLostNode { cell: sample_cell_id(), node: NodeId(4) },
    );
    lines.add_command(
        "WriteOffAccounts",
        DisasterRecoveryCommand::WriteOffAccounts { cell: sample_cell_id(), accounts: [sample_account_id()].into() },
    );

    lines.add_command(
        "FailPurge",
        DisasterRecoveryCommand::FailPurge { account: sample_account_id(), reason: "w".into() },
    );
    lines.add_command("FinishDrain", DisasterRecoveryCommand::FinishDrain { cell: sample_cell_id() });
    lines.add_command("CancelDeletion", DisasterRecoveryCommand::CancelDeletion { account: sample_account_id() });
    lines.add("LostNode", &LostNode { cell_created: Timestamp(300), node: NodeId(4) });
    lines.assert_matches(include_str!("lost_nodes.txt"));
}

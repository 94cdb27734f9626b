//! Golden bytes of the records and commands that directory format 6 added.

use super::{GoldenLines, sample_cell_id};
use crate::directory::command::Command;
use bulkhead_model::NodeId;

#[test]
fn directory_format_6_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add_command("RestartReplacement", Command::RestartReplacement { cell: sample_cell_id(), node: NodeId(4) });
    lines.assert_matches(include_str!("v6.txt"));
}

//! Golden bytes of the formats that version 6 added.

use super::{Lines, cell};
use crate::directory::command::Command;
use bulkhead_model::NodeId;

#[test]
fn everything_that_version_6_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    lines.command("RestartReplacement", Command::RestartReplacement { cell: cell(), node: NodeId(4) });
    lines.assert_version(6);
    lines.assert_pinned(include_str!("v6.txt"));
}

//! Golden bytes of the formats that version 6 added.

use super::{Lines, cell};
use crate::directory::command::{Command, Envelope};
use bulkhead_model::{NodeId, Timestamp};

const PINNED: &str = include_str!("v6.txt");

#[test]
fn everything_that_version_6_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    let command = Command::RestartReplacement { cell: cell(), node: NodeId(4) };
    lines.add("Command.RestartReplacement", &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    let pinned: Vec<_> = PINNED.lines().collect();
    assert!(lines.0.iter().all(|line| line.contains(" 06")), "it is written in version 6");
    assert_eq!(lines.0, pinned, "now:\n{}\n", lines.0.join("\n"));
}

//! Golden bytes of the formats that version 4 added.

use super::Lines;
use crate::directory::{
    command::{Command, Envelope},
    record::BlueprintRecord,
};
use bulkhead_model::Timestamp;

const PINNED: &str = include_str!("v4.txt");

#[test]
fn everything_that_version_4_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    lines.add("Blueprint", &BlueprintRecord { text: "t".into() });
    let command = Command::KeepBlueprint { hash: "h".into(), text: "t".into() };
    lines.add("Command.KeepBlueprint", &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    let pinned: Vec<_> = PINNED.lines().collect();
    assert!(lines.0.iter().all(|line| line.contains(" 04")), "it is written in version 4");
    assert_eq!(lines.0, pinned, "now:\n{}\n", lines.0.join("\n"));
}

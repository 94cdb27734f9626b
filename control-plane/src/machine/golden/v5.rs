//! Golden bytes of the formats that version 5 added.

use super::{
    Lines,
    v2::{place, quota},
};
use crate::directory::command::{Command, Envelope};
use bulkhead_model::Timestamp;

const PINNED: &str = include_str!("v5.txt");

#[test]
fn everything_that_version_5_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    let command = Command::PlaceAccountWithin { place: place(), defaults: vec![quota()] };
    lines.add("Command.PlaceAccountWithin", &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    let pinned: Vec<_> = PINNED.lines().collect();
    assert!(lines.0.iter().all(|line| line.contains(" 05")), "it is written in version 5");
    assert_eq!(lines.0, pinned, "now:\n{}\n", lines.0.join("\n"));
}

//! Golden bytes of generations, which version 12 added.

use super::Lines;
use crate::directory::{
    command::{DisasterCommand, Envelope},
    record::generation::Generation,
};
use bulkhead_model::Timestamp;

const PINNED: &str = include_str!("generation.txt");

#[test]
fn generations_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    lines.add("Generation", &Generation { first: 300, settings_counter: 2, settings_version: 7 });
    let command = DisasterCommand::BeginGeneration;
    lines.add("Command.BeginGeneration", &Envelope { time: Timestamp(300), command, who: Some("ci".into()) });
    assert_eq!(lines.0, PINNED.lines().collect::<Vec<_>>(), "now:\n{}\n", lines.0.join("\n"));
}

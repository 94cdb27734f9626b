//! Golden bytes of generations of version numbers, which version 12 added.

use super::GoldenLines;
use crate::directory::{command::DisasterCommand, record::generation::VersionGeneration};

#[test]
fn generation_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    lines
        .add("Generation", &VersionGeneration { first_routing_version: 300, settings_counter: 2, settings_version: 7 });
    lines.add_command("BeginGeneration", DisasterCommand::BeginGeneration);
    lines.assert_matches(include_str!("generation.txt"));
}

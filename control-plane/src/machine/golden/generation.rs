//! Golden bytes of the record and the command that start a new range (generation) of routing and settings version
//! numbers. Directory format 12 added them.

use super::GoldenLines;
use crate::directory::{command::DisasterRecoveryCommand, record::generation::VersionGeneration};

#[test]
fn generation_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    lines.add(
        "Generation",
        &VersionGeneration { first_routing_version: 300, initial_settings_counter: 2, initial_settings_version: 7 },
    );
    lines.add_command("BeginGeneration", DisasterRecoveryCommand::BeginVersionGeneration);
    lines.assert_matches(include_str!("generation.txt"));
}

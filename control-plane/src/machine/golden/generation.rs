//! Golden bytes of generations, which version 12 added.

use super::Lines;
use crate::directory::{command::DisasterCommand, record::generation::Generation};

#[test]
fn generations_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    lines.add("Generation", &Generation { first: 300, settings_counter: 2, settings_version: 7 });
    lines.command("BeginGeneration", DisasterCommand::BeginGeneration);
    lines.assert_pinned(include_str!("generation.txt"));
}

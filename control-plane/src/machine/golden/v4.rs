//! Golden bytes of the formats that version 4 added.

use super::Lines;
use crate::directory::{command::Command, record::BlueprintRecord};

#[test]
fn everything_that_version_4_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    lines.add("Blueprint", &BlueprintRecord { text: "t".into() });
    lines.command("KeepBlueprint", Command::KeepBlueprint { hash: "h".into(), text: "t".into() });
    lines.assert_version(4);
    lines.assert_pinned(include_str!("v4.txt"));
}

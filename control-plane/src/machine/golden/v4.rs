//! Golden bytes of the formats that version 4 added.

use super::GoldenLines;
use crate::directory::{command::Command, record::BlueprintRecord};

#[test]
fn version_4_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add("Blueprint", &BlueprintRecord { text: "t".into() });
    lines.add_command("KeepBlueprint", Command::KeepBlueprint { hash: "h".into(), text: "t".into() });
    lines.assert_version(4);
    lines.assert_matches(include_str!("v4.txt"));
}

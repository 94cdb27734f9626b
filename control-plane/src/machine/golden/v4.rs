//! Golden bytes of the records and commands that directory format 4 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::GoldenLines;
use crate::directory::{command::Command, record::BlueprintRecord};

#[test]
fn directory_format_4_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add("Blueprint", &BlueprintRecord { text: "t".into() });
    lines.add_command("KeepBlueprint", Command::StoreBlueprint { hash: "h".into(), text: "t".into() });
    lines.assert_matches(include_str!("v4.txt"));
}

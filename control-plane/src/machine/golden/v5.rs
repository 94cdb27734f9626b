//! Golden bytes of the formats that version 5 added.

use super::{
    GoldenLines,
    v2::{sample_place_account, sample_quota},
};
use crate::directory::command::Command;

#[test]
fn version_5_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add_command(
        "PlaceAccountWithin",
        Command::PlaceAccountWithin { placement: sample_place_account(), default_quotas: vec![sample_quota()] },
    );
    lines.assert_version(5);
    lines.assert_matches(include_str!("v5.txt"));
}

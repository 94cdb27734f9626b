//! Golden bytes of the records and commands that directory format 5 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{
    GoldenLines,
    v2::{sample_place_account, sample_quota},
};
use crate::directory::command::Command;

#[test]
fn directory_format_5_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add_command(
        "PlaceAccountWithin",
        Command::PlaceAccountWithDefaultQuotas {
            placement: sample_place_account(),
            default_quotas: vec![sample_quota()],
        },
    );
    lines.assert_matches(include_str!("v5.txt"));
}

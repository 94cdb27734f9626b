//! Golden bytes of the formats that version 5 added.

use super::{
    Lines,
    v2::{place, quota},
};
use crate::directory::command::Command;

#[test]
fn everything_that_version_5_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    lines.command("PlaceAccountWithin", Command::PlaceAccountWithin { place: place(), defaults: vec![quota()] });
    lines.assert_version(5);
    lines.assert_pinned(include_str!("v5.txt"));
}

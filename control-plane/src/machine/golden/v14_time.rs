//! Golden bytes of the command that sets the directory's time back. Directory format 14 added it.

use super::GoldenLines;
use crate::directory_time::command::TimeCommand;
use bulkhead_model::Timestamp;

#[test]
fn time_command_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    lines.add_command("SetTimeBack", TimeCommand::SetTimeBack { to: Timestamp(2) });
    lines.assert_matches(include_str!("v14_time.txt"));
}

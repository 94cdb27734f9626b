//! Golden tests for the correction of dates and the expiry time in commands, which format 16 adds.

use super::GoldenLines;
use crate::{
    command::{Command, CommandEnvelope},
    dates::{DateCommand, DateCorrection, Redating, RedatingStep},
    keys,
    record::BucketId,
    testing::account,
};
use bulkhead_model::{Timestamp, tagged::Tagged};

#[test]
fn date_correction_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let envelope = |command| CommandEnvelope::new(Timestamp(3), Command::CorrectDates(Tagged(command)));
    lines.add("Command", &envelope(DateCommand::SetTimeBack { to: Timestamp(2) }));
    lines.add("Command", &envelope(DateCommand::RedateAccount { account: account(1) }));
    lines.add("Command", &envelope(DateCommand::RedateGarbage));
    lines.add("Command", &CommandEnvelope { expiry_time: Some(Timestamp(2)), ..envelope(DateCommand::RedateGarbage) });

    let redating = Redating {
        correction: DateCorrection { from: Timestamp(9), to: Timestamp(2), steady_since: Timestamp(8) },
        step: RedatingStep::Objects(BucketId(1)),
        next_key: vec![4],
        last_record_key: vec![5],
        needs_another_pass: true,
    };
    lines.add("Redating", &redating);
    lines.0.push(format!("Key {}", hex::encode(keys::undo::redating(account(1)).key)));
    lines.assert_matches(include_str!("v16_dates.txt"));
}

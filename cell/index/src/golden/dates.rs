//! Golden tests for the correction of dates and the expiry time in commands, which format 16 adds.

use super::{GoldenLines, object};
use crate::{
    command::{Command, CommandEnvelope},
    dates::{DateCommand, DateCorrection, Redating, RedatingStep},
    keys,
    record::{BucketId, Object},
    replication::ReplicationStatus,
    testing::account,
    version::{DefaultRetention, DeleteMarker, RetentionMode, RetentionPeriod},
};
use bulkhead_model::{Timestamp, tagged::Tagged};

#[test]
fn date_correction_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let envelope = |command| CommandEnvelope::new(Timestamp(3), Command::CorrectDates(Tagged(command)));
    lines.add("Command", &envelope(DateCommand::SetTimeBack { to: Timestamp(2) }));
    lines.add("Command", &envelope(DateCommand::RedateAccount { account: account(1) }));
    lines.add("Command", &envelope(DateCommand::RedateBlobs));
    lines.add("Command", &CommandEnvelope { expiry_time: Some(Timestamp(2)), ..envelope(DateCommand::RedateBlobs) });

    let redating = Redating {
        correction: DateCorrection { from: Timestamp(9), to: Timestamp(2), steady_since: Timestamp(8) },
        step: RedatingStep::Objects(BucketId(1)),
        next_key: vec![4],
        last_record_key: vec![5],
        needs_another_pass: true,
    };
    lines.add("Redating", &redating);
    lines.0.push(format!("Key {}", hex::encode(keys::undo::redating(account(1)).key)));

    lines.add("Marker", &DeleteMarker { corrected_date: Some(Timestamp(2)), ..DeleteMarker::default() });
    let provisional_retention =
        Some(DefaultRetention { mode: RetentionMode::Compliance, period: RetentionPeriod::Days(1) });
    let replication_status = Some(ReplicationStatus::Replica);
    lines.add("Object", &Object { replication_status, provisional_retention, ..object() });
    lines.assert_matches(include_str!("v16_dates.txt"));
}

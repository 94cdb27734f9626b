//! Golden tests for the histories and options of buckets, which format 16 adds.

use super::GoldenLines;
use crate::{
    bucket_options::{BucketOptions, SetOption},
    command::{BucketChange, Command, CommandEnvelope},
    keys,
    record::BucketId,
    testing::account,
    undo::bucket_history::{BucketHistory, BucketHistoryCommand, Erasure, SweepPosition},
};
use bulkhead_model::{Timestamp, tagged::Tagged};

#[test]
fn bucket_history_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let erasures = vec![Erasure { key: "k".into(), is_prefix: true, erased_at: Timestamp(3) }];
    lines.add("BucketHistory", &BucketHistory { days: Some(1), expired_up_to: Timestamp(2), erasures });
    lines.add("SweepPosition", &SweepPosition { key: "k".into(), time: Timestamp(2) });

    let envelope = |command| CommandEnvelope::new(Timestamp(3), command);
    for command in [
        BucketHistoryCommand::SetDays(Some(1)),
        BucketHistoryCommand::Erase { key: "k".into(), is_prefix: true },
        BucketHistoryCommand::Expire,
        BucketHistoryCommand::Sweep,
    ] {
        lines.add("Command", &envelope(Command::Undo(command.for_bucket(account(1), "b".into()))));
    }

    lines.add("BucketOptions", &BucketOptions { values: [("n".into(), "v".into())].into() });
    let change = BucketChange::SetOption(Tagged(SetOption { name: "n".into(), value: Some("v".into()) }));
    lines.add("Command", &envelope(Command::ChangeBucket { bucket: BucketId(1), change }));

    let row_keys = [
        keys::accounts::bucket_history(account(1), "b").key,
        keys::undo::sweep_position(account(1), "b").key,
        keys::buckets::options(BucketId(1)).key,
    ];
    lines.0.extend(row_keys.map(|key| format!("Key {}", hex::encode(key))));
    lines.assert_matches(include_str!("v16.txt"));
}

//! Golden tests for the histories of buckets, which format 16 adds.

use super::GoldenLines;
use crate::{
    command::{Command, CommandEnvelope},
    keys,
    testing::account,
    undo::{
        UndoCommand,
        bucket_history::{BucketHistory, BucketHistoryCommand, Erasure, SweepPosition},
    },
};
use bulkhead_model::Timestamp;

#[test]
fn bucket_history_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let erasures = vec![Erasure { key: "k".into(), is_prefix: true, erased_at: Timestamp(3) }];
    lines.add("BucketHistory", &BucketHistory { days: Some(1), expired_up_to: Timestamp(2), erasures });
    lines.add("SweepPosition", &SweepPosition { key: "k".into(), time: Timestamp(2) });

    for command in [
        BucketHistoryCommand::SetDays(Some(1)),
        BucketHistoryCommand::Erase { key: "k".into(), is_prefix: true },
        BucketHistoryCommand::Expire,
        BucketHistoryCommand::Sweep,
    ] {
        let envelope = CommandEnvelope {
            proposed_at: Timestamp(3),
            request_id: None,
            routed_account_and_epoch: None,
            request_details: None,
            command: Command::Undo(UndoCommand::BucketHistory { account: account(1), bucket: "b".into(), command }),
        };
        lines.add("Command", &envelope);
    }

    let row_keys =
        [keys::accounts::bucket_history(account(1), "b").key, keys::undo::sweep_position(account(1), "b").key];
    lines.0.extend(row_keys.map(|key| format!("Key {}", hex::encode(key))));
    assert_eq!(lines.0, include_str!("v16.txt").lines().collect::<Vec<_>>());
}

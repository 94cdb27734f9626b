//! Golden tests for the rows, keys and commands of erasure coding, which format 14 added.

use super::{GoldenLines, blob};
use crate::{
    coding::{CodedBlob, CodingCommand, CodingDueTime, CodingUsage, Phase, Queue},
    command::{Command, Envelope},
    keys,
    testing::usage,
};
use bulkhead_model::{Timestamp, erasure::Scheme};

#[test]
fn coding_records_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let time = Timestamp(3);
    for (scheme, phase) in [(Scheme::FivePlusFour, Phase::Coded), (Scheme::NinePlusSix, Phase::ShardsOnly)] {
        lines.add(
            &format!("CodedBlob.{phase:?}"),
            &CodedBlob { scheme, len: 5, chunk_bytes: 8, phase, phase_started_at: time },
        );
    }

    lines.add("Due", &CodingDueTime(time));
    let [small, waiting, coded, shards_only] = [1, 3, 5, 7].map(|bytes| usage(bytes, bytes + 1));
    lines.add("CodingUsage", &CodingUsage { small, waiting, coded, shards_only, garbage_raw_bytes: 9 });
    for (name, command) in [
        ("MarkCoded", CodingCommand::MarkCoded(vec![blob()])),
        ("DropCopies", CodingCommand::DropCopies(vec![blob()])),
        ("Dequeue", CodingCommand::Dequeue(vec![(Timestamp(2), blob())])),
    ] {
        let command = Command::Coding(command);
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time, request: None, routed_epoch: None, cause: None, command },
        );
    }

    let rows = [keys::coding::usage().key, keys::coding::blob(blob()).key, keys::coding::due_time(blob()).key];
    let queue_keys =
        [Queue::Waiting, Queue::Coded, Queue::Dropped].map(|queue| keys::coding::entry(queue, (time, blob())).key);
    lines.0.extend(rows.into_iter().chain(queue_keys).map(|key| format!("Key {}", hex::encode(key))));
    assert_eq!(lines.0, include_str!("v14_coding.txt").lines().collect::<Vec<_>>());
}

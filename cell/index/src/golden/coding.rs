//! Golden tests for the rows, keys and commands of erasure coding, which format 14 added. The labels must match the
//! golden file, so some differ from the names of the types.

use super::{GoldenLines, blob};
use crate::{
    coding::{CodedBlob, CodingCommand, CodingPhase, CodingQueue, ErasureCodingDueTime, ErasureCodingUsage},
    command::{Command, CommandEnvelope},
    keys,
    testing::usage,
};
use bulkhead_model::{Timestamp, erasure::ErasureScheme};

#[test]
fn coding_records_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let time = Timestamp(3);
    for (label, scheme, phase) in [
        ("CodedBlob.Coded", ErasureScheme::FivePlusFour, CodingPhase::CopiesAndShards),
        ("CodedBlob.ShardsOnly", ErasureScheme::NinePlusSix, CodingPhase::ShardsOnly),
    ] {
        lines.add(label, &CodedBlob { scheme, len: 5, chunk_bytes: 8, phase, phase_started_at: time });
    }

    lines.add("Due", &ErasureCodingDueTime(time));
    let [replicated_only, waiting, copies_and_shards, shards_only] = [1, 3, 5, 7].map(|bytes| usage(bytes, bytes + 1));
    lines.add(
        "CodingUsage",
        &ErasureCodingUsage { replicated_only, waiting, copies_and_shards, shards_only, garbage_raw_bytes: 9 },
    );
    for (name, command) in [
        ("MarkCoded", CodingCommand::MarkCoded(vec![blob()])),
        ("DropCopies", CodingCommand::MarkCopiesFreeable(vec![blob()])),
        ("Dequeue", CodingCommand::Dequeue(vec![(Timestamp(2), blob())])),
    ] {
        let command = Command::ErasureCoding(command);
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    let row_keys =
        [keys::coding::usage().key, keys::coding::coded_blob(blob()).key, keys::coding::due_time(blob()).key];
    let queue_keys = [CodingQueue::Waiting, CodingQueue::CopiesAndShards, CodingQueue::CopiesToFree]
        .map(|queue| keys::coding::queue_entry(queue, (time, blob())).key);
    lines.0.extend(row_keys.into_iter().chain(queue_keys).map(|key| format!("Key {}", hex::encode(key))));
    lines.assert_matches(include_str!("v14_coding.txt"));
}

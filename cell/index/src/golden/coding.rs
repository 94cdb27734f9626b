//! The rows, keys and commands of erasure coding, which format 14 has added.

use super::{Lines, blob};
use crate::{
    coding::{CodedBlob, CodingCommand, CodingUsage, Due, Phase, Queue},
    command::{Command, Envelope},
    keys,
    testing::usage,
};
use bulkhead_model::{Timestamp, erasure::Scheme};

#[test]
fn coding_records_have_the_bytes_they_were_released_with() {
    let mut lines = Lines(Vec::new());
    let time = Timestamp(3);
    for (scheme, phase) in [(Scheme::FivePlusFour, Phase::Coded), (Scheme::NinePlusSix, Phase::ShardsOnly)] {
        lines.add(&format!("CodedBlob.{phase:?}"), &CodedBlob { scheme, len: 5, chunk_bytes: 8, phase, since: time });
    }
    lines.add("Due", &Due(time));
    let [small, waiting, coded, shards_only] = [1, 3, 5, 7].map(|bytes| usage(bytes, bytes + 1));
    lines.add("CodingUsage", &CodingUsage { small, waiting, coded, shards_only, garbage_raw_bytes: 9 });
    for (name, command) in [
        ("MarkCoded", CodingCommand::MarkCoded(vec![blob()])),
        ("DropCopies", CodingCommand::DropCopies(vec![blob()])),
        ("Dequeue", CodingCommand::Dequeue(vec![(Timestamp(2), blob())])),
    ] {
        let command = Command::Coding(command);
        lines.add(&format!("Command.{name}"), &Envelope { time, request: None, routed: None, cause: None, command });
    }
    let rows = [keys::coding::usage().key, keys::coding::blob(blob()).key, keys::coding::due(blob()).key];
    let queued =
        [Queue::Waiting, Queue::Coded, Queue::Dropped].map(|queue| keys::coding::entry(queue, (time, blob())).key);
    lines.0.extend(rows.into_iter().chain(queued).map(|key| format!("Key {}", hex::encode(key))));
    assert_eq!(lines.0, include_str!("v14_coding.txt").lines().collect::<Vec<_>>());
}

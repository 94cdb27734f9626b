//! Golden tests for the commands that maintain packs (blobs of deduplicated data), and for the change feed entry of a
//! relocation. Format 14 added both.

use super::{GoldenLines, blob};
use crate::{
    command::{Command, Envelope},
    feed::FeedEntry,
    manifest::Source,
    record::{BucketId, Segment},
    relocation::{PackCommand, Ranges, Replacement},
    version::VersionId,
};
use bulkhead_model::Timestamp;

#[test]
fn relocations_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let mut kept_ranges = Ranges::default();
    let time = Timestamp(3);
    lines.add("FeedEntry", &FeedEntry { time, rows: Vec::new(), is_relocation: true });
    kept_ranges.add(4..9);

    let new_blob = Source { segment: Segment { blob: 6.into(), len: 5, chunk_bytes: 8 }, origin: 6.into(), pieces: 2 };
    let replacements = [(blob(), Replacement { kept_ranges, new_blob, fingerprint_prefixes: vec![7] })].into();
    for (name, command) in [
        ("Relocate", PackCommand::Relocate { replacements, holders: vec![(BucketId(1), "k".into(), VersionId(2))] }),
        ("Index", PackCommand::Index([(blob(), vec![7])].into())),
    ] {
        let command = Command::Pack(command);
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time, request: None, routed_epoch: None, cause: None, command },
        );
    }

    assert_eq!(lines.0, include_str!("v14_relocation.txt").lines().collect::<Vec<_>>());
}

//! Golden tests for the commands that maintain packs (blobs of deduplicated data), and for the change feed entry of a
//! relocation, which moves data to a new blob. Format 14 added both.

use super::{GoldenLines, blob};
use crate::{
    command::{Command, CommandEnvelope},
    feed::FeedEntry,
    manifest::SourceBlob,
    record::{BucketId, Segment},
    relocation::{BlobReplacement, ByteRanges, PackCommand},
    version::VersionId,
};
use bulkhead_model::Timestamp;

#[test]
fn relocations_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let mut kept_ranges = ByteRanges::default();
    let time = Timestamp(3);
    lines.add("FeedEntry", &FeedEntry { time, rows: Vec::new(), is_storage_maintenance: true });
    kept_ranges.add(4..9);

    let new_blob = SourceBlob {
        segment: Segment { blob: 6.into(), len: 5, chunk_bytes: 8 },
        origin_blob_id: 6.into(),
        piece_count: 2,
    };
    let replacements = [(blob(), BlobReplacement { kept_ranges, new_blob, fingerprint_prefixes: vec![7] })].into();
    for (name, command) in [
        (
            "Relocate",
            PackCommand::Relocate { replacements, referencing_versions: vec![(BucketId(1), "k".into(), VersionId(2))] },
        ),
        ("Index", PackCommand::AddToFingerprintIndex([(blob(), vec![7])].into())),
    ] {
        let command = Command::MaintainPacks(command);
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    lines.assert_matches(include_str!("v14_relocation.txt"));
}

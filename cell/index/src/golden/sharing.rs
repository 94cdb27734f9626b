//! Golden tests for manifests and for blobs that several objects share, which format 14 added. The labels must match
//! the golden file, so some differ from the names of the types and commands.

use super::{GoldenLines, account, blob, object, part, put_object};
use crate::{
    bookkeeping::CellState,
    command::{BucketChange, Command, CommandEnvelope, Outcome, Rejection},
    manifest::{Manifest, Run},
    record::{BucketId, Object, Part, UploadId},
    replication::{IncomingVersion, ReplicationCommand},
    sharing::{
        BlobReferences, CellSharingState, DedupSavings, DeduplicationEnabled, ObjectCopy, SharedBlob,
        SharedWriteCommand,
    },
};
use bulkhead_model::Timestamp;

#[test]
fn shared_blobs_match_golden_bytes() {
    let mut lines = GoldenLines::default();
    let account = account();
    let bucket = BucketId(1);
    let time = Timestamp(3);
    let runs = vec![Run { source: Some(0), offset: 2, len: 3 }, Run { source: None, offset: 0, len: 4 }];
    let manifest = Some(Box::new(Manifest { piece_counts: vec![5], runs }));
    let part = Box::new(Part { manifest: manifest.clone(), origin_blob_ids: [(blob(), 9.into())].into(), ..part() });
    let origin_blob_id = blob();
    let fingerprint_prefixes = vec![7];
    let ref_counts_by_bucket = [(bucket, 2)].into();
    lines.add("Object", &Object { manifest: manifest.clone(), ..object() });
    lines.add("Part", &*part);

    lines.add(
        "SharedBlob",
        &SharedBlob {
            account,
            origin_blob_id,
            len: 8,
            chunk_bytes: 6,
            piece_count: 5,
            fingerprint_prefixes,
            ref_counts_by_bucket,
        },
    );

    lines.add("Savings", &DedupSavings { account, bytes: -2, manifest_count: 1 });
    lines.add("Deduplication", &DeduplicationEnabled);
    lines.add(
        "CellState",
        &CellState {
            blob_sharing: CellSharingState { has_ever_shared_blobs: true, saved_bytes: 4 },
            ..CellState::default()
        },
    );
    lines.add("NotShared", &Outcome::Err(Rejection::BlobNotShareable));

    let references = BlobReferences { new_blobs: [(blob(), vec![7])].into(), source_bucket: Some(bucket) };
    let version = IncomingVersion::RestoredWithSharedBlobs {
        object: vec![1].into(),
        references: references.clone(),
        started_at: time,
    };
    let put = SharedWriteCommand::PutObject { put: Box::new(put_object()), manifest, references: references.clone() };
    let put_part =
        SharedWriteCommand::PutPart { bucket, key: "k".into(), upload: UploadId(2), number: 1, part, references };
    let copies = vec![ObjectCopy { from: "a".into(), to: "b".into(), etag: object().etag, modified_at: time }];

    for (name, command) in [
        ("PutObject", Command::WriteWithSharedBlobs(put)),
        ("PutPart", Command::WriteWithSharedBlobs(put_part)),
        (
            "CopyObjects",
            Command::WriteWithSharedBlobs(SharedWriteCommand::CopyObjects {
                bucket,
                condition: Default::default(),
                copies,
            }),
        ),
        ("RestoredShared", Command::Replication(ReplicationCommand::StoreVersion { bucket, key: "k".into(), version })),
        ("Deduplication", Command::ChangeBucket { bucket, change: BucketChange::Deduplication { enabled: true } }),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    lines.assert_matches(include_str!("v14_sharing.txt"));
}

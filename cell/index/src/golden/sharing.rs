//! Manifests and shared blobs, which format 14 added.

use super::{Lines, account, blob, object, part, put_object};
use crate::{
    bookkeeping::CellState,
    command::{BucketChange, Command, Envelope, Outcome, Refusal},
    manifest::{Manifest, Run},
    record::{BucketId, Object, Part, UploadId},
    replication::{Received, ReplicationCommand},
    sharing::{CellSharing, Deduplication, ObjectCopy, References, Savings, ShareCommand, SharedBlob},
};
use bulkhead_model::Timestamp;

#[test]
fn shared_blobs_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let account = account();
    let bucket = BucketId(1);
    let time = Timestamp(3);
    let runs = vec![Run { source: Some(0), offset: 2, len: 3 }, Run { source: None, offset: 0, len: 4 }];
    let manifest = Some(Box::new(Manifest { pieces: vec![5], runs }));
    let part = Box::new(Part { manifest: manifest.clone(), origins: [(blob(), 9.into())].into(), ..part() });
    let origin = blob();
    let hints = vec![7];
    let holders = [(bucket, 2)].into();
    lines.add("Object", &Object { manifest: manifest.clone(), ..object() });
    lines.add("Part", &*part);
    lines.add("SharedBlob", &SharedBlob { account, origin, len: 8, chunk_bytes: 6, pieces: 5, hints, holders });
    lines.add("Savings", &Savings { account, bytes: -2, manifests: 1 });
    lines.add("Deduplication", &Deduplication);
    lines.add("CellState", &CellState { sharing: CellSharing { is_used: true, saved: 4 }, ..CellState::default() });
    lines.add("NotShared", &Outcome::Err(Refusal::NotShared));
    let references = References { new: [(blob(), vec![7])].into(), source: Some(bucket) };
    let version = Received::RestoredShared { object: vec![1].into(), references: references.clone(), began: time };
    let put = ShareCommand::PutObject { put: Box::new(put_object()), manifest, references: references.clone() };
    let put_part = ShareCommand::PutPart { bucket, key: "k".into(), upload: UploadId(2), number: 1, part, references };
    let copies = vec![ObjectCopy { from: "a".into(), to: "b".into(), etag: object().etag, modified: time }];
    for (name, command) in [
        ("PutObject", Command::Share(put)),
        ("PutPart", Command::Share(put_part)),
        ("CopyObjects", Command::Share(ShareCommand::CopyObjects { bucket, condition: Default::default(), copies })),
        ("RestoredShared", Command::Replica(ReplicationCommand::Receive { bucket, key: "k".into(), version })),
        ("Deduplication", Command::ChangeBucket { bucket, change: BucketChange::Deduplication { enabled: true } }),
    ] {
        lines.add(&format!("Command.{name}"), &Envelope { time, request: None, routed: None, cause: None, command });
    }
    let pinned: Vec<_> = include_str!("v14_sharing.txt").lines().collect();
    assert_eq!(lines.0, pinned, "now:\n{}\n", lines.0.join("\n"));
}

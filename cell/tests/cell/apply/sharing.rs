//! Tests deduplication, in which several objects reference the same pack (a blob of deduplicated data).

use super::encryption::{account_key, account_key_encryption, create_key_command};
use bulkhead_cell_index::{
    command::{Command, PutObject, Rejection},
    keys,
    manifest::{Manifest, Run},
    record::{BlobId, BucketId, Layout, Segment},
    sharing::{self, BlobReferences, SharedWriteCommand},
};
use bulkhead_index_testing::{MIB, TestIndex, account, build_put, consistency::assert_consistent, delete_objects};

const PIECE_FINGERPRINT: u64 = 7;

/// Returns an index in which each of two accounts has one bucket. The object `first` of account 1 uses half of a pack.
fn index_with_pack() -> (TestIndex, [BucketId; 2], Segment) {
    let mut test_index = TestIndex::new();
    let buckets = [test_index.create_bucket("one", 1), test_index.create_bucket("two", 2)];
    test_index.run_ok(create_key_command(1, account_key(1, "a")));
    test_index.run_ok(create_key_command(2, account_key(1, "a")));
    let pack = test_index.new_segments(2 * MIB)[0];
    test_index.run_ok(build_put_from_pack(buckets[0], "first", (pack, 0), Some(pack.blob)));
    (test_index, buckets, pack)
}

/// Returns a command that puts an object whose data is 1 MiB of `pack`, starting at `offset`. `new_pack` is set if this
/// upload wrote the pack.
fn build_put_from_pack(
    bucket: BucketId,
    key: &str,
    (pack, offset): (Segment, u64),
    new_pack: Option<BlobId>,
) -> Command {
    let base_put = build_put(bucket, key, 1, MIB, Layout::Segments(vec![pack]), None);
    Command::WriteWithSharedBlobs(SharedWriteCommand::PutObject {
        put: Box::new(PutObject { encryption: Some(account_key_encryption(1)), ..base_put }),
        manifest: Some(Box::new(Manifest {
            piece_counts: vec![32],
            runs: vec![Run { source: Some(0), offset, len: MIB }],
        })),
        references: BlobReferences {
            new_blobs: new_pack.into_iter().map(|blob| (blob, vec![PIECE_FINGERPRINT])).collect(),
            source_bucket: None,
        },
    })
}

fn is_pack_indexed(test_index: &TestIndex, account_number: u64) -> bool {
    assert_consistent(&test_index.store);
    sharing::find_pack_by_fingerprint(&test_index.store, account(account_number), PIECE_FINGERPRINT)
        .expect("in-memory read")
        .is_some()
}

#[test]
fn pack_is_released_with_last_reference_and_never_reused() {
    let (mut test_index, [bucket, _], pack) = index_with_pack();
    test_index.run_ok(build_put_from_pack(bucket, "second", (pack, MIB), None));
    test_index.run_ok(delete_objects(bucket, &["first"]));

    // Overwriting `second` releases the only remaining reference to the pack and adds a new one in the same command.
    test_index.run_ok(build_put_from_pack(bucket, "second", (pack, 0), None));
    assert!(is_pack_indexed(&test_index, 1));
    test_index.run_ok(delete_objects(bucket, &["second"]));
    assert!(!is_pack_indexed(&test_index, 1));
    assert_eq!(
        test_index.run_rejected(build_put_from_pack(bucket, "late", (pack, 0), None)),
        Rejection::BlobNotShareable
    );
    test_index.open_new_upload_epoch();
    test_index.run_ok(Command::ExpireGarbage { rows: vec![(test_index.time, pack.blob)] });
    assert_eq!(
        test_index.run_rejected(build_put_from_pack(bucket, "late", (pack, 0), None)),
        Rejection::BlobNotShareable
    );
    assert_eq!(keys::sharing::shared_blob(pack.blob).get(&test_index.store).expect("in-memory read"), None);
    assert_eq!(
        keys::sharing::pack_by_fingerprint(account(1), PIECE_FINGERPRINT)
            .get(&test_index.store)
            .expect("in-memory read"),
        None
    );
}

#[test]
fn manifest_cannot_reference_blobs_of_another_account() {
    let (mut test_index, [own_bucket, other_bucket], pack) = index_with_pack();
    let segments = test_index.new_segments(2 * MIB);
    let base_put = build_put(own_bucket, "whole", 1, 2 * MIB, Layout::Segments(segments.clone()), None);
    test_index.run_ok(Command::PutObject(PutObject { encryption: Some(account_key_encryption(1)), ..base_put }));
    for segment in [pack, segments[0]] {
        assert_eq!(
            test_index.run_rejected(build_put_from_pack(other_bucket, "k", (segment, 0), None)),
            Rejection::BlobNotShareable
        );
    }
    assert!(!is_pack_indexed(&test_index, 2));
}

#[test]
fn referenced_range_must_lie_within_its_pack() {
    let (mut test_index, [bucket, _], pack) = index_with_pack();
    for offset in [MIB + 1, u64::MAX] {
        assert_eq!(
            test_index.run_rejected(build_put_from_pack(bucket, "k", (pack, offset), None)),
            Rejection::BadDigest
        );
    }

    let longer_pack = Segment { len: 3 * MIB, ..pack };
    assert_eq!(
        test_index.run_rejected(build_put_from_pack(bucket, "k", (longer_pack, 2 * MIB), None)),
        Rejection::BlobNotShareable
    );
}

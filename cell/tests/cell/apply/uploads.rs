//! Tests for multipart uploads, from creation to completion or abort.

use super::{index_with_bucket, put_chunked};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    keys,
    record::{BucketId, Layout, Usage},
};
use bulkhead_index_testing::{
    MIB, TestIndex, abort_upload, complete_upload, consistency, create_upload, upload_id, usage,
};

/// Returns an index and a bucket that has an upload of three parts, of which the last is small.
fn upload_with_three_parts() -> (TestIndex, BucketId) {
    let (mut test_index, bucket) = index_with_bucket("b");
    test_index.run_ok(create_upload(bucket, "k", upload_id(1)));
    for (number, len) in [(1, 5 * MIB), (2, 6 * MIB), (3, 1)] {
        let part = test_index.build_put_part(
            bucket,
            "k",
            upload_id(1),
            number,
            u8::try_from(number).expect("the part number fits in a byte"),
            len,
        );
        test_index.run_ok(part);
    }
    (test_index, bucket)
}

fn bucket_usage(test_index: &TestIndex, bucket: BucketId) -> Usage {
    test_index.view().bucket_usage(bucket).expect("in-memory read").expect("it exists")
}

#[test]
fn parts_count_towards_byte_usage_and_become_one_object() {
    let (mut test_index, bucket) = upload_with_three_parts();
    assert_eq!(bucket_usage(&test_index, bucket), usage(11 * MIB + 1, 0));
    let result = test_index.run_ok(Command::CompleteUpload(complete_upload(
        bucket,
        "k",
        upload_id(1),
        &[(1, 1), (2, 2), (3, 3)],
    )));
    let CommandResponse::UploadCompleted { etag, len, parts, .. } = result else { panic!("not completed") };
    assert_eq!((etag.part_count, len, parts.len()), (Some(3), 11 * MIB + 1, 3));
    assert_eq!(bucket_usage(&test_index, bucket), usage(11 * MIB + 1, 1));

    let object = test_index.view().object(bucket, "k").expect("in-memory read").expect("completed");
    let Layout::Segments(segments) = object.layout else { panic!("a completed upload is stored as segments") };
    assert_eq!(segments.iter().map(|segment| segment.len).collect::<Vec<_>>(), [5 * MIB, 6 * MIB, 1]);
    assert_eq!(object.headers.content_type.as_deref(), Some("text/plain"));
    assert!(test_index.store.is_empty(keys::parts::FAMILY) && test_index.store.is_empty(keys::uploads::FAMILY));
    assert!(test_index.store.is_empty(keys::garbage::FAMILY));
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn part_omitted_from_completion_is_released() {
    let (mut test_index, bucket) = upload_with_three_parts();
    test_index.run_ok(Command::CompleteUpload(complete_upload(bucket, "k", upload_id(1), &[(1, 1), (3, 3)])));
    assert_eq!(bucket_usage(&test_index, bucket), usage(5 * MIB + 1, 1));
    assert_eq!(test_index.store.len(keys::garbage::FAMILY), 1);
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn rejected_completion_leaves_upload_unchanged() {
    let (mut test_index, bucket) = upload_with_three_parts();
    let store_before = test_index.store.clone();
    for (listed_parts, rejection) in [
        (&[(2, 2), (1, 1)][..], Rejection::InvalidPartOrder),
        (&[(1, 1), (1, 1)], Rejection::InvalidPartOrder),
        (&[(1, 1), (4, 4)], Rejection::InvalidPart { number: 4 }),
        (&[(1, 9)], Rejection::InvalidPart { number: 1 }),
        (&[], Rejection::InvalidPart { number: 0 }),
    ] {
        let command = Command::CompleteUpload(complete_upload(bucket, "k", upload_id(1), listed_parts));
        assert_eq!(test_index.run_rejected(command), rejection, "{listed_parts:?}");
        assert_eq!(test_index.store, store_before);
    }

    let unknown_upload = Command::CompleteUpload(complete_upload(bucket, "k", upload_id(2), &[(1, 1)]));
    assert_eq!(test_index.run_rejected(unknown_upload), Rejection::NoSuchUpload);
}

#[test]
fn retried_completion_returns_recorded_outcome() {
    let (mut test_index, bucket) = upload_with_three_parts();
    let command = Command::CompleteUpload(complete_upload(bucket, "k", upload_id(1), &[(1, 1)]));
    let first_outcome = test_index.run_with_request_id(7, command.clone());
    assert!(first_outcome.is_ok());
    assert_eq!(test_index.run_with_request_id(7, command.clone()), first_outcome);
    assert_eq!(test_index.run_with_request_id(8, command), Err(Rejection::NoSuchUpload));
}

#[test]
fn reuploaded_part_replaces_previous_part() {
    let (mut test_index, bucket) = upload_with_three_parts();
    let replacement = test_index.build_put_part(bucket, "k", upload_id(1), 2, 9, 7 * MIB);
    test_index.run_ok(replacement);
    assert_eq!(bucket_usage(&test_index, bucket), usage(12 * MIB + 1, 0));
    assert_eq!(test_index.store.len(keys::garbage::FAMILY), 1);
    let stale_completion = Command::CompleteUpload(complete_upload(bucket, "k", upload_id(1), &[(2, 2)]));
    assert_eq!(test_index.run_rejected(stale_completion), Rejection::InvalidPart { number: 2 });
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn completing_over_an_object_releases_it() {
    let (mut test_index, bucket) = upload_with_three_parts();
    put_chunked(&mut test_index, bucket, "k", 1, 100);
    test_index.run_ok(Command::CompleteUpload(complete_upload(bucket, "k", upload_id(1), &[(1, 1)])));
    assert_eq!(bucket_usage(&test_index, bucket), usage(5 * MIB, 1));
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn aborted_upload_releases_all_parts() {
    let (mut test_index, bucket) = upload_with_three_parts();
    assert_eq!(test_index.run_ok(abort_upload(bucket, "k", upload_id(1))), CommandResponse::Ok);
    assert_eq!(bucket_usage(&test_index, bucket), usage(0, 0));
    assert_eq!(test_index.store.len(keys::garbage::FAMILY), 3);
    assert_eq!(test_index.run_rejected(abort_upload(bucket, "k", upload_id(1))), Rejection::NoSuchUpload);
    let late_part = test_index.build_put_part(bucket, "k", upload_id(1), 1, 1, 5);
    assert_eq!(test_index.run_rejected(late_part), Rejection::NoSuchUpload);
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn uploads_of_same_key_are_independent() {
    let (mut test_index, bucket) = upload_with_three_parts();
    test_index.run_ok(create_upload(bucket, "k", upload_id(2)));
    test_index.run_ok(create_upload(bucket, "k\0", upload_id(1)));
    test_index.run_ok(abort_upload(bucket, "k", upload_id(1)));
    assert!(test_index.view().upload(bucket, "k", upload_id(2)).expect("in-memory read").is_some());
    assert!(test_index.view().upload(bucket, "k\0", upload_id(1)).expect("in-memory read").is_some());
}

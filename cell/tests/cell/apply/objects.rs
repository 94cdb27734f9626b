//! Tests the index commands for objects: preconditions, overwrites, usage, capacity and upload epochs.

use super::{index_with_bucket, put_chunked, put_inline};
use bulkhead_cell_index::{
    command::{
        CapacityDimension, Command, CommandResponse, DeleteObject, EtagMatch, PutObject, Rejection, WriteCondition,
    },
    keys,
    record::{BlobId, BucketId, Layout, Usage},
};
use bulkhead_cell_limits::{DELETE_COMMAND_KEYS_MAX, PART_BYTES_MAX, PART_NUMBER_MAX};
use bulkhead_index_testing::{
    START_TIME, TestIndex, account, consistency, create_upload, delete_bucket, delete_objects, etag, upload_id, usage,
};
use bulkhead_model::{NodeId, Timestamp, blueprint::Capacity};

fn bucket_account_and_cell_usage(test_index: &TestIndex, bucket: BucketId) -> [Usage; 3] {
    let cell_usage = test_index.view().cell_usage().expect("in-memory read");
    [
        test_index.view().bucket_usage(bucket).expect("in-memory read").expect("it exists"),
        test_index.view().account_totals(account(1)).expect("in-memory read").usage,
        usage(cell_usage.bytes, cell_usage.objects),
    ]
}

#[test]
fn inline_object_is_read_back_with_its_body() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let response = put_inline(&mut test_index, bucket, "k", 7, 3);
    assert_eq!(response, CommandResponse::ObjectPut { etag: etag(7), modified_at: test_index.time });
    let object = test_index.view().object(bucket, "k").expect("in-memory read").expect("it was put");
    let Layout::Inline(blob) = object.layout else { panic!("a small object is inline") };
    assert_eq!(test_index.view().inline_body(blob).expect("the inline body exists"), &[7, 7, 7][..]);
}

#[test]
fn overwrite_releases_old_data_and_counts_object_once() {
    let (mut test_index, bucket) = index_with_bucket("b");
    put_chunked(&mut test_index, bucket, "k", 1, 100);
    put_inline(&mut test_index, bucket, "k", 2, 7);
    assert_eq!(bucket_account_and_cell_usage(&test_index, bucket), [usage(7, 1); 3]);
    assert_eq!(test_index.store.len(keys::garbage::FAMILY), 1);
    put_chunked(&mut test_index, bucket, "k", 3, 50);
    assert!(test_index.store.is_empty(keys::inline::FAMILY));
    test_index.run_ok(delete_objects(bucket, &["k"]));
    assert_eq!(bucket_account_and_cell_usage(&test_index, bucket), [usage(0, 0); 3]);
    assert_eq!(test_index.store.len(keys::garbage::FAMILY), 2);
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn failed_precondition_changes_nothing() {
    let (mut test_index, bucket) = index_with_bucket("b");
    put_inline(&mut test_index, bucket, "k", 1, 3);
    let before = test_index.store.clone();
    let condition = WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) };
    let second_put = PutObject { condition, ..test_index.build_chunked_put(bucket, "k", 2, 100) };
    assert_eq!(test_index.run_rejected(Command::PutObject(second_put)), Rejection::PreconditionFailed);
    assert_eq!(test_index.store, before);
}

#[test]
fn batch_delete_evaluates_each_object_separately() {
    let (mut test_index, bucket) = index_with_bucket("b");
    for (key, etag_byte) in [("a", 1), ("b", 2)] {
        put_inline(&mut test_index, bucket, key, etag_byte, 3);
    }

    let conditional_delete = |key: &str, etag_byte| {
        let if_match = Some(EtagMatch::OneOf(vec![etag(etag_byte)]));
        DeleteObject {
            key: key.into(),
            condition: WriteCondition { if_match, if_none_match: None },
            ..DeleteObject::default()
        }
    };

    let unconditional_delete = |key: &str| DeleteObject { key: key.into(), ..DeleteObject::default() };
    let objects = vec![
        conditional_delete("a", 9),
        conditional_delete("b", 2),
        conditional_delete("b", 2),
        unconditional_delete("b"),
        conditional_delete("gone", 1),
    ];

    assert_eq!(
        test_index.run_ok(Command::DeleteObjects { bucket, objects, bypass_governance: false }),
        CommandResponse::ObjectsDeleted(vec![
            Err(Rejection::PreconditionFailed),
            Ok(()),
            Err(Rejection::NoSuchKey),
            Ok(()),
            Err(Rejection::NoSuchKey),
        ])
    );

    assert_eq!(bucket_account_and_cell_usage(&test_index, bucket), [usage(3, 1); 3]);
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn full_cell_rejects_growth_and_accepts_shrinking_writes() {
    let mut test_index = TestIndex::with_capacity(Capacity::storage_only(10, 2, 2));
    let bucket = test_index.create_bucket("b", 1);
    put_inline(&mut test_index, bucket, "a", 1, 10);

    let over_limit = test_index.build_inline_put(bucket, "b", 2, 1);
    let expected = Rejection::CellFull { dimension: CapacityDimension::Bytes, used: 10, max: 10 };
    assert_eq!(test_index.run_rejected(Command::PutObject(over_limit)), expected);
    for key in ["b", "a"] {
        put_inline(&mut test_index, bucket, key, 2, 0);
    }

    let third_put = test_index.build_inline_put(bucket, "c", 2, 0);
    let expected = Rejection::CellFull { dimension: CapacityDimension::Objects, used: 2, max: 2 };
    assert_eq!(test_index.run_rejected(Command::PutObject(third_put)), expected);
    put_inline(&mut test_index, bucket, "b", 2, 10);
}

#[test]
fn simulated_usage_fills_cell_and_can_be_fully_removed() {
    let mut test_index = TestIndex::with_capacity(Capacity::storage_only(100, 10, 2));
    let bucket = test_index.create_bucket("b", 1);
    put_inline(&mut test_index, bucket, "a", 1, 10);

    let set_simulated_usage = |bytes, objects| Command::SetSimulatedUsage { simulated_usage: Usage { bytes, objects } };
    for simulated_bytes in [80, 85] {
        test_index.run_ok(set_simulated_usage(simulated_bytes, 0));
        let free_bytes = 90 - simulated_bytes;
        let over_limit = test_index.build_inline_put(bucket, "b", 2, free_bytes + 1);
        let expected =
            Rejection::CellFull { dimension: CapacityDimension::Bytes, used: simulated_bytes + 10, max: 100 };
        assert_eq!(test_index.run_rejected(Command::PutObject(over_limit)), expected);
        assert_eq!(test_index.view().cell_usage().expect("in-memory read").bytes, simulated_bytes + 10);
    }

    test_index.run_ok(set_simulated_usage(0, 9));
    let over_limit = test_index.build_inline_put(bucket, "b", 2, 0);
    let expected = Rejection::CellFull { dimension: CapacityDimension::Objects, used: 10, max: 10 };
    assert_eq!(test_index.run_rejected(Command::PutObject(over_limit)), expected);
    test_index.run_ok(set_simulated_usage(u64::MAX, u64::MAX));
    test_index.run_ok(set_simulated_usage(0, 0));
    assert_eq!(test_index.view().simulated_usage().expect("in-memory read"), Usage::default());
    put_inline(&mut test_index, bucket, "b", 2, 90);
    assert_eq!(bucket_account_and_cell_usage(&test_index, bucket), [usage(100, 2); 3]);
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn blob_of_closed_epoch_cannot_be_committed() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let late_put = test_index.build_chunked_put(bucket, "k", 1, 100);
    let blob = BlobId { epoch: test_index.upload_epoch, number: 1 };
    test_index.open_new_upload_epoch();
    assert!(!test_index.view().is_upload_epoch_open(blob.epoch).expect("in-memory read"));
    assert_eq!(test_index.run_rejected(Command::PutObject(late_put)), Rejection::UploadEpochClosed { blob });
    test_index.run_ok(Command::OpenUploadEpoch { node: NodeId(2) });
    put_chunked(&mut test_index, bucket, "k", 1, 100);
}

#[test]
fn blob_can_be_committed_only_once() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let put = test_index.build_chunked_put(bucket, "k", 1, 100);
    test_index.run_ok(Command::PutObject(put.clone()));
    let rejection = test_index.run_rejected(Command::PutObject(PutObject { key: "other".into(), ..put }));
    assert_eq!(rejection, Rejection::UploadEpochClosed { blob: BlobId { epoch: test_index.upload_epoch, number: 1 } });
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn length_mismatch_is_rejected() {
    let (mut test_index, bucket) = index_with_bucket("b");
    for put in [test_index.build_chunked_put(bucket, "k", 1, 100), test_index.build_inline_put(bucket, "k", 1, 100)] {
        let wrong_length = PutObject { len: 99, ..put };
        assert_eq!(test_index.run_rejected(Command::PutObject(wrong_length)), Rejection::BadDigest);
    }
}

#[test]
fn time_is_monotonic_despite_proposer_clock() {
    let (mut test_index, bucket) = index_with_bucket("b");
    test_index.time = Timestamp(START_TIME.0 + 1_000);
    put_inline(&mut test_index, bucket, "k", 1, 1);
    test_index.time = START_TIME;
    let response = put_inline(&mut test_index, bucket, "k", 2, 1);
    assert_eq!(response, CommandResponse::ObjectPut { etag: etag(2), modified_at: Timestamp(START_TIME.0 + 1_000) });
}

#[test]
fn deleted_bucket_rejects_writes() {
    let (mut test_index, bucket) = index_with_bucket("b");
    test_index.run_ok(delete_bucket(bucket, "b"));
    let late_put = test_index.build_inline_put(bucket, "k", 1, 1);
    assert_eq!(test_index.run_rejected(Command::PutObject(late_put)), Rejection::NoSuchBucket);
    assert_eq!(test_index.run_rejected(delete_objects(bucket, &["k"])), Rejection::NoSuchBucket);
    assert_eq!(test_index.run_rejected(create_upload(bucket, "k", upload_id(1))), Rejection::NoSuchBucket);
}

#[test]
fn apply_enforces_request_size_limits() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let oversized_put = test_index.build_chunked_put(bucket, "k", 1, PART_BYTES_MAX + 1);
    let too_large = Rejection::EntityTooLarge { len: PART_BYTES_MAX + 1, max: PART_BYTES_MAX };
    assert_eq!(test_index.run_rejected(Command::PutObject(oversized_put)), too_large);
    put_chunked(&mut test_index, bucket, "k", 1, PART_BYTES_MAX);
    test_index.run_ok(create_upload(bucket, "u", upload_id(1)));

    let part = test_index.build_put_part(bucket, "u", upload_id(1), 1, 1, PART_BYTES_MAX + 1);
    assert_eq!(test_index.run_rejected(part), too_large);
    for number in [0, PART_NUMBER_MAX + 1] {
        let part = test_index.build_put_part(bucket, "u", upload_id(1), number, 1, 5);
        assert_eq!(test_index.run_rejected(part), Rejection::InvalidPart { number });
    }

    let last_part = test_index.build_put_part(bucket, "u", upload_id(1), PART_NUMBER_MAX, 1, 5);
    test_index.run_ok(last_part);
    let keys = vec!["k"; DELETE_COMMAND_KEYS_MAX + 1];
    let count = DELETE_COMMAND_KEYS_MAX as u64 + 1;
    let max = DELETE_COMMAND_KEYS_MAX as u64;
    assert_eq!(
        test_index.run_rejected(delete_objects(bucket, &keys)),
        Rejection::TooManyKeysInBatch { keys: count, max }
    );
    test_index.run_ok(delete_objects(bucket, &keys[1..]));
    consistency::assert_consistent(&test_index.store);
}

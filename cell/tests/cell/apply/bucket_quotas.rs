//! Tests the quotas of buckets: which writes they limit, and that they survive copies and rewinds.

use super::{
    bucket_id, create_versioned_bucket, index_with_bucket, index_with_undo_log_and_bucket,
    moves::{AccountCopier, target_cell},
    put_chunked, put_inline,
};
use bulkhead_cell_index::{
    command::{BucketChange, CapacityDimension, Command, Rejection},
    feed::RowChange,
    format::{self, V16},
    keys,
    move_state::ImportPage,
    record::{BucketId, Layout, Object, Usage},
    replication::{IncomingVersion, ReplicationCommand},
    version::VersionId,
};
use bulkhead_index_testing::{
    START_TIME, TestIndex, complete_upload, create_upload, delete_bucket, delete_objects,
    undo::{advance_time, run_rewind, whole_account_scope},
    upload_id, usage,
};
use bulkhead_model::api::usage::BucketQuota;

const TEN_BYTES: BucketQuota = BucketQuota { bytes: Some(10), objects: None };
const NOTHING_FITS: BucketQuota = BucketQuota { bytes: Some(0), objects: Some(0) };

fn set_quota(test_index: &mut TestIndex, bucket: BucketId, quota: BucketQuota) {
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Quota(quota) });
}

fn stored_quota(test_index: &TestIndex, bucket: BucketId) -> Option<BucketQuota> {
    keys::buckets::quota(bucket).get(&test_index.store).expect("in-memory read").map(|record| record.0)
}

fn bucket_usage(test_index: &TestIndex, bucket: BucketId) -> Usage {
    test_index.view().bucket_usage(bucket).expect("in-memory read").expect("the bucket exists")
}

fn exceeded(dimension: CapacityDimension, used: u64, max: u64) -> Rejection {
    Rejection::BucketQuotaExceeded { dimension, used, max }
}

#[test]
fn quota_is_exact_and_limits_only_the_growth_of_its_bucket() {
    let (mut test_index, bucket) = index_with_bucket("limited");
    let other_bucket = test_index.create_bucket("other", 1);
    set_quota(&mut test_index, bucket, TEN_BYTES);
    put_inline(&mut test_index, other_bucket, "a", 1, 11);
    put_inline(&mut test_index, bucket, "a", 1, 10);

    let put = test_index.build_inline_put(bucket, "b", 1, 1);
    assert_eq!(test_index.run_rejected(Command::PutObject(put)), exceeded(CapacityDimension::Bytes, 10, 10));

    set_quota(&mut test_index, bucket, NOTHING_FITS);
    put_inline(&mut test_index, bucket, "a", 2, 10);

    set_quota(&mut test_index, bucket, BucketQuota::NONE);
    assert_eq!(stored_quota(&test_index, bucket), None);
    put_inline(&mut test_index, bucket, "b", 1, 1);
}

#[test]
fn parts_count_as_bytes_and_completion_as_an_object() {
    let (mut test_index, bucket) = index_with_bucket("limited");
    set_quota(&mut test_index, bucket, BucketQuota { objects: Some(0), ..TEN_BYTES });
    test_index.run_ok(create_upload(bucket, "k", upload_id(1)));

    let first_part = test_index.build_put_part(bucket, "k", upload_id(1), 1, 1, 10);
    test_index.run_ok(first_part);
    let second_part = test_index.build_put_part(bucket, "k", upload_id(1), 2, 2, 1);
    assert_eq!(test_index.run_rejected(second_part), exceeded(CapacityDimension::Bytes, 10, 10));

    let completion = Command::CompleteUpload(complete_upload(bucket, "k", upload_id(1), &[(1, 1)]));
    assert_eq!(test_index.run_rejected(completion.clone()), exceeded(CapacityDimension::Objects, 0, 0));

    set_quota(&mut test_index, bucket, TEN_BYTES);
    test_index.run_ok(completion);
    assert_eq!(bucket_usage(&test_index, bucket), usage(10, 1));
}

#[test]
fn full_bucket_rejects_replicas_but_accepts_deletions_and_restored_objects() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "limited", 1);
    put_chunked(&mut test_index, bucket, "a", 1, 5);
    set_quota(&mut test_index, bucket, NOTHING_FITS);

    let object = test_index.view().object(bucket, "a").expect("in-memory read").expect("it exists");
    let object = Object { layout: Layout::Segments(test_index.new_segments(5)), ..object };
    let store = |key: &str, version| {
        Command::Replication(ReplicationCommand::StoreVersion { bucket, key: key.into(), version })
    };

    let replica = IncomingVersion::Replica { object: format::encode(&object).into(), body: None };
    assert_eq!(test_index.run_rejected(store("replica", replica)), exceeded(CapacityDimension::Bytes, 5, 0));

    let restored =
        IncomingVersion::Restored { object: format::encode(&object).into(), body: None, started_at: START_TIME };
    test_index.run_ok(store("restored", restored));
    test_index.run_ok(store("replica", IncomingVersion::DeleteMarker(VersionId::new(START_TIME, 9))));
    test_index.run_ok(delete_objects(bucket, &["a", "absent"]));
    assert_eq!(bucket_usage(&test_index, bucket), usage(10, 5));
}

#[test]
fn copy_of_an_account_gets_the_quota_and_the_objects_that_exceed_it() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    let bucket = source.create_bucket("limited", 1);
    put_inline(&mut source, bucket, "a", 1, 20);
    set_quota(&mut source, bucket, TEN_BYTES);

    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);
    copier.catch_up(&source, &mut target);
    let copied_bucket = bucket_id(&target, "limited");
    assert_eq!(stored_quota(&target, copied_bucket), Some(TEN_BYTES));
    assert_eq!(bucket_usage(&target, copied_bucket), usage(20, 1));

    set_quota(&mut source, bucket, BucketQuota::NONE);
    copier.catch_up(&source, &mut target);
    assert_eq!(stored_quota(&target, copied_bucket), None);
}

#[test]
fn importing_even_the_removal_of_bucket_options_needs_format_16() {
    let row = keys::buckets::options(BucketId(1));
    let removal = RowChange { family_index: row.family.index, key: row.key.into(), value: None };
    let page = ImportPage { rows: vec![removal], ..ImportPage::default() };
    assert_eq!(page.required_format(), V16);
}

#[test]
fn rewind_keeps_and_may_exceed_the_quota_and_restores_that_of_a_deleted_bucket() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("limited");
    let deleted_bucket = test_index.create_bucket("deleted", 1);
    set_quota(&mut test_index, deleted_bucket, TEN_BYTES);
    put_inline(&mut test_index, bucket, "a", 1, 5);

    let rewind_point = advance_time(&mut test_index);
    test_index.run_ok(delete_objects(bucket, &["a"]));
    set_quota(&mut test_index, bucket, NOTHING_FITS);
    let tags = BucketChange::Tags(vec![("t".into(), "v".into())]);
    test_index.run_ok(Command::ChangeBucket { bucket, change: tags });
    test_index.run_ok(delete_bucket(deleted_bucket, "deleted"));
    assert_eq!(stored_quota(&test_index, deleted_bucket), None);

    advance_time(&mut test_index);
    run_rewind(&mut test_index, whole_account_scope(rewind_point));
    assert_eq!(bucket_usage(&test_index, bucket), usage(5, 1));
    assert_eq!(stored_quota(&test_index, bucket), Some(NOTHING_FITS));
    assert_eq!(stored_quota(&test_index, bucket_id(&test_index, "deleted")), Some(TEN_BYTES));
}

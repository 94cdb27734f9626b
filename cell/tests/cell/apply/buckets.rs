//! Tests bucket creation and deletion, claims (numbered reservations of bucket names), and the cleanup after a bucket
//! is deleted.
//!
//! `ResolveClaim` resolves a claim that was never confirmed: it reports whether a bucket was created under the claim.
//! If not, the claim is fenced, so that it can no longer create the bucket.

use super::{index_with_bucket, put_inline};
use bulkhead_cell_index::{
    bookkeeping::OutboxMessage,
    command::{Command, CommandResponse, Rejection},
    keys,
};
use bulkhead_cell_limits::DELETED_BUCKET_ROWS_PER_COMMAND;
use bulkhead_index_testing::{
    TestIndex, account, consistency, create_bucket, create_upload, delete_bucket, delete_objects, upload_id, usage,
};
use bulkhead_model::ClaimId;

fn resolve_claim(name: &str, claim: u64) -> Command {
    Command::ResolveClaim { name: name.into(), claim: ClaimId(claim) }
}

#[test]
fn duplicate_bucket_name_is_rejected() {
    let mut test_index = TestIndex::new();
    test_index.create_bucket("b", 1);
    assert_eq!(test_index.run_rejected(create_bucket("b", 1, 2)), Rejection::BucketAlreadyOwnedByYou);
    assert_eq!(test_index.run_rejected(create_bucket("b", 2, 2)), Rejection::BucketAlreadyExists);
    assert_eq!(test_index.run_rejected(create_bucket("c", 9, 2)), Rejection::NoSuchAccount);
}

#[test]
fn only_empty_bucket_is_deleted_and_its_name_released() {
    let (mut test_index, bucket) = index_with_bucket("b");
    put_inline(&mut test_index, bucket, "k", 1, 3);
    assert_eq!(test_index.run_rejected(delete_bucket(bucket, "b")), Rejection::BucketNotEmpty);
    test_index.run_ok(delete_objects(bucket, &["k"]));
    assert_eq!(test_index.run_ok(delete_bucket(bucket, "b")), CommandResponse::BucketDeleted);
    assert_eq!(test_index.run_rejected(delete_bucket(bucket, "b")), Rejection::NoSuchBucket);

    let message = OutboxMessage::ReleaseName { name: "b".into(), claim: ClaimId(1) };
    assert_eq!(test_index.view().outbox_messages(10).expect("in-memory read"), vec![(1, message)]);
    for _ in 0..2 {
        test_index.run_ok(Command::AcknowledgeOutbox { sequence: 1 });
    }

    assert_eq!(test_index.view().outbox_messages(10).expect("in-memory read"), vec![]);
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn recreated_bucket_gets_new_id() {
    let (mut test_index, first_bucket) = index_with_bucket("b");
    test_index.run_ok(delete_bucket(first_bucket, "b"));
    let CommandResponse::BucketCreated { bucket } = test_index.run_ok(create_bucket("b", 2, 2)) else {
        panic!("expected BucketCreated")
    };
    assert_ne!(first_bucket, bucket);
    assert_eq!(test_index.run_rejected(delete_bucket(first_bucket, "b")), Rejection::NoSuchBucket);
}

#[test]
fn claim_resolved_without_bucket_is_fenced_permanently() {
    let mut test_index = TestIndex::new();
    assert_eq!(test_index.run_ok(resolve_claim("b", 5)), CommandResponse::ClaimResolved { bucket_exists: false });
    for claim in [4, 5] {
        assert_eq!(test_index.run_rejected(create_bucket("b", 1, claim)), Rejection::ClaimFenced);
    }
    test_index.run_ok(create_bucket("b", 1, 6));
    assert_eq!(test_index.run_ok(resolve_claim("b", 6)), CommandResponse::ClaimResolved { bucket_exists: true });
    assert_eq!(test_index.run_ok(resolve_claim("b", 5)), CommandResponse::ClaimResolved { bucket_exists: false });
}

#[test]
fn older_claim_does_not_lower_fence() {
    let mut test_index = TestIndex::new();
    test_index.run_ok(resolve_claim("b", 5));
    test_index.run_ok(resolve_claim("b", 3));
    assert_eq!(test_index.run_rejected(create_bucket("b", 1, 4)), Rejection::ClaimFenced);
}

#[test]
fn claim_of_deleted_bucket_is_fenced() {
    let (mut test_index, bucket) = index_with_bucket("b");
    test_index.run_ok(delete_bucket(bucket, "b"));
    assert_eq!(test_index.run_rejected(create_bucket("b", 1, 1)), Rejection::ClaimFenced);
    assert_eq!(test_index.run_ok(resolve_claim("b", 1)), CommandResponse::ClaimResolved { bucket_exists: false });
}

#[test]
fn buckets_per_account_are_limited() {
    let mut test_index = TestIndex::new();
    let max = bulkhead_cell_limits::BUCKETS_PER_ACCOUNT_MAX;
    for n in 0..max {
        test_index.create_bucket(&format!("b{n}"), 1);
    }
    assert_eq!(test_index.run_rejected(create_bucket("one-more", 1, 1)), Rejection::TooManyBuckets { used: max, max });
    test_index.create_bucket("one-more", 2);
}

#[test]
fn uploads_of_deleted_bucket_are_removed_incrementally() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let rows = 3 * DELETED_BUCKET_ROWS_PER_COMMAND as u64;
    for n in 0..rows / 2 {
        test_index.run_ok(create_upload(bucket, "k", upload_id(n)));
        let part = test_index.build_put_part(bucket, "k", upload_id(n), 1, 1, 10);
        test_index.run_ok(part);
    }

    test_index.run_ok(delete_bucket(bucket, "b"));
    let totals = test_index.view().account_totals(account(1)).expect("in-memory read");
    assert_eq!((totals.usage, totals.upload_count), (usage(0, 0), 0));

    let mut previous_garbage_rows = 0;
    for _ in 0..4 {
        test_index.open_new_upload_epoch();
        let garbage_rows = test_index.store.len(keys::garbage::FAMILY);
        assert!(garbage_rows - previous_garbage_rows <= DELETED_BUCKET_ROWS_PER_COMMAND);
        previous_garbage_rows = garbage_rows;
    }

    assert_eq!(previous_garbage_rows as u64, rows / 2);
    for family in [keys::parts::FAMILY, keys::uploads::FAMILY] {
        assert!(test_index.store.is_empty(family), "{}", family.name);
    }

    assert_eq!(
        test_index.store.len(keys::blobs::FAMILY),
        previous_garbage_rows,
        "every part's blob must have been released"
    );

    assert_eq!(
        keys::meta::cell_state().get(&test_index.store).expect("in-memory read").expect("written").deleted_bucket_count,
        0
    );
    consistency::assert_consistent(&test_index.store);
}

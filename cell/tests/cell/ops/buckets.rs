//! Tests that a bucket belongs to one account, and that a node's stale cached record of a bucket is harmless.

use super::harness::{TestCell, delete_request, get_request, test_data};
use bulkhead_cell_index::{
    command::{BucketChange, Rejection},
    record::AccountSettingsRecord,
};
use bulkhead_cell_ops::{
    OpError, bucket_quota, change_bucket, create_bucket, delete_bucket, delete_object, head_bucket, head_object,
    list_buckets,
};
use bulkhead_index_testing::{self as testing, account, put_settings};
use bulkhead_model::api::usage::BucketQuota;
use bulkhead_s3::Call;

#[tokio::test(flavor = "multi_thread")]
async fn recreated_bucket_accepts_writes_through_nodes_with_stale_cache() {
    let cell = TestCell::start().await;
    for round in 0..5 {
        cell.create_bucket("bucket").await;
        for node_index in 0..3 {
            cell.put(node_index, "key", test_data(20)).await.expect("every node finds the bucket");
        }

        let request = delete_bucket::Request { bucket: "bucket".into() };
        let not_empty_result = delete_bucket::run(cell.node(round), &cell.root_caller(1), request.clone()).await;
        assert!(matches!(not_empty_result, Err(OpError::Rejected(Rejection::BucketNotEmpty))), "{not_empty_result:?}");

        let delete_object_request = delete_request("key", Default::default());
        delete_object::run(cell.node(round), &cell.root_caller(1), delete_object_request).await.expect("deleted");
        let caller = cell.root_caller(1);
        delete_bucket::run(cell.node(round), &caller, request.clone()).await.expect("empty");
        delete_bucket::run(cell.node(round + 1), &caller, request)
            .await
            .expect("the retry returns the recorded outcome");

        let result = cell.put(round + 1, "key", test_data(20)).await;
        assert!(matches!(result, Err(OpError::Rejected(Rejection::NoSuchBucket))), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_name_belongs_to_one_account() {
    let cell = TestCell::start_with_bucket().await;
    cell.create_bucket("another").await;

    let create = |account_number, name: &str| {
        let request = create_bucket::Request { bucket: name.into(), location: None, initial_settings: Vec::new() };
        let caller = cell.root_caller(account_number);
        let node = cell.node(2);
        async move { create_bucket::run(node, &caller, request).await }
    };

    let same_account_result = create(1, "bucket").await;
    assert!(
        matches!(same_account_result, Err(OpError::Rejected(Rejection::BucketAlreadyOwnedByYou))),
        "{same_account_result:?}"
    );

    let other_account_result = create(2, "bucket").await;
    assert!(
        matches!(other_account_result, Err(OpError::Rejected(Rejection::BucketAlreadyExists))),
        "{other_account_result:?}"
    );

    let invalid_name_result = create(1, "Not A Bucket").await;
    assert!(matches!(invalid_name_result, Err(OpError::InvalidBucketName(_))), "{invalid_name_result:?}");

    let head_bucket_as = |account_number| {
        let caller = cell.root_caller(account_number);
        let node = cell.node(1);
        async move {
            head_bucket::run(node, &caller, head_bucket::Request { call: Call::HeadBucket, bucket: "bucket".into() })
                .await
        }
    };

    assert!(head_bucket_as(1).await.is_ok());
    assert!(matches!(head_bucket_as(2).await, Err(OpError::AccessDenied(_))));

    let list_names = |account_number, max, after: Option<&str>| {
        let request = list_buckets::Request { prefix: None, start_after: after.map(str::to_owned), entries_max: max };
        let caller = cell.root_caller(account_number);
        let node = cell.node(1);
        async move {
            let page = list_buckets::run(node, &caller, request).await.expect("listed");
            (page.buckets.into_iter().map(|bucket| bucket.name).collect::<Vec<_>>(), page.next_marker)
        }
    };

    assert_eq!(list_names(1, None, None).await, (vec!["another".to_owned(), "bucket".to_owned()], None));
    assert_eq!(list_names(1, Some(1), None).await, (vec!["another".to_owned()], Some("another".to_owned())));
    assert_eq!(list_names(1, Some(1), Some("another")).await, (vec!["bucket".to_owned()], None));
    assert_eq!(list_names(2, None, None).await, (vec![], None));
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_needs_the_owner() {
    let cell = TestCell::start_with_bucket().await;
    let quota = BucketQuota { bytes: Some(1), objects: None };

    let result = bucket_quota::set(cell.node(0), &cell.root_caller(2), "bucket", quota).await;
    assert!(matches!(result, Err(OpError::AccessDenied(_))), "{result:?}");
    assert_eq!(bucket_quota::get(cell.node(0), &cell.root_caller(1), "bucket").await.ok(), Some(BucketQuota::NONE));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_bucket_creation_releases_name_immediately() {
    let cell = TestCell::start().await;
    let settings = AccountSettingsRecord { buckets_max: Some(1), version: 1, ..AccountSettingsRecord::default() };

    cell.execute(put_settings(1, settings)).await;
    cell.create_bucket("first").await;

    let create = |account_number| {
        let request = create_bucket::Request { bucket: "second".into(), location: None, initial_settings: Vec::new() };
        let node = cell.node(1);
        let caller = cell.root_caller(account_number);
        async move { create_bucket::run(node, &caller, request).await }
    };

    let over_quota_result = create(1).await;
    assert!(
        matches!(over_quota_result, Err(OpError::Rejected(Rejection::TooManyBuckets { .. }))),
        "{over_quota_result:?}"
    );

    let other_account_result = create(2).await;
    assert!(other_account_result.is_ok(), "the name is free: {other_account_result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn suspended_account_denies_callers_allowed_by_policy() {
    let cell = TestCell::start_with_bucket().await;
    cell.put(0, "key", test_data(20)).await.expect("the owner can write");

    let policy = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{}"}},"Action":"s3:GetObject","Resource":"arn:aws:s3:::bucket/*"}}}}"#,
        account(2)
    );

    let change = change_bucket::Request {
        call: Call::PutBucketPolicy,
        bucket: "bucket".into(),
        change: BucketChange::Policy(Some(policy)),
    };

    change_bucket::run(cell.node(0), &cell.root_caller(1), change).await.expect("a good policy");
    let read = async || head_object::run(cell.node(1), &cell.root_caller(2), get_request("key")).await.map(|_| ());
    assert!(read().await.is_ok(), "the policy allows it");

    let settings = AccountSettingsRecord { is_suspended: true, version: 1, ..AccountSettingsRecord::default() };
    cell.execute(put_settings(1, settings)).await;
    assert!(matches!(read().await, Err(OpError::AccessDenied(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn name_minio_is_reserved_but_an_existing_bucket_keeps_it() {
    let cell = TestCell::start().await;
    let create = |account_number| {
        let request = create_bucket::Request { bucket: "minio".into(), location: None, initial_settings: Vec::new() };
        let node = cell.node(0);
        let caller = cell.root_caller(account_number);
        async move { create_bucket::run(node, &caller, request).await }
    };
    assert!(matches!(create(1).await, Err(OpError::InvalidBucketName(_))));

    cell.execute(testing::create_bucket("minio", 1, 1)).await;

    assert!(matches!(create(1).await, Err(OpError::Rejected(Rejection::BucketAlreadyOwnedByYou))));
    assert!(matches!(create(2).await, Err(OpError::InvalidBucketName(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_bucket_is_created_private_with_cors_and_without_public_access_block() {
    let cell = TestCell::start().await;
    let node = cell.node(0).clone().with_standalone(true);
    let caller = cell.root_caller(1);
    let request = create_bucket::Request { bucket: "bucket".into(), location: None, initial_settings: Vec::new() };
    create_bucket::run(&node, &caller, request).await.expect("a new bucket");

    let view = node.index.linearizable_view(caller.deadline).await.expect("a quorum");
    let bucket = view.bucket("bucket").expect("readable").expect("created");
    let access = view.bucket_access(bucket.id).expect("readable");
    assert!(access.public_access_block.is_none() && access.policy.is_none());
    assert_eq!(view.cors(bucket.id).expect("readable")[0].allowed_origins, ["*"]);
}

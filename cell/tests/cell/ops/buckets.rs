//! Buckets belong to one account, and a node's stale record of a bucket does no harm.

use super::harness::{TestCell, bytes, delete_request, get_request, until};
use bulkhead_cell_index::{
    command::{BucketChange, Command, Refusal},
    index::Origin,
    record::Settings,
    testing::account,
};
use bulkhead_cell_ops::{
    OpError, change_bucket, create_bucket, delete_bucket, delete_object, head_bucket, head_object, list_buckets,
};
use bulkhead_s3::Call;

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_created_anew_takes_writes_through_nodes_that_knew_the_old_one() {
    let cell = TestCell::start().await;
    for round in 0..5 {
        cell.bucket("bucket").await;
        for n in 0..3 {
            cell.put(n, "key", bytes(20)).await.expect("the bucket is there for every node");
        }
        let request = delete_bucket::Request { bucket: "bucket".into() };
        let full = delete_bucket::run(cell.node(round), &cell.caller(1), request.clone()).await;
        assert!(matches!(full, Err(OpError::Refused(Refusal::BucketNotEmpty))), "{full:?}");
        let object = delete_request("key", Default::default());
        delete_object::run(cell.node(round), &cell.caller(1), object).await.expect("deleted");
        let caller = cell.caller(1);
        delete_bucket::run(cell.node(round), &caller, request.clone()).await.expect("empty");
        delete_bucket::run(cell.node(round + 1), &caller, request).await.expect("the recorded outcome");
        let gone = cell.put(round + 1, "key", bytes(20)).await;
        assert!(matches!(gone, Err(OpError::Refused(Refusal::NoSuchBucket))), "{gone:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_one_accounts() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    cell.bucket("another").await;
    let create = |n, name: &str| {
        let request = create_bucket::Request { bucket: name.into(), location: None, changes: Vec::new() };
        let caller = cell.caller(n);
        let node = cell.node(2);
        async move { create_bucket::run(node, &caller, request).await }
    };
    let own = create(1, "bucket").await;
    assert!(matches!(own, Err(OpError::Refused(Refusal::BucketAlreadyOwnedByYou))), "{own:?}");
    let others = create(2, "bucket").await;
    assert!(matches!(others, Err(OpError::Refused(Refusal::BucketAlreadyExists))), "{others:?}");
    let invalid = create(1, "Not A Bucket").await;
    assert!(matches!(invalid, Err(OpError::InvalidBucketName(_))), "{invalid:?}");

    let head = |n| {
        let caller = cell.caller(n);
        let node = cell.node(1);
        async move {
            head_bucket::run(node, &caller, head_bucket::Request { call: Call::HeadBucket, bucket: "bucket".into() })
                .await
        }
    };
    assert!(head(1).await.is_ok());
    assert!(matches!(head(2).await, Err(OpError::AccessDenied(_))));

    let names = |n, max, after: Option<&str>| {
        let request = list_buckets::Request { prefix: None, after: after.map(str::to_owned), max };
        let caller = cell.caller(n);
        let node = cell.node(1);
        async move {
            let page = list_buckets::run(node, &caller, request).await.expect("listed");
            (page.buckets.into_iter().map(|bucket| bucket.name).collect::<Vec<_>>(), page.next)
        }
    };
    assert_eq!(names(1, None, None).await, (vec!["another".to_owned(), "bucket".to_owned()], None));
    assert_eq!(names(1, Some(1), None).await, (vec!["another".to_owned()], Some("another".to_owned())));
    assert_eq!(names(1, Some(1), Some("another")).await, (vec!["bucket".to_owned()], None));
    assert_eq!(names(2, None, None).await, (vec![], None));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_bucket_that_was_refused_is_free_at_once() {
    let cell = TestCell::start().await;
    let settings = Settings { buckets: Some(1), version: 1, ..Settings::default() };
    until("all nodes read the new format", &cell.nodes[0], || cell.nodes[0].version() > 1).await;
    let command = Command::PutSettings { account: account(1), settings };
    let told = cell.node(0).index.execute(Origin::default(), command, cell.caller(1).deadline).await;
    told.expect("executed").expect("the account is here");
    cell.bucket("first").await;
    let create = |n| {
        let request = create_bucket::Request { bucket: "second".into(), location: None, changes: Vec::new() };
        let node = cell.node(1);
        let caller = cell.caller(n);
        async move { create_bucket::run(node, &caller, request).await }
    };
    let refused = create(1).await;
    assert!(matches!(refused, Err(OpError::Refused(Refusal::TooManyBuckets { .. }))), "{refused:?}");
    let others = create(2).await;
    assert!(others.is_ok(), "the name is free: {others:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_account_is_closed_to_those_whom_its_policies_allow() {
    let cell = TestCell::start().await;
    until("all nodes read policies", &cell.nodes[0], || cell.nodes[0].version() >= 5).await;
    cell.bucket("bucket").await;
    cell.put(0, "key", bytes(20)).await.expect("its own");
    let policy = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{}"}},"Action":"s3:GetObject","Resource":"arn:aws:s3:::bucket/*"}}}}"#,
        account(2)
    );
    let change = change_bucket::Request {
        call: Call::PutBucketPolicy,
        bucket: "bucket".into(),
        change: BucketChange::Policy(Some(policy)),
    };
    change_bucket::run(cell.node(0), &cell.caller(1), change).await.expect("a good policy");
    let read = async || head_object::run(cell.node(1), &cell.caller(2), get_request("key")).await.map(|_| ());
    assert!(read().await.is_ok(), "the policy allows it");
    let settings = Settings { suspended: true, version: 1, ..Settings::default() };
    let command = Command::PutSettings { account: account(1), settings };
    let told = cell.node(0).index.execute(Origin::default(), command, cell.caller(1).deadline).await;
    told.expect("executed").expect("the account is here");
    assert!(matches!(read().await, Err(OpError::AccessDenied(_))));
}

//! Deduplication and copies by reference, in situations that a client cannot arrange.

use super::harness::{TestCell, delete_request, until};
use bulkhead_cell_index::{
    command::{BucketChange, Command, Condition},
    index::Origin,
    keys,
    record::Object,
};
use bulkhead_cell_limits::dedup::BATCH_BYTES;
use bulkhead_cell_ops::{
    body::{Body, Stated},
    copy_object, delete_object, put_object,
};
use bulkhead_service::Env;
use bytes::Bytes;
use futures::{StreamExt as _, stream};

fn random(len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    Env::for_tests(1).rng.fill(&mut bytes);
    bytes.into()
}

async fn record(cell: &TestCell, key: &str) -> Object {
    let view = cell.node(0).index.read(cell.caller(1).deadline).await.expect("a quorum");
    let bucket = view.bucket("bucket").expect("readable").expect("the bucket exists");
    view.object(bucket.id, key).expect("readable").expect("the object exists")
}

async fn deduplicating() -> TestCell {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    let node = cell.node(0);
    let caller = cell.caller(1);
    let view = node.index.read(caller.deadline).await.expect("a quorum");
    let bucket = view.bucket("bucket").expect("readable").expect("the bucket exists").id;
    let command = Command::ChangeBucket { bucket, change: BucketChange::Deduplication { enabled: true } };
    node.index.execute(Origin::default(), command, caller.deadline).await.expect("executed").expect("accepted");
    let setting = || keys::buckets::deduplication(bucket).get(node.index.local().reader()).expect("readable");
    until("the node applies the setting", &cell.nodes[0], || setting().is_some()).await;
    cell
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_stores_its_bytes_again_if_their_pack_is_released_meanwhile() {
    let cell = deduplicating().await;
    let data = random(4 * BATCH_BYTES as usize);
    cell.put(0, "old", data.clone()).await.expect("stored");
    assert!(record(&cell, "old").await.manifest.is_some());
    // The first batches have been matched by the time that the last byte is requested.
    let node = cell.node(0).clone();
    let caller = cell.caller(1);
    let last = data.slice(data.len() - 1..);
    let end = stream::once(async move {
        delete_object::run(&node, &caller, delete_request("old", Condition::default())).await.expect("deleted");
        Ok(last)
    });
    let stream = stream::iter([Ok(data.slice(..data.len() - 1))]).chain(end).boxed();
    let body = Body { stream, len: Some(data.len() as u64), stated: Stated::default() };
    let request = put_object::Request::new("bucket".into(), "new".into(), body);
    put_object::run(cell.node(0), &cell.caller(1), request).await.expect("stored");
    assert_eq!(record(&cell, "new").await.manifest, None);
    assert!(cell.get(1, "new").await.expect("readable") == data);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_shares_bytes_only_when_every_node_reads_the_format() {
    for (cell, is_shared) in [(TestCell::start_with_older_node(13).await, false), (TestCell::start().await, true)] {
        cell.bucket("bucket").await;
        cell.put(0, "source", random(100_000)).await.expect("stored");
        let source = copy_object::Source { bucket: "bucket".into(), key: "source".into(), ..Default::default() };
        let copy = copy_object::Request { source, bucket: "bucket".into(), key: "copy".into(), ..Default::default() };
        copy_object::run(cell.node(0), &cell.caller(1), copy).await.expect("copied");
        assert_eq!(record(&cell, "copy").await.layout == record(&cell, "source").await.layout, is_shared);
        assert!(cell.get(2, "copy").await.expect("readable") == random(100_000));
    }
}

//! Tests deduplication and copies by reference, in situations that a client cannot set up.

use super::harness::{TestCell, delete_request, wait_until};
use bulkhead_cell_index::{
    command::{BucketChange, Command, WriteCondition},
    index::RequestMetadata,
    keys,
    record::Object,
};
use bulkhead_cell_limits::dedup::LOOKUP_BATCH_BYTES;
use bulkhead_cell_ops::{
    NodeContext,
    body::{Body, DeclaredDigests},
    copy_object, delete_object,
    memory_budget::{MemoryBudget, MemoryBudgets},
    put_object,
};
use bulkhead_service::Env;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use std::time::Duration;

fn random_bytes(len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    Env::for_tests(1).rng.fill(&mut bytes);
    bytes.into()
}

async fn object_record(cell: &TestCell, key: &str) -> Object {
    let view = cell.node(0).index.linearizable_view(cell.root_caller(1).deadline).await.expect("a quorum");
    let bucket = view.bucket("bucket").expect("readable").expect("the bucket exists");
    view.object(bucket.id, key).expect("readable").expect("the object exists")
}

async fn start_deduplicating_cell() -> TestCell {
    let cell = TestCell::start_with_bucket().await;
    let node = cell.node(0);
    let caller = cell.root_caller(1);
    let view = node.index.linearizable_view(caller.deadline).await.expect("a quorum");
    let bucket = view.bucket("bucket").expect("readable").expect("the bucket exists").id;
    let command = Command::ChangeBucket { bucket, change: BucketChange::Deduplication { enabled: true } };
    node.index
        .execute(RequestMetadata::default(), command, caller.deadline)
        .await
        .expect("executed")
        .expect("accepted");

    let setting = || keys::buckets::deduplication(bucket).get(node.index.local_view().reader()).expect("readable");
    wait_until("the node applies the setting", &cell.nodes[0], || setting().is_some()).await;
    cell
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_stores_own_data_if_pack_with_duplicate_data_is_released() {
    let cell = start_deduplicating_cell().await;
    let data = random_bytes(4 * LOOKUP_BATCH_BYTES as usize);
    cell.put(0, "old", data.clone()).await.expect("stored");
    assert!(object_record(&cell, "old").await.manifest.is_some());

    // Delete the old object when the cell reads the last byte of the upload's body. By then, deduplication has found
    // that the old object's pack already holds the earlier bytes of the upload.
    let node = cell.node(0).clone();
    let caller = cell.root_caller(1);
    let last_byte = data.slice(data.len() - 1..);
    let final_byte_stream = stream::once(async move {
        delete_object::run(&node, &caller, delete_request("old", WriteCondition::default())).await.expect("deleted");
        Ok(last_byte)
    });

    let stream = stream::iter([Ok(data.slice(..data.len() - 1))]).chain(final_byte_stream).boxed();
    let body = Body { stream, len: Some(data.len() as u64), declared_digests: DeclaredDigests::default() };
    let request = put_object::Request::new("bucket".into(), "new".into(), body);
    put_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("stored");
    assert_eq!(object_record(&cell, "new").await.manifest, None);
    assert!(cell.get(1, "new").await.expect("readable") == data);
}

#[tokio::test(flavor = "multi_thread")]
async fn overwrite_does_not_match_packs_that_were_released_after_it_began() {
    let cell = start_deduplicating_cell().await;
    let data = random_bytes(2 * LOOKUP_BATCH_BYTES as usize);
    cell.put(0, "key", data.clone()).await.expect("stored");

    let node = cell.node(0).clone();
    let caller = cell.root_caller(1);
    let frame = data.clone();
    let stream = stream::once(async move {
        delete_object::run(&node, &caller, delete_request("key", WriteCondition::default())).await.expect("deleted");
        node.index.linearizable_view(caller.deadline).await.expect("a quorum");
        Ok(frame)
    });

    let len = Some(data.len() as u64);
    let body = Body { stream: stream.boxed(), len, declared_digests: DeclaredDigests::default() };
    let request = put_object::Request::new("bucket".into(), "key".into(), body);
    put_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("stored");
    assert!(object_record(&cell, "key").await.manifest.is_some(), "the data was copied out of a released pack");
    assert!(cell.get(1, "key").await.expect("readable") == data);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_deduplicated_upload_releases_its_memory_and_still_finds_duplicates() {
    const BUDGET_BYTES: u32 = 16 << 20;
    let cell = start_deduplicating_cell().await;
    let data = random_bytes(3 * LOOKUP_BATCH_BYTES as usize);
    cell.put(0, "start", data.slice(..data.len() / 4)).await.expect("stored");

    // Before each frame, the client waits until another request has got all the memory.
    let incoming = MemoryBudget::without_small_body_reserve(BUDGET_BYTES.into());
    let budget = incoming.clone().with_timeout(Duration::from_secs(60));
    let frames: Vec<Bytes> = data.chunks(900_001).map(|frame| data.slice_ref(frame)).collect();
    let stream = stream::iter(frames).then(move |frame| {
        let budget = budget.clone();
        async move {
            drop(budget.acquire(BUDGET_BYTES).await.expect("the upload releases its memory"));
            Ok(frame)
        }
    });

    let memory_budgets = MemoryBudgets { incoming, ..cell.node(0).memory_budgets.clone() };
    let node = NodeContext { memory_budgets, ..cell.node(0).clone() };
    let len = Some(data.len() as u64);
    let body = Body { stream: stream.boxed(), len, declared_digests: DeclaredDigests::default() };
    let request = put_object::Request::new("bucket".into(), "slow".into(), body);
    put_object::run(&node, &cell.root_caller(1), request).await.expect("stored");

    let first_source = |object: Object| object.runs(0..1)[0].source.map(|source| source.segment.blob);
    assert_eq!(first_source(object_record(&cell, "slow").await), first_source(object_record(&cell, "start").await));
    assert!(cell.get(1, "slow").await.expect("readable") == data);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_shares_the_bytes_of_its_source() {
    let cell = TestCell::start_with_bucket().await;
    cell.put(0, "source", random_bytes(100_000)).await.expect("stored");
    let source = copy_object::SourceObject { bucket: "bucket".into(), key: "source".into(), ..Default::default() };
    let copy = copy_object::Request { source, bucket: "bucket".into(), key: "copy".into(), ..Default::default() };
    copy_object::run(cell.node(0), &cell.root_caller(1), copy).await.expect("copied");
    assert_eq!(object_record(&cell, "copy").await.layout, object_record(&cell, "source").await.layout);
    assert!(cell.get(2, "copy").await.expect("readable") == random_bytes(100_000));
}

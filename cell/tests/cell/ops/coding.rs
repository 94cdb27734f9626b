//! Tests that run the erasure coding jobs one step at a time, on nine nodes that each hold one shard of a chunk.

use super::{
    harness::{TestCell, delete_request, test_data, wait_until},
    jobs::job_context,
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::command::WriteCondition;
use bulkhead_cell_jobs::{
    Job, JobContext,
    coding::{ErasureCodingJob, FullCopyReclaimer, IndexLayoutLookup},
    garbage::GarbageCollector,
    repair::Repair,
};
use bulkhead_cell_ops::delete_object;
use bulkhead_model::{
    erasure::{ErasureConfig, ErasureScheme},
    raw_space::RawSpaceBudget,
};
use std::{sync::Arc, time::Duration};

const SCHEME: ErasureScheme = ErasureScheme::FivePlusFour;

/// Returns the sorted ids of the full chunk copies, and those of the shards, on all nodes.
fn stored_copies_and_shards(cell: &TestCell) -> (Vec<ChunkId>, Vec<ChunkId>) {
    let mut chunk_ids: Vec<_> =
        cell.nodes.iter().flat_map(|node| node.context.chunks.local_store().list_page(None, 1_000)).collect();
    chunk_ids.sort_unstable();
    chunk_ids.into_iter().partition(|id| id.as_shard().is_none())
}

fn delete_chunk(cell: &TestCell, id: ChunkId) {
    for node in &cell.nodes {
        node.context.chunks.local_store().free_chunks(&[id]);
    }
}

/// Creates a job on every node and runs one step of it. This is done twice, so that in the second round all nodes act
/// on what the leader decided in the first. Returns the errors.
async fn step_job_on_all_nodes<J: Job>(cell: &TestCell, create_job: impl Fn(JobContext) -> J) -> Vec<String> {
    let mut errors = Vec::new();
    for node in cell.nodes.iter().chain(&cell.nodes) {
        node.context.index.linearizable_view(cell.root_caller(1).deadline).await.expect("caught up");
        let cx = job_context(node);
        cx.stats.coding_scheme.get_or_init(|| SCHEME);
        errors.extend(create_job(cx).step().await.err().map(|error| error.to_string()));
    }
    errors
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_freed_only_after_grace_period_if_all_shards_exist() {
    let cell =
        TestCell::start_erasure_coded(ErasureConfig { scheme: SCHEME, coding_delay_seconds: 0, blob_bytes_min: 1 })
            .await;
    for node in &cell.nodes {
        node.context.chunks.set_layout_source(Arc::new(IndexLayoutLookup(node.context.index.clone())));
    }

    cell.create_bucket("bucket").await;
    let body = test_data(cell.node(0).chunking.chunk_bytes as usize * 3 / 2);
    cell.put(0, "damaged", body.clone()).await.expect("stored");
    wait_until("all copies are made", &cell.nodes[0], || stored_copies_and_shards(&cell).0.len() == 6).await;

    let lost_chunk = stored_copies_and_shards(&cell).0[5];
    delete_chunk(&cell, lost_chunk);
    cell.put(0, "intact", body.clone()).await.expect("stored");
    wait_until("all copies are made", &cell.nodes[0], || stored_copies_and_shards(&cell).0.len() == 9).await;

    let create_coding_job = |cx: JobContext| {
        ErasureCodingJob::new(cx.clone(), cx.chunks.node(), RawSpaceBudget::new(SCHEME, 1 << 40), 1 << 30)
    };
    let errors = step_job_on_all_nodes(&cell, create_coding_job).await;
    assert!(!errors.is_empty() && errors.iter().all(|error| error.contains(&lost_chunk.to_string())), "{errors:?}");
    step_job_on_all_nodes(&cell, |cx| {
        FullCopyReclaimer::new(JobContext { grace_period: Duration::from_secs(3_600), ..cx }, SCHEME)
    })
    .await;
    let (copies, shards) = stored_copies_and_shards(&cell);
    assert_eq!((copies.len(), shards.len()), (9, 27), "the grace period has not passed");

    delete_chunk(
        &cell,
        *shards.iter().rfind(|shard| shard.blob != lost_chunk.blob).expect("the intact blob has shards"),
    );
    step_job_on_all_nodes(&cell, |cx| FullCopyReclaimer::new(cx, SCHEME)).await;
    assert_eq!(stored_copies_and_shards(&cell).0, copies, "a shard is missing");
    step_job_on_all_nodes(&cell, |cx| Repair::new(cx, None)).await;
    step_job_on_all_nodes(&cell, |cx| FullCopyReclaimer::new(cx, SCHEME)).await;

    assert_eq!(
        stored_copies_and_shards(&cell),
        (vec![ChunkId { index: 0, ..lost_chunk }; 3], shards),
        "only the blob that was not erasure-coded still has full copies"
    );

    assert_eq!(cell.get(4, "intact").await.expect("readable"), body);

    for key in ["damaged", "intact"] {
        let request = delete_request(key, WriteCondition::default());
        delete_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("deleted");
    }

    for _ in 0..2 {
        cell.node(0).index.rotate_upload_epoch(cell.root_caller(1).deadline).await.expect("rotated");
    }

    step_job_on_all_nodes(&cell, GarbageCollector::new).await;
    assert_eq!(
        stored_copies_and_shards(&cell),
        (Vec::new(), Vec::new()),
        "the shards of a partly erasure-coded blob must also be freed"
    );
}

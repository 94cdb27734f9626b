//! The coding jobs, one step at a time, on nine nodes that each hold one shard of a chunk.

use super::{
    harness::{TestCell, bytes, delete_request, until},
    jobs::context,
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::command::Condition;
use bulkhead_cell_jobs::{
    Context, Job,
    coding::{Coder, Copies, IndexLayouts},
    garbage::Garbage,
    repair::Repair,
};
use bulkhead_cell_ops::delete_object;
use bulkhead_model::{
    erasure::{Erasure, Scheme},
    raw_space::RawBudget,
};
use std::{sync::Arc, time::Duration};

const SCHEME: Scheme = Scheme::FivePlusFour;

/// The ids of the copies and of the shards on all nodes, sorted.
fn records(cell: &TestCell) -> (Vec<ChunkId>, Vec<ChunkId>) {
    let mut all: Vec<_> = cell.nodes.iter().flat_map(|node| node.cell.chunks.local().page(None, 1_000)).collect();
    all.sort_unstable();
    all.into_iter().partition(|id| id.as_shard().is_none())
}

fn lose(cell: &TestCell, id: ChunkId) {
    for node in &cell.nodes {
        node.cell.chunks.local().free(&[id]);
    }
}

/// Runs a step of a new job on each node, twice so that all act on the leader's decisions. Returns the errors.
async fn step_all<J: Job>(cell: &TestCell, job: impl Fn(Context) -> J) -> Vec<String> {
    let mut errors = Vec::new();
    for node in cell.nodes.iter().chain(&cell.nodes) {
        node.cell.index.read(cell.caller(1).deadline).await.expect("caught up");
        let cx = context(node);
        cx.figures.scheme.get_or_init(|| SCHEME);
        errors.extend(job(cx).step().await.err().map(|error| error.to_string()));
    }
    errors
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_freed_only_after_the_grace_period_and_while_every_shard_exists() {
    let cell = TestCell::start_coded(Erasure { scheme: SCHEME, after_seconds: 0, blob_bytes_min: 1 }).await;
    for node in &cell.nodes {
        node.cell.chunks.set_layouts(Arc::new(IndexLayouts(node.cell.index.clone())));
    }
    cell.bucket("bucket").await;
    let body = bytes(cell.node(0).cut.chunk_bytes as usize * 3 / 2);
    cell.put(0, "damaged", body.clone()).await.expect("stored");
    until("all copies are made", &cell.nodes[0], || records(&cell).0.len() == 6).await;
    let lost = records(&cell).0[5];
    lose(&cell, lost);
    cell.put(0, "intact", body.clone()).await.expect("stored");
    until("all copies are made", &cell.nodes[0], || records(&cell).0.len() == 9).await;

    let coder = |cx: Context| Coder::new(cx.clone(), cx.chunks.node(), RawBudget::new(SCHEME, 1 << 40), 1 << 30);
    let errors = step_all(&cell, coder).await;
    assert!(!errors.is_empty() && errors.iter().all(|error| error.contains(&lost.to_string())), "{errors:?}");
    step_all(&cell, |cx| Copies::new(Context { grace: Duration::from_secs(3_600), ..cx }, SCHEME)).await;
    let (copies, shards) = records(&cell);
    assert_eq!((copies.len(), shards.len()), (9, 27), "the grace period has not passed");

    lose(&cell, *shards.iter().rfind(|shard| shard.blob != lost.blob).expect("coded"));
    step_all(&cell, |cx| Copies::new(cx, SCHEME)).await;
    assert_eq!(records(&cell).0, copies, "a shard is missing");
    step_all(&cell, |cx| Repair::new(cx, None)).await;
    step_all(&cell, |cx| Copies::new(cx, SCHEME)).await;
    assert_eq!(records(&cell), (vec![ChunkId { index: 0, ..lost }; 3], shards), "only the uncoded blob has copies");
    assert_eq!(cell.get(4, "intact").await.expect("readable"), body);

    for key in ["damaged", "intact"] {
        let request = delete_request(key, Condition::default());
        delete_object::run(cell.node(0), &cell.caller(1), request).await.expect("deleted");
    }
    for _ in 0..2 {
        cell.node(0).index.rotate_epoch(cell.caller(1).deadline).await.expect("rotated");
    }
    step_all(&cell, Garbage::new).await;
    assert_eq!(records(&cell), (Vec::new(), Vec::new()), "the shards of a partly coded blob are garbage too");
}

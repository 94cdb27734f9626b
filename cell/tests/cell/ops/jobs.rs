//! Tests the background jobs for chunks: lost copies are repaired, and garbage is freed.

use super::harness::{TestCell, TestNode, delete_request, test_data, wait_until};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_jobs::{
    Job as _, JobContext, census::Census, compact::Compaction, repair::Repair, stats::SharedJobState,
    throttling::TenantLoad,
};
use bulkhead_cell_ops::{Caller, delete_object};
use bulkhead_index_testing::account;
use bulkhead_service::settings::LiveSettings;
use std::{sync::Arc, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an object size of two and a half chunks.
fn object_len(cell: &TestCell) -> usize {
    cell.nodes[0].context.chunking.chunk_bytes as usize * 5 / 2
}

/// Returns the context for a node's jobs, with no grace period, so that unreferenced chunks are freed at once.
pub fn job_context(node: &TestNode) -> JobContext {
    let stats = Arc::<SharedJobState>::default();
    let node_context = &node.context;
    let env = node.env.clone();
    let index = node_context.index.clone();
    let chunks = node_context.chunks.clone();
    let tenant_load = TenantLoad::new(node_context.admission.clone(), chunks.clone(), env.clock.clone());
    let settings = LiveSettings::default();
    let grace_period = Duration::ZERO;
    JobContext { index, chunks, stats, tenant_load, settings, env, grace_period }
}

/// Starts the census (which compares a node's chunks with the index), repair and compaction jobs on a node.
pub fn start_maintenance_jobs(node: &TestNode) -> Arc<SharedJobState> {
    let cx = job_context(node);
    let runner = bulkhead_cell_jobs::create_runner(node.context.admission.clone(), node.env.clone());
    let stats = Arc::clone(&cx.stats);
    runner.start(Census::new(cx.clone(), Duration::from_millis(100)));
    runner.start(Compaction::new(cx.clone()));
    runner.start(Repair::new(cx, None));
    stats
}

fn stored_chunks(node: &TestNode) -> Vec<ChunkId> {
    node.context.chunks.local_store().list_page(None, 1_000)
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_copies_are_detected_and_repaired() {
    let cell = TestCell::start_with_bucket().await;
    for n in 0..3 {
        cell.put(n, &format!("object/{n}"), test_data(object_len(&cell) + n)).await.expect("stored");
    }
    for node in &cell.nodes {
        wait_until("all copies are made", node, || stored_chunks(node).len() == 9).await;
    }

    // Node 1 loses all its chunks. Node 2 loses one chunk, which then has only one copy.
    let all_chunks = stored_chunks(&cell.nodes[0]);
    cell.nodes[0].context.chunks.local_store().free_chunks(&all_chunks);
    cell.nodes[1].context.chunks.local_store().free_chunks(&all_chunks[..1]);

    // Start the other nodes' jobs only after node 1 has recovered. Those nodes may still have some of these copies
    // queued for repair, and the test must show that node 1 repairs its own copies. Do not start compaction
    // there, because it restores freed chunks that are still referenced, and could do so before repair.
    let cx = job_context(&cell.nodes[0]);
    let stats = Arc::clone(&cx.stats);
    let runner = bulkhead_cell_jobs::create_runner(cell.nodes[0].context.admission.clone(), cx.env.clone());
    runner.start(Census::new(cx.clone(), Duration::from_millis(100)));
    runner.start(Repair::new(cx, None));
    wait_until("the first node has repaired itself", &cell.nodes[0], || {
        stored_chunks(&cell.nodes[0]) == all_chunks && stats.snapshot().repair.copies_repaired >= 9
    })
    .await;

    for node in &cell.nodes[1..] {
        start_maintenance_jobs(node);
    }

    for node in &cell.nodes {
        wait_until("the copies are back", node, || {
            stored_chunks(node) == all_chunks && node.context.chunks.repair_queue().is_empty()
        })
        .await;
    }

    assert_eq!(stats.snapshot().freed.bytes, 0);
    for chunk in all_chunks {
        let deadline = cell.nodes[0].env.clock.now() + TIMEOUT;
        let health = cell.nodes[0].context.chunks.local_store().verify(chunk, deadline).await;
        assert!(matches!(health, Ok(bulkhead_cell_chunks::CopyHealth::Intact { .. })), "{chunk}: {health:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_census_counts_missing_bytes_and_queues_single_copy_chunks() {
    let cell = TestCell::start_with_bucket().await;
    cell.put(0, "object", test_data(object_len(&cell) * 2)).await.expect("stored");
    for node in &cell.nodes {
        wait_until("all copies are made", node, || stored_chunks(node).len() == 5).await;
    }

    let cx = job_context(&cell.nodes[0]);
    let all_chunks = stored_chunks(&cell.nodes[0]);
    cx.chunks.local_store().free_chunks(&all_chunks);
    cell.nodes[1].context.chunks.local_store().free_chunks(&all_chunks[3..4]);

    let mut census = Census::new(cx.clone(), TIMEOUT).with_queued_repairs_max(0);
    for _ in 0..3 {
        census.step().await.expect("the index is readable");
    }

    assert_eq!(cx.chunks.repair_queue().list().iter().map(|copy| copy.chunk_id).collect::<Vec<_>>(), [all_chunks[3]]);
    Repair::new(cx.clone(), None).step().await.expect("repaired");
    let remaining_bytes = cx.stats.repair_estimate(&cx.chunks, cx.env.clock.now()).bytes_left.expect("counted");
    assert_eq!(remaining_bytes / u64::from(cell.nodes[0].context.chunking.chunk_bytes), 4);
    assert_eq!(
        cx.stats.total_missing_count(&cx.chunks),
        None,
        "the number of missing copies must be unknown, not zero"
    );

    census.with_queued_repairs_max(1).step().await.expect("the index is readable");
    assert_eq!(cx.stats.total_missing_count(&cx.chunks), Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_deleted_and_uncommitted_chunks_are_freed() {
    let cell = TestCell::start_with_bucket().await;
    let deadline = cell.nodes[0].env.clock.now() + TIMEOUT;
    for key in ["kept", "deleted"] {
        cell.put(0, key, test_data(object_len(&cell))).await.expect("stored");
    }

    // Start two uploads: one is abandoned, and the other stays in progress.
    let index = &cell.nodes[0].context.index;
    let [abandoned_lease, slow_lease] = [index.lease_blob_id(deadline).await, index.lease_blob_id(deadline).await]
        .map(|lease| lease.expect("an upload epoch is open"));
    for lease in [&abandoned_lease, &slow_lease] {
        let chunk = ChunkId { blob: lease.blob().into(), index: 0 };
        cell.nodes[0].context.chunks.put(chunk, account(1), test_data(1_000), deadline).await.expect("stored");
    }

    drop(abandoned_lease);
    let caller: Caller = cell.root_caller(1);
    let request = delete_request("deleted", Default::default());
    delete_object::run(cell.node(1), &caller, request).await.expect("deleted");
    for node in &cell.nodes {
        wait_until("all copies are made", node, || stored_chunks(node).len() == 8).await;
        start_maintenance_jobs(node);
    }

    // All chunks belong to one upload epoch, which the slow upload keeps open.
    for _ in 0..2 {
        index.rotate_upload_epoch(deadline).await.expect("a leader");
    }

    let view = index.linearizable_view(deadline).await.expect("a leader");
    assert!(view.is_upload_epoch_open(slow_lease.blob().epoch).expect("readable"));
    // Only the deleted object's chunks may go.
    for node in &cell.nodes {
        wait_until("the deleted object is freed", node, || stored_chunks(node).len() <= 5).await;
        assert_eq!(stored_chunks(node).len(), 5);
    }
    drop(slow_lease);
    index.rotate_upload_epoch(deadline).await.expect("a leader");
    for node in &cell.nodes {
        wait_until("garbage is freed", node, || stored_chunks(node).len() == 3).await;
    }
    assert_eq!(cell.get(2, "kept").await.expect("readable"), test_data(object_len(&cell)));
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_finds_last_copy_on_its_old_node_after_topology_change() {
    let cell = TestCell::start_with_nodes(4).await;
    cell.nodes.iter().for_each(|node| node.set_topology(&cell.nodes[..3]));
    cell.create_bucket("bucket").await;
    for n in 0..4 {
        cell.put(n, &format!("object/{n}"), test_data(object_len(&cell))).await.expect("stored");
    }
    for node in &cell.nodes[..3] {
        wait_until("all copies are made", node, || stored_chunks(node).len() == 12).await;
    }

    cell.nodes.iter().for_each(|node| node.set_topology(&cell.nodes));
    let [node_1, node_2, node_3, node_4] = &cell.nodes[..] else { panic!("the cell has four nodes") };
    let relocated_chunks: Vec<_> =
        stored_chunks(node_1).into_iter().filter(|chunk| !node_1.context.chunks.belongs_on_this_node(*chunk)).collect();
    assert!(!relocated_chunks.is_empty());
    for node in [node_2, node_3] {
        node.context.chunks.local_store().free_chunks(&relocated_chunks);
    }

    cell.nodes.iter().for_each(|node| drop(start_maintenance_jobs(node)));
    for node in [node_2, node_3, node_4] {
        wait_until("the node has the chunks again", node, || {
            relocated_chunks.iter().all(|chunk| stored_chunks(node).contains(chunk))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relocated_copies_are_freed_once_new_node_has_them() {
    let cell = TestCell::start_with_nodes(4).await;
    let [node_1, node_2, node_3, node_4] = &cell.nodes[..] else { panic!("the cell has four nodes") };
    // Use many objects, because chunk ids are random and an extent is compacted only if 30% of it is freed. With 12
    // objects, no extent would be compacted in about one test run out of a hundred.
    let object_count = 48;
    for node in &cell.nodes {
        node.set_topology(&cell.nodes[..3]);
    }

    cell.create_bucket("bucket").await;
    for n in 0..object_count {
        cell.put(n, &format!("object/{n}"), test_data(object_len(&cell))).await.expect("stored");
    }

    let chunk_count = object_count * 3;
    for node in [node_1, node_2, node_3] {
        wait_until("all copies are made", node, || stored_chunks(node).len() == chunk_count).await;
    }
    let all_chunks = stored_chunks(node_1);

    // Node 4 is in the same AZ as node 1, so about half of the chunks of node 1 now belong on node 4.
    for node in &cell.nodes {
        node.set_topology(&cell.nodes);
    }

    let (staying_chunks, relocated_chunks): (Vec<_>, Vec<_>) =
        all_chunks.iter().copied().partition(|chunk| node_1.context.chunks.belongs_on_this_node(*chunk));
    assert!(
        staying_chunks.len() > chunk_count / 5 && relocated_chunks.len() > chunk_count / 5,
        "{} stay, {} go",
        staying_chunks.len(),
        relocated_chunks.len()
    );

    let stats: Vec<_> = cell.nodes.iter().map(start_maintenance_jobs).collect();
    wait_until("the copies are on node 4", node_4, || stored_chunks(node_4) == relocated_chunks).await;
    wait_until("the copies are gone from node 1", node_1, || stored_chunks(node_1) == staying_chunks).await;
    wait_until("their space is freed", node_1, || stats[0].snapshot().trash_removal.extents > 0).await;
    assert_eq!(stats[0].snapshot().trash_removal.reinstated_records, 0);
    for node in [node_2, node_3] {
        assert_eq!(stored_chunks(node), all_chunks);
    }
    for n in 0..object_count {
        assert_eq!(cell.get(n, &format!("object/{n}")).await.expect("readable"), test_data(object_len(&cell)));
    }
}

//! The background jobs for chunks: lost copies are restored, and garbage is freed.

use super::harness::{TestCell, TestNode, bytes, delete_request, until};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::testing::account;
use bulkhead_cell_jobs::{
    Context, Job as _, census::Census, compact::Compaction, figures::Figures, pace::Tenants, repair::Repair,
};
use bulkhead_cell_ops::{Caller, delete_object};
use bulkhead_service::settings::Live;
use std::{sync::Arc, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Two and a half chunks, whatever the chunk size of the blueprint.
fn len(cell: &TestCell) -> usize {
    cell.nodes[0].cell.cut.chunk_bytes as usize * 5 / 2
}

/// The context for the jobs of a node, without a grace period for released bytes.
pub fn context(node: &TestNode) -> Context {
    let figures = Arc::<Figures>::default();
    let cell = &node.cell;
    let env = node.env.clone();
    let index = cell.index.clone();
    let chunks = cell.chunks.clone();
    let tenants = Tenants::new(cell.admission.clone(), chunks.clone(), env.clock.clone());
    let settings = Live::default();
    let grace = Duration::ZERO;
    Context { index, chunks, figures, tenants, settings, env, grace }
}

/// Starts census, repair and compaction on a node.
pub fn look_after(node: &TestNode) -> Arc<Figures> {
    let cx = context(node);
    let runner = bulkhead_cell_jobs::runner(node.cell.admission.clone(), node.env.clone());
    let figures = Arc::clone(&cx.figures);
    runner.start(Census::new(cx.clone(), Duration::from_millis(100)));
    runner.start(Compaction::new(cx.clone()));
    runner.start(Repair::new(cx, None));
    figures
}

fn held(node: &TestNode) -> Vec<ChunkId> {
    node.cell.chunks.local().page(None, 1_000)
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_were_lost_are_found_and_made_anew() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    for n in 0..3 {
        cell.put(n, &format!("object/{n}"), bytes(len(&cell) + n)).await.expect("stored");
    }
    for node in &cell.nodes {
        until("all copies are made", node, || held(node).len() == 9).await;
    }
    // Node 1 loses all its chunks, and node 2 one of them, which has a single copy left.
    let all = held(&cell.nodes[0]);
    cell.nodes[0].cell.chunks.local().free(&all);
    cell.nodes[1].cell.chunks.local().free(&all[..1]);

    // The other nodes start later, because they may still have queued some of these copies for repair.
    let figures = look_after(&cell.nodes[0]);
    until("the first node has repaired itself", &cell.nodes[0], || {
        held(&cell.nodes[0]) == all && figures.snapshot().repair.copies >= 9
    })
    .await;
    for node in &cell.nodes[1..] {
        look_after(node);
    }

    for node in &cell.nodes {
        until("the copies are back", node, || held(node) == all && node.cell.chunks.repairs().is_empty()).await;
    }
    assert_eq!(figures.snapshot().freed.bytes, 0);
    for chunk in all {
        let deadline = cell.nodes[0].env.clock.now() + TIMEOUT;
        let health = cell.nodes[0].cell.chunks.local().verify(chunk, deadline).await;
        assert!(matches!(health, Ok(bulkhead_cell_chunks::Health::Whole { .. })), "{chunk}: {health:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_census_that_waits_for_repair_counts_the_missing_bytes_and_queues_last_copies() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    cell.put(0, "object", bytes(len(&cell) * 2)).await.expect("stored");
    for node in &cell.nodes {
        until("all copies are made", node, || held(node).len() == 5).await;
    }
    let cx = context(&cell.nodes[0]);
    let all = held(&cell.nodes[0]);
    cx.chunks.local().free(&all);
    cell.nodes[1].cell.chunks.local().free(&all[3..4]);
    let mut census = Census::new(cx.clone(), TIMEOUT).with_queue_max(0);
    for _ in 0..3 {
        census.step().await.expect("the index is readable");
    }
    assert_eq!(cx.chunks.repairs().list().iter().map(|copy| copy.chunk).collect::<Vec<_>>(), [all[3]]);
    Repair::new(cx.clone(), None).step().await.expect("repaired");
    let bytes_left = cx.figures.repair_outlook(&cx.chunks, cx.env.clock.now()).bytes_left.expect("counted");
    assert_eq!(bytes_left / u64::from(cell.nodes[0].cell.cut.chunk_bytes), 4);
    assert_eq!(cx.figures.missing_copies(&cx.chunks), None, "an empty queue does not make the node complete");

    census.with_queue_max(1).step().await.expect("the index is readable");
    assert_eq!(cx.figures.missing_copies(&cx.chunks), Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_deleted_or_never_named_is_freed_and_nothing_else() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    let deadline = cell.nodes[0].env.clock.now() + TIMEOUT;
    for key in ["kept", "deleted"] {
        cell.put(0, key, bytes(len(&cell))).await.expect("stored");
    }
    // One upload that is abandoned, and one that goes on.
    let index = &cell.nodes[0].cell.index;
    let [broken, slow] = [index.lease_blob(deadline).await, index.lease_blob(deadline).await].map(|l| l.expect("open"));
    for lease in [&broken, &slow] {
        let chunk = ChunkId { blob: lease.blob().into(), index: 0 };
        cell.nodes[0].cell.chunks.put(chunk, account(1), bytes(1_000), deadline).await.expect("stored");
    }
    drop(broken);
    let caller: Caller = cell.caller(1);
    let request = delete_request("deleted", Default::default());
    delete_object::run(cell.node(1), &caller, request).await.expect("deleted");
    for node in &cell.nodes {
        until("all copies are made", node, || held(node).len() == 8).await;
        look_after(node);
    }
    // All chunks belong to one epoch, which the slow upload keeps open.
    for _ in 0..2 {
        index.rotate_epoch(deadline).await.expect("a leader");
    }
    let view = index.read(deadline).await.expect("a leader");
    assert!(view.epoch_is_open(slow.blob().epoch).expect("readable"));
    assert!(cell.nodes.iter().all(|node| held(node).len() == 8));
    drop(slow);
    index.rotate_epoch(deadline).await.expect("a leader");
    for node in &cell.nodes {
        until("garbage is freed", node, || held(node).len() == 3).await;
    }
    assert_eq!(cell.get(2, "kept").await.expect("readable"), bytes(len(&cell)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_is_found_where_the_chunk_was_before_the_nodes_changed() {
    let cell = TestCell::start_of(4).await;
    cell.nodes.iter().for_each(|node| node.knows(&cell.nodes[..3]));
    cell.bucket("bucket").await;
    for n in 0..4 {
        cell.put(n, &format!("object/{n}"), bytes(len(&cell))).await.expect("stored");
    }
    for node in &cell.nodes[..3] {
        until("all copies are made", node, || held(node).len() == 12).await;
    }
    cell.nodes.iter().for_each(|node| node.knows(&cell.nodes));
    let [first, second, third, fourth] = &cell.nodes[..] else { panic!("four") };
    let moved: Vec<_> = held(first).into_iter().filter(|chunk| !first.cell.chunks.is_placed_here(*chunk)).collect();
    assert!(!moved.is_empty());
    for node in [second, third] {
        node.cell.chunks.local().free(&moved);
    }
    cell.nodes.iter().for_each(|node| drop(look_after(node)));
    for node in [second, third, fourth] {
        until("the node has the chunks again", node, || moved.iter().all(|chunk| held(node).contains(chunk))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_are_to_be_on_another_node_of_the_az_go_once_they_are_there() {
    let cell = TestCell::start_of(4).await;
    let [first, second, third, fourth] = &cell.nodes[..] else { panic!("four") };
    // Chunk ids are random, and an extent is compacted only if 30% of it go. With 12 objects, one run in a hundred has no such extent.
    let objects = 48;
    for node in &cell.nodes {
        node.knows(&cell.nodes[..3]);
    }
    cell.bucket("bucket").await;
    for n in 0..objects {
        cell.put(n, &format!("object/{n}"), bytes(len(&cell))).await.expect("stored");
    }
    let chunks = objects * 3;
    for node in [first, second, third] {
        until("all copies are made", node, || held(node).len() == chunks).await;
    }
    let all = held(first);

    // Node 4 is in the AZ of node 1, so about half of the chunks of node 1 now belong on node 4.
    for node in &cell.nodes {
        node.knows(&cell.nodes);
    }
    let (stay, go): (Vec<_>, Vec<_>) = all.iter().copied().partition(|chunk| first.cell.chunks.is_placed_here(*chunk));
    assert!(stay.len() > chunks / 5 && go.len() > chunks / 5, "{} stay, {} go", stay.len(), go.len());
    let figures: Vec<_> = cell.nodes.iter().map(look_after).collect();
    until("the copies are on node 4", fourth, || held(fourth) == go).await;
    until("the copies are gone from node 1", first, || held(first) == stay).await;
    until("their space is freed", first, || figures[0].snapshot().removed.extents > 0).await;
    assert_eq!(figures[0].snapshot().removed.rescued, 0);
    for node in [second, third] {
        assert_eq!(held(node), all);
    }
    for n in 0..objects {
        assert_eq!(cell.get(n, &format!("object/{n}")).await.expect("readable"), bytes(len(&cell)));
    }
}

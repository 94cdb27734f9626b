//! Tests of importing pages and chunks, including corrupted, duplicate and stale ones.

use super::{BUCKET, Cell, FOLLOWER, LARGE, body};
use bulkhead_model::Epoch;
use bulkhead_moves::{
    Order,
    call::{Blob, Call, Chunk, Failure, Holdings, Lag, Receipt, Status},
};
use bytes::Bytes;

/// Offers the first page, which needs chunks.
async fn offer(source: &Cell, target: &Cell) -> (u64, Vec<Blob>) {
    match target.import(1, target.next_page(source).await.expect("a first page")).await {
        Ok(Receipt::Needs { import, blobs }) => (import, blobs),
        other => panic!("the page needs chunks: {other:?}"),
    }
}

#[tokio::test]
async fn a_cell_with_other_keys_serves_the_same_bytes_after_a_move() {
    let (source, target) = Cell::pair().await;
    assert_eq!(target.catch_up(&source).await, 3);
    source.put("late", body(3, LARGE)).await;
    let lag: Lag = source.must(Call::Lag { position: target.status().await.position }).await;
    assert!(lag.changes > 0 && lag.oldest.is_some(), "{lag:?}");
    assert!(source.digests().await.difference(&target.digests().await).is_some());
    source.must::<()>(Call::Try { page: target.must(Call::Sample).await }).await;

    target.take_over(&source).await;
    for (key, expected) in [("large", body(1, LARGE)), ("small", body(2, 100)), ("late", body(3, LARGE))] {
        assert!(target.has(key, &expected).await, "{key}");
    }
    assert!(target.inspect().await.expect("readable") > 2 * LARGE as u64, "both objects, encrypted");
}

#[tokio::test]
async fn a_page_is_imported_only_when_all_its_chunks_have_arrived_intact() {
    let (source, target) = Cell::pair().await;
    let (import, blobs) = offer(&source, &target).await;
    let chunks = source.chunks(&blobs).await.expect("readable");
    let write =
        |(blob, index, chunk): (u32, u32, Chunk)| target.call::<()>(Call::WriteChunk { import, blob, index, chunk });
    let first = chunks[0].2.clone();
    let flipped = Chunk { bytes: body(9, first.bytes.len()), ..first.clone() };
    let short = Chunk::new(first.bytes.slice(1..));
    for bad in [(0, 0, flipped), (0, 0, short), (7, 0, first)] {
        assert!(matches!(write(bad).await, Err(Failure::Transient(_))));
    }
    for chunk in [&chunks[2], &chunks[1], &chunks[1]] {
        write(chunk.clone()).await.expect("in any order, and repeated");
    }
    assert!(target.call::<Status>(Call::Commit { import }).await.is_err(), "the first chunk is missing");
    assert_eq!(target.status().await.step, 0);

    write(chunks[0].clone()).await.expect("intact");
    assert_eq!(target.must::<Status>(Call::Commit { import }).await.step, 1);
    target.take_over(&source).await;
    assert!(target.has("large", &body(1, LARGE)).await);
}

#[tokio::test]
async fn new_pages_replace_only_the_one_that_has_been_idle_longest() {
    let (source, target) = Cell::pair().await;
    let (abandoned, _) = offer(&source, &target).await;
    let (import, blobs) = offer(&source, &target).await;
    for _ in 1..bulkhead_cell_limits::moves::PAGE_ARRIVALS_MAX {
        offer(&source, &target).await;
    }
    let (blob, index, chunk) = source.chunks(&blobs).await.expect("readable").swap_remove(0);
    assert!(target.call::<()>(Call::WriteChunk { import: abandoned, blob, index, chunk }).await.is_err());
    assert_eq!(target.complete(&source, Receipt::Needs { import, blobs }).await, 3);
}

#[tokio::test]
async fn repeated_skipping_and_stale_pages_change_nothing() {
    let (source, target) = Cell::pair().await;
    let first = target.next_page(&source).await.expect("a first page");
    target.catch_up(&source).await;
    source.put("small", body(4, 100)).await;
    target.catch_up(&source).await;
    let step = target.status().await.step;
    let digests = target.digests().await;

    for wrong in [1, step, step + 2] {
        assert!(matches!(target.import(wrong, first.clone()).await, Ok(Receipt::Imported(now)) if now.step == step));
    }
    let truncated = first.slice(..first.len() / 2);
    assert!(matches!(target.import(step + 1, truncated).await, Err(Failure::Permanent(_))));
    target.order(Order::Prepare { began: Epoch(3), keeps: Some(Epoch(1)) }).await.expect("a later move");
    assert!(matches!(target.import(step + 1, first).await, Err(Failure::Permanent(_))), "it is for the earlier move");
    assert_eq!(digests.difference(&target.digests().await), None);
}

#[tokio::test]
async fn damage_that_digests_do_not_show_fails_an_inspection_and_is_not_copied() {
    let (source, target) = Cell::pair().await;
    let (_, blobs) = offer(&source, &target).await;
    target.catch_up(&source).await;
    source.damage();
    assert_eq!(source.digests().await.difference(&target.digests().await), None);
    assert!(matches!(source.inspect().await, Err(Failure::Transient(_))));
    assert!(matches!(source.chunks(&blobs).await, Err(Failure::Transient(_))));
    target.inspect().await.expect("the copy is intact");
}

#[tokio::test]
async fn a_cell_of_another_fleet_cannot_open_a_page() {
    let source = Cell::source().await;
    let stranger = Cell::start(2, "the-token-of-another-fleet-of-cells").await;
    stranger.begin_copy(&source).await;
    let refused = stranger.import(1, stranger.next_page(&source).await.expect("a first page")).await;
    assert!(matches!(&refused, Err(Failure::Permanent(why)) if why.contains("secrets")), "{refused:?}");
    assert_eq!(stranger.status().await.objects, 0);
}

#[tokio::test]
async fn a_copy_that_is_no_longer_followed_gets_no_page() {
    let (source, target) = Cell::pair().await;
    target.catch_up(&source).await;
    source.must::<()>(Call::Unfollow { follower: FOLLOWER.into() }).await;
    let export = Call::Export { follower: FOLLOWER.into(), position: target.status().await.position };
    assert!(matches!(source.call::<Bytes>(export).await, Err(Failure::Permanent(_))));
}

#[tokio::test]
async fn the_copy_that_a_move_leaves_serves_what_it_has_followed() {
    let (old, new) = Cell::pair().await;
    new.take_over(&old).await;
    new.put("followed", body(5, LARGE)).await;
    assert_eq!(old.catch_up(&new).await, 3, "only the new object's chunks");
    new.put("unsent", body(6, 100)).await;

    old.must::<Status>(Call::Drop { buckets: Vec::new(), keys: Vec::new() }).await;
    old.activate(3).await;
    assert!(old.has("large", &body(1, LARGE)).await && old.has("followed", &body(5, LARGE)).await);
    assert!(!old.has("unsent", &body(6, 100)).await);
    old.put("after", body(7, LARGE)).await;
}

#[tokio::test]
async fn a_standby_returns_its_canary_and_drops_a_deleted_bucket_without_losing_its_position() {
    let (source, standby) = Cell::pair().await;
    standby.catch_up(&source).await;
    let canary = Chunk::new(body(8, 1_024));
    assert_eq!(standby.must::<Chunk>(Call::Canary(canary.clone())).await, canary);

    let drop = || Call::Drop { buckets: vec![BUCKET.into()], keys: Vec::new() };
    let position = standby.status().await.position;
    assert_eq!(standby.must::<Status>(drop()).await.position, position);
    assert_eq!(standby.must::<Holdings>(Call::Holdings).await.buckets, []);
    source.must::<Status>(drop()).await;
    assert!(source.has("large", &body(1, LARGE)).await, "a served account is not changed");
}

//! Tests of batches of pages, staged chunks, and imports onto an exact position.

use super::{Cell, FOLLOWER, LARGE, body};
use bulkhead_cell_index::{keys, testing::account};
use bulkhead_cell_limits::moves::READ_NOTED_ENTRIES;
use bulkhead_model::{
    Epoch,
    error_text::{ErrorCode, OVERTAKEN},
};
use bulkhead_moves::{
    batch::{Batch, ExportPages, ImportPages, ImportedPages, Stage, Staged},
    call::{Blob, Call, Failure, Receipt, Status},
    discard::DiscardProof,
};
use bytes::Bytes;
use futures::future::join_all;

/// Returns the pages after `position`, and the position after them.
async fn export(source: &Cell, position: &Bytes, stored: &Bytes) -> (Vec<Bytes>, Bytes) {
    let follower = FOLLOWER.into();
    let position = position.clone();
    let stored = stored.clone();
    let wanted = ExportPages { follower, position, stored, pages_max: 16, blob_bytes: u64::MAX };
    let Batch { pages, .. } = source.must(Call::ExportPages(wanted)).await;
    let end = pages.last().expect("never empty").position.clone();
    (pages.into_iter().filter_map(|one| one.page).collect(), end)
}

async fn stage(target: &Cell, pages: &[Bytes], ahead: &[Blob]) -> Option<Staged> {
    target.must(Call::Stage(Stage { began: Epoch(1), pages: pages.into(), ahead: ahead.into() })).await
}

async fn write(source: &Cell, target: &Cell, import: u64, blobs: &[Blob]) {
    for (blob, index, chunk) in source.chunks(blobs).await.expect("readable") {
        target.must::<()>(Call::WriteChunk { import, blob, index, chunk }).await;
    }
}

async fn import(target: &Cell, onto: &Status, pages: &[Bytes], staged: Option<u64>) -> ImportedPages {
    let step = onto.step;
    let position = onto.position.clone();
    target.must(Call::ImportPages(ImportPages { began: Epoch(1), step, position, pages: pages.into(), staged })).await
}

#[tokio::test]
async fn a_batch_uses_its_staged_blobs_and_asks_for_incomplete_ones() {
    let (source, target) = Cell::pair().await;
    for number in 0..40 {
        source.put(&format!("medium-{number}"), body(number, 16_000)).await;
    }
    source.put("very-late", body(3, LARGE)).await;
    let empty = target.status().await;
    let (pages, _) = export(&source, &empty.position, &empty.position).await;
    let staged = stage(&target, &pages, &[]).await.expect("two blobs");
    assert_eq!((pages.len(), staged.blobs.len()), (3, 2));
    assert_eq!(stage(&target, &pages, &staged.blobs).await, None, "an earlier batch brings them");

    write(&source, &target, staged.import, &staged.blobs[..1]).await;
    let ImportedPages { count, receipt } = import(&target, &empty, &pages, Some(staged.import)).await;
    assert_eq!((count, target.status().await.step), (3, 2));
    assert_eq!(target.complete(&source, receipt).await, 3);
    assert_eq!(import(&target, &empty, &pages, Some(staged.import)).await.count, 0);
    target.take_over(&source).await;
    assert!(target.has("large", &body(1, LARGE)).await && target.has("very-late", &body(3, LARGE)).await);
}

#[tokio::test]
async fn exporting_ahead_keeps_the_changes_that_the_copy_has_not_stored() {
    let (source, target) = Cell::pair().await;
    target.catch_up(&source).await;
    let stored = target.status().await;
    for round in 0..=READ_NOTED_ENTRIES / 8 {
        join_all((0..8).map(|_| source.put("small", body(round, 100)))).await;
    }
    let kept_from = || {
        let feed = keys::feeds::feed(account(1)).get(source.moves.cell.index.local().reader());
        feed.expect("readable").map(|feed| feed.followers[0].next)
    };
    let (_, end) = export(&source, &stored.position, &stored.position).await;
    export(&source, &end, &stored.position).await;
    assert!(kept_from() <= stored.read_to);
    export(&source, &end, &end).await;
    assert!(kept_from() > stored.read_to);
}

#[tokio::test]
async fn a_page_is_refused_by_a_copy_that_was_rebuilt_to_the_same_step() {
    let (source, target) = Cell::pair().await;
    target.catch_up(&source).await;
    source.put("late", body(3, LARGE)).await;
    let before = target.status().await;
    let (pages, _) = export(&source, &before.position, &before.position).await;
    let Receipt::Needs { import: waiting, blobs } = import(&target, &before, &pages, None).await.receipt else {
        panic!("the page needs chunks");
    };
    write(&source, &target, waiting, &blobs).await;

    source.put("late", body(4, 100)).await;
    target.must::<Status>(Call::ProvenForget { step: before.step, proof: DiscardProof::Released }).await;
    target.begin_copy(&source).await;
    target.catch_up(&source).await;
    assert_eq!(target.status().await.step, before.step);
    let committed = Box::pin(target.moves.answer(super::account(1), Call::Commit { import: waiting })).await;
    let overtaken = Err::<Status, _>(Failure::Transient(OVERTAKEN.into()));
    assert_eq!(bulkhead_moves::call::decode(&committed), Ok((overtaken, ErrorCode::Overtaken)));
    assert_eq!(import(&target, &before, &pages, None).await.count, 0);
    assert_eq!(source.digests().await.difference(&target.digests().await), None);
}

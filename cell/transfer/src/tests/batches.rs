//! Tests of importing several pages in one call, of staging (storing a page's chunks before the page is imported), and
//! of imports that require the account's copy to be at an exact position in the source's change feed. A page is a group
//! of an account's index rows.

use super::{FEED_CONSUMER, LARGE_OBJECT_BYTES, TestCell, random_body};
use bulkhead_cell_index::keys;
use bulkhead_cell_limits::moves::FEED_POSITION_SAVE_ENTRIES;
use bulkhead_index_testing::account;
use bulkhead_model::{Epoch, error_text::TransferErrorCode};
use bulkhead_transfer::{
    call::{AccountStatus, Blob, Call, ImportReceipt, TransferFailure},
    copy_deletion::DiscardProof,
    page_batch::{ExportPages, ImportPages, ImportedPages, PageBatch, StagePages, StagedBlobs},
};
use bytes::Bytes;
use futures::future::join_all;

/// Returns the next batch of pages after `position`, and the position at the end of that batch.
async fn export(source: &TestCell, position: &Bytes, committed_position: &Bytes) -> (Vec<Bytes>, Bytes) {
    let feed_consumer = FEED_CONSUMER.into();
    let position = position.clone();
    let committed_position = committed_position.clone();
    let request = ExportPages { feed_consumer, position, committed_position, pages_max: 16, blob_bytes_max: u64::MAX };
    let PageBatch { pages, .. } = source.call_ok(Call::ExportPages(request)).await;
    let end = pages.last().expect("a batch has at least one page").position.clone();
    (pages.into_iter().filter_map(|exported| exported.page).collect(), end)
}

async fn stage(target: &TestCell, pages: &[Bytes], already_staged: &[Blob]) -> Option<StagedBlobs> {
    target
        .call_ok(Call::StageBlobs(StagePages {
            start_epoch: Epoch(1),
            pages: pages.into(),
            already_staged: already_staged.into(),
        }))
        .await
}

async fn write_chunks(source: &TestCell, target: &TestCell, import_id: u64, blobs: &[Blob]) {
    for (blob, index, chunk) in source.read_chunks(blobs).await.expect("readable") {
        target.call_ok::<()>(Call::WriteChunk { import_id, blob_index: blob, index, chunk }).await;
    }
}

async fn import(
    target: &TestCell,
    expected_status: &AccountStatus,
    pages: &[Bytes],
    staged_import_id: Option<u64>,
) -> ImportedPages {
    let step = expected_status.import_step;
    let position = expected_status.position.clone();
    target
        .call_ok(Call::ImportPages(ImportPages {
            start_epoch: Epoch(1),
            expected_import_step: step,
            position,
            pages: pages.into(),
            staged_import_id,
        }))
        .await
}

#[tokio::test]
async fn batch_uses_staged_blobs_and_requests_incomplete_ones() {
    let (source, target) = TestCell::start_pair().await;
    for number in 0..40 {
        source.put(&format!("medium-{number}"), random_body(number, 16_000)).await;
    }

    source.put("very-late", random_body(3, LARGE_OBJECT_BYTES)).await;
    let initial_status = target.status().await;
    let (pages, _) = export(&source, &initial_status.position, &initial_status.position).await;
    let staged_blobs = stage(&target, &pages, &[]).await.expect("two blobs");
    assert_eq!((pages.len(), staged_blobs.blobs.len()), (3, 2));

    assert_eq!(
        stage(&target, &pages, &staged_blobs.blobs).await,
        None,
        "blobs that an earlier batch staged are not staged again"
    );

    write_chunks(&source, &target, staged_blobs.import_id, &staged_blobs.blobs[..1]).await;
    let ImportedPages { count, receipt } = import(&target, &initial_status, &pages, Some(staged_blobs.import_id)).await;
    assert_eq!((count, target.status().await.import_step), (3, 2));
    assert_eq!(target.complete_import(&source, receipt).await, 3);
    assert_eq!(import(&target, &initial_status, &pages, Some(staged_blobs.import_id)).await.count, 0);
    target.complete_move_from(&source).await;
    assert!(
        target.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await
            && target.has_object_with_body("very-late", &random_body(3, LARGE_OBJECT_BYTES)).await
    );
}

#[tokio::test]
async fn feed_keeps_entries_until_copy_has_committed_them() {
    let (source, target) = TestCell::start_caught_up_pair().await;
    let target_status = target.status().await;
    for round in 0..=FEED_POSITION_SAVE_ENTRIES / 8 {
        join_all((0..8).map(|_| source.put("small", random_body(round, 100)))).await;
    }

    let first_retained_feed_entry = || {
        let feed = keys::feeds::feed(account(1)).get(source.transfer_service.node.index.local_view().reader());
        feed.expect("readable").map(|feed| feed.consumers[0].next_entry)
    };

    let (_, end) = export(&source, &target_status.position, &target_status.position).await;
    export(&source, &end, &target_status.position).await;
    assert!(first_retained_feed_entry() <= target_status.next_feed_entry);
    export(&source, &end, &end).await;
    assert!(first_retained_feed_entry() > target_status.next_feed_entry);
}

#[tokio::test]
async fn recreated_copy_at_same_import_step_rejects_old_page() {
    let (source, target) = TestCell::start_caught_up_pair().await;
    source.put("late", random_body(3, LARGE_OBJECT_BYTES)).await;

    let status_before = target.status().await;
    let (pages, _) = export(&source, &status_before.position, &status_before.position).await;
    let ImportReceipt::NeedsChunks { import_id, blobs } = import(&target, &status_before, &pages, None).await.receipt
    else {
        panic!("the page needs chunks");
    };
    write_chunks(&source, &target, import_id, &blobs).await;

    source.put("late", random_body(4, 100)).await;
    target
        .call_ok::<AccountStatus>(Call::DeleteCopyWithProof {
            step: status_before.import_step,
            proof: DiscardProof::ReleasedByAdmin,
        })
        .await;

    target.start_copy(&source).await;
    target.catch_up(&source).await;
    assert_eq!(target.status().await.import_step, status_before.import_step);

    let commit_result =
        Box::pin(target.transfer_service.handle_call(super::account(1), Call::CommitImport { import_id })).await;
    let expected_error =
        Err::<AccountStatus, _>(TransferFailure::Transient("another transfer has changed the copy".into()));
    assert_eq!(bulkhead_transfer::call::decode(&commit_result), Ok((expected_error, TransferErrorCode::CopyChanged)));
    assert_eq!(import(&target, &status_before, &pages, None).await.count, 0);
    assert_eq!(source.digests().await.first_difference(&target.digests().await), None);
}

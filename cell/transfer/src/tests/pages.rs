//! Tests of importing pages (batches of index rows) and chunks, including corrupted, duplicate and stale ones.

use super::{BUCKET, FEED_CONSUMER, LARGE_OBJECT_BYTES, TestCell, export_call, random_body};
use bulkhead_model::Epoch;
use bulkhead_transfer::{
    PresenceCommand,
    call::{AccountInventory, AccountStatus, Blob, Call, Chunk, CopyLag, ImportReceipt, TransferFailure},
};
use bytes::Bytes;

/// Starts importing the first page. Returns the id of the pending import and the blobs that it needs.
async fn start_first_page_import(source: &TestCell, target: &TestCell) -> (u64, Vec<Blob>) {
    match target.import(1, target.next_page(source).await.expect("a first page")).await {
        Ok(ImportReceipt::NeedsChunks { import_id, blobs }) => (import_id, blobs),
        other => panic!("the page needs chunks: {other:?}"),
    }
}

#[tokio::test]
async fn cell_with_different_keys_serves_same_bytes_after_move() {
    let (source, target) = TestCell::start_pair().await;
    assert_eq!(target.catch_up(&source).await, 3);
    source.put("late", random_body(3, LARGE_OBJECT_BYTES)).await;
    let lag: CopyLag = source.call_ok(Call::GetLag { position: target.status().await.position }).await;
    assert!(lag.changes > 0 && lag.oldest_change_at.is_some(), "{lag:?}");
    assert!(source.digests().await.first_difference(&target.digests().await).is_some());
    source.call_ok::<()>(Call::VerifySample { page: target.call_ok(Call::ExportSample).await }).await;

    target.complete_move_from(&source).await;
    for (key, expected) in [
        ("large", random_body(1, LARGE_OBJECT_BYTES)),
        ("small", random_body(2, 100)),
        ("late", random_body(3, LARGE_OBJECT_BYTES)),
    ] {
        assert!(target.has_object_with_body(key, &expected).await, "{key}");
    }
    assert!(
        target.check_readable().await.expect("readable") > 2 * LARGE_OBJECT_BYTES as u64,
        "both large objects are read, including their encryption overhead"
    );
}

#[tokio::test]
async fn page_is_imported_only_after_all_chunks_arrive_intact() {
    let (source, target) = TestCell::start_pair().await;
    let (import_id, blobs) = start_first_page_import(&source, &target).await;
    let chunks = source.read_chunks(&blobs).await.expect("readable");
    let write = |(blob, index, chunk): (u32, u32, Chunk)| {
        target.call::<()>(Call::WriteChunk { import_id, blob_index: blob, index, chunk })
    };
    let first_chunk = chunks[0].2.clone();
    let corrupt_chunk = Chunk { bytes: random_body(9, first_chunk.bytes.len()), ..first_chunk.clone() };
    let short_chunk = Chunk::new(first_chunk.bytes.slice(1..));
    for invalid_chunk in [(0, 0, corrupt_chunk), (0, 0, short_chunk), (7, 0, first_chunk)] {
        assert!(matches!(write(invalid_chunk).await, Err(TransferFailure::Transient(_))));
    }
    for chunk in [&chunks[2], &chunks[1], &chunks[1]] {
        write(chunk.clone()).await.expect("chunks are accepted in any order and more than once");
    }

    assert!(
        target.call::<AccountStatus>(Call::CommitImport { import_id }).await.is_err(),
        "the first chunk is missing"
    );
    assert_eq!(target.status().await.import_step, 0);

    write(chunks[0].clone()).await.expect("intact");
    assert_eq!(target.call_ok::<AccountStatus>(Call::CommitImport { import_id }).await.import_step, 1);
    target.complete_move_from(&source).await;
    assert!(target.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn new_page_evicts_only_the_longest_idle_import() {
    let (source, target) = TestCell::start_pair().await;
    let (abandoned_import_id, _) = start_first_page_import(&source, &target).await;
    let (import_id, blobs) = start_first_page_import(&source, &target).await;
    for _ in 1..bulkhead_cell_limits::moves::PENDING_PAGES_PER_ACCOUNT_MAX {
        start_first_page_import(&source, &target).await;
    }

    let (blob, index, chunk) = source.read_chunks(&blobs).await.expect("readable").swap_remove(0);
    assert!(
        target
            .call::<()>(Call::WriteChunk { import_id: abandoned_import_id, blob_index: blob, index, chunk })
            .await
            .is_err()
    );
    assert_eq!(target.complete_import(&source, ImportReceipt::NeedsChunks { import_id, blobs }).await, 3);
}

#[tokio::test]
async fn duplicate_out_of_order_and_stale_pages_change_nothing() {
    let (source, target) = TestCell::start_pair().await;
    let first_page = target.next_page(&source).await.expect("a first page");
    target.catch_up(&source).await;
    source.put("small", random_body(4, 100)).await;
    target.catch_up(&source).await;
    let step = target.status().await.import_step;
    let digests = target.digests().await;

    for wrong_step in [1, step, step + 2] {
        assert!(
            matches!(target.import(wrong_step, first_page.clone()).await, Ok(ImportReceipt::Imported(status)) if status.import_step == step)
        );
    }

    let truncated = first_page.slice(..first_page.len() / 2);
    assert!(matches!(target.import(step + 1, truncated).await, Err(TransferFailure::Permanent(_))));
    target
        .change_presence(PresenceCommand::Prepare { start_epoch: Epoch(3), kept_copy_epoch: Some(Epoch(1)) })
        .await
        .expect("a later move starts");

    assert!(
        matches!(target.import(step + 1, first_page).await, Err(TransferFailure::Permanent(_))),
        "a page of the earlier move is rejected"
    );
    assert_eq!(digests.first_difference(&target.digests().await), None);
}

#[tokio::test]
async fn damaged_chunk_fails_read_check_and_is_not_copied() {
    let (source, target) = TestCell::start_pair().await;
    let (_, blobs) = start_first_page_import(&source, &target).await;
    target.catch_up(&source).await;
    source.corrupt_first_chunk();
    assert_eq!(source.digests().await.first_difference(&target.digests().await), None);
    assert!(matches!(source.check_readable().await, Err(TransferFailure::Transient(_))));
    assert!(matches!(source.read_chunks(&blobs).await, Err(TransferFailure::Transient(_))));
    target.check_readable().await.expect("the copy is intact");
}

#[tokio::test]
async fn cell_of_another_fleet_cannot_decrypt_secrets_in_page() {
    let source = TestCell::start_source().await;
    let foreign_cell = TestCell::start(2, "the-token-of-another-fleet-of-cells").await;
    foreign_cell.start_copy(&source).await;
    let result = foreign_cell.import(1, foreign_cell.next_page(&source).await.expect("a first page")).await;
    assert!(matches!(&result, Err(TransferFailure::Permanent(message)) if message.contains("secrets")), "{result:?}");
    assert_eq!(foreign_cell.status().await.objects, 0);
}

#[tokio::test]
async fn export_fails_after_feed_consumer_is_removed() {
    let (source, target) = TestCell::start_caught_up_pair().await;
    source.call_ok::<()>(Call::RemoveFeedConsumer { feed_consumer: FEED_CONSUMER.into() }).await;
    let export = export_call(target.status().await.position);
    assert!(matches!(source.call::<Bytes>(export).await, Err(TransferFailure::Permanent(_))));
}

#[tokio::test]
async fn activated_kept_copy_serves_the_changes_it_imported() {
    let (old_cell, new_cell) = TestCell::start_pair().await;
    new_cell.complete_move_from(&old_cell).await;
    new_cell.put("followed", random_body(5, LARGE_OBJECT_BYTES)).await;
    assert_eq!(old_cell.catch_up(&new_cell).await, 3, "only the chunks of the new object are transferred");
    new_cell.put("unsent", random_body(6, 100)).await;

    old_cell.call_ok::<AccountStatus>(Call::DeleteFromCopy { buckets: Vec::new(), keys: Vec::new() }).await;
    old_cell.activate(3).await;
    assert!(
        old_cell.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await
            && old_cell.has_object_with_body("followed", &random_body(5, LARGE_OBJECT_BYTES)).await
    );
    assert!(!old_cell.has_object_with_body("unsent", &random_body(6, 100)).await);
    old_cell.put("after", random_body(7, LARGE_OBJECT_BYTES)).await;
}

#[tokio::test]
async fn standby_reads_back_test_chunk_and_keeps_position_on_bucket_deletion() {
    let (source, standby) = TestCell::start_caught_up_pair().await;
    let test_chunk = Chunk::new(random_body(8, 1_024));
    assert_eq!(standby.call_ok::<Chunk>(Call::WriteAndReadCanary(test_chunk.clone())).await, test_chunk);

    let delete_call = || Call::DeleteFromCopy { buckets: vec![BUCKET.into()], keys: Vec::new() };
    let position = standby.status().await.position;
    assert_eq!(standby.call_ok::<AccountStatus>(delete_call()).await.position, position);
    assert_eq!(standby.call_ok::<AccountInventory>(Call::GetInventory).await.buckets, []);
    source.call_ok::<AccountStatus>(delete_call()).await;
    assert!(
        source.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await,
        "a served account is not changed"
    );
}

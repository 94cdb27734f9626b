//! Tests of transferring objects that share blobs.

use super::{BUCKET, CHUNK_BYTES, LARGE_OBJECT_BYTES, TestCell, random_body};
use crate::{error::TransferError, export::TransferPage, translate};
use bulkhead_cell_index::{
    command::{Command, PutObject, Rejection},
    encryption::encrypted_size,
    format, keys,
    manifest::{Manifest, Run},
    move_state::MoveCommand,
    record::{BucketId, Layout, Object},
    sharing::{BlobReferences, SharedWriteCommand},
};
use bulkhead_cell_limits::DELETED_BUCKET_ROWS_PER_COMMAND;
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_index_testing::{
    account, build_put, consistency, create_bucket, delete_bucket, delete_objects, sharing::duplicate_blobs,
};
use bulkhead_model::Epoch;
use bulkhead_transfer::{
    PresenceCommand,
    call::{AccountStatus, Call, TransferFailure},
    copy_deletion::DiscardProof,
};

/// The name of a bucket that sorts after [`BUCKET`], so that its rows come later in a transfer page (a batch of index
/// rows).
const LAST_SORTED_BUCKET: &str = "zzz";

impl TestCell {
    pub(super) fn bucket_id(&self, name: &str) -> BucketId {
        let view = self.transfer_service.node.index.local_view();
        keys::buckets::by_name(name).get(view.reader()).expect("readable").expect("the bucket exists").id
    }

    pub(super) fn object_record(&self, key: &str) -> Object {
        self.transfer_service
            .node
            .index
            .local_view()
            .object(self.bucket_id(BUCKET), key)
            .expect("readable")
            .expect("the object exists")
    }

    pub(super) async fn apply(&self, command: Command) {
        self.transfer_service.execute(command).await.expect("the command is accepted");
    }

    /// Stores an object that references blobs of [`BUCKET`].
    pub(super) async fn put_shared_object(
        &self,
        bucket: &str,
        key: &str,
        Object { len, layout, encryption, manifest, .. }: Object,
    ) {
        let put = Box::new(PutObject { encryption, ..build_put(self.bucket_id(bucket), key, 1, len, layout, None) });
        let references = BlobReferences { source_bucket: Some(self.bucket_id(BUCKET)), ..BlobReferences::default() };
        self.apply(Command::WriteWithSharedBlobs(SharedWriteCommand::PutObject { put, manifest, references })).await;
    }

    async fn next_decoded_page(&self, source: &Self) -> TransferPage {
        format::decode(&self.next_page(source).await.expect("a page")).expect("the page decodes")
    }

    async fn assert_same_contents(&self, source: &Self) {
        assert_eq!(source.digests().await.first_difference(&self.digests().await), None);
        consistency::check_references(self.transfer_service.node.index.local_view().reader());
    }
}

/// Returns an all-zero object whose manifest has `run_count` runs. Each run adds 12 bytes to the object's record.
fn sparse_object(template: Object, run_count: usize) -> Object {
    let manifest =
        Manifest { piece_counts: Vec::new(), runs: vec![Run { source: None, offset: u64::MAX, len: 1 }; run_count] };
    Object {
        len: run_count as u64,
        layout: Layout::Segments(Vec::new()),
        manifest: Some(Box::new(manifest)),
        ..template
    }
}

#[tokio::test]
async fn shared_blob_is_transferred_and_checked_once() {
    let (source, target) = TestCell::start_pair().await;
    for (case_name, expected_chunks) in [("same page", 3), ("later page", 0)] {
        for key in ["large", "small"] {
            source.put_shared_object(BUCKET, &format!("{key}, {case_name}"), source.object_record(key)).await;
        }
        assert_eq!(target.catch_up(&source).await, expected_chunks, "{case_name}");
    }

    target.assert_same_contents(&source).await;
    assert!(duplicate_blobs(target.transfer_service.node.index.local_view().reader(), account(1)).is_empty());
    assert_eq!(target.check_readable().await.expect("intact") / LARGE_OBJECT_BYTES as u64, 1);
    target.corrupt_first_chunk();
    assert!(matches!(target.check_readable().await, Err(TransferFailure::Transient(_))));
}

#[tokio::test]
async fn kept_copy_reuses_blob_of_object_moved_to_another_bucket() {
    for deletes_bucket in [false, true] {
        let (old_cell, new_cell) = TestCell::start_pair().await;
        new_cell.complete_move_from(&old_cell).await;
        new_cell.apply(create_bucket(LAST_SORTED_BUCKET, 1, 2)).await;
        new_cell.put_shared_object(LAST_SORTED_BUCKET, "renamed", new_cell.object_record("large")).await;
        new_cell.apply(delete_objects(new_cell.bucket_id(BUCKET), &["large", "small"])).await;
        if deletes_bucket {
            new_cell.apply(delete_bucket(new_cell.bucket_id(BUCKET), BUCKET)).await;
        }

        assert_eq!(old_cell.catch_up(&new_cell).await, 0);
        old_cell
            .change_presence(PresenceCommand::Prepare { start_epoch: Epoch(2), kept_copy_epoch: Some(Epoch(1)) })
            .await
            .expect("the move back starts");

        old_cell.assert_same_contents(&new_cell).await;
        assert_eq!(old_cell.check_readable().await.expect("intact") / LARGE_OBJECT_BYTES as u64, 1);
    }
}

#[tokio::test]
async fn damaged_blob_is_not_reused() {
    let (source, target) = TestCell::start_caught_up_pair().await;
    let blob = target.object_record("large").layout.first_blob().expect("the object has a blob");
    target.corrupt_first_chunk();
    target.transfer_service.node.chunks.record_lost(chunk_id(blob, 0), false);
    for (key, expected_chunks) in [("second", 3), ("third", 0)] {
        source.put_shared_object(BUCKET, key, source.object_record("large")).await;
        assert_eq!(target.catch_up(&source).await, expected_chunks);
    }

    target.complete_move_from(&source).await;
    assert!(target.has_object_with_body("third", &random_body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn move_loses_only_the_damaged_block_of_a_chunk() {
    let (source, target) = TestCell::start_pair().await;
    let first_chunk = |cell: &TestCell| chunk_id(cell.object_record("large").layout.first_blob().expect("a blob"), 0);
    let read = async |cell: &TestCell, range| {
        let node = &cell.transfer_service.node;
        node.chunks.get(first_chunk(cell), range, node.chunk_deadline()).await
    };
    let len = encrypted_size(CHUNK_BYTES);
    let second_block = read(&source, CHUNK_BYTES..len).await.expect("intact");
    source.corrupt_first_chunk();
    crate::testing::keep_nodes(&source.transfer_service.node.chunks, source.disks.len());
    source.transfer_service.node.chunks.record_lost(first_chunk(&source), true);

    let shortened = source.transfer_service.read_chunk(first_chunk(&source).blob, 0, len - 1).await;
    assert!(matches!(shortened, Err(TransferError::InvalidChunk(_))));
    let remains = source.transfer_service.read_chunk(first_chunk(&source).blob, 0, len).await.expect("remains");
    assert!(!remains.is_intact(), "release 0.1.0 must reject them");
    target.catch_up(&source).await;

    assert!(target.transfer_service.node.chunks.repair_queue().is_lost(first_chunk(&target)));
    assert_eq!(read(&target, CHUNK_BYTES..len).await, Ok(second_block));
    read(&target, 0..1).await.expect_err("lost");
}

#[tokio::test]
async fn blobs_of_discarded_copy_are_not_reused() {
    let (source, target) = TestCell::start_pair().await;
    // Add many rows that sort before the large object, so that the background deletion of the discarded copy has not
    // yet reached that object when the next copy starts.
    for n in 0..3 * DELETED_BUCKET_ROWS_PER_COMMAND {
        source.put_shared_object(BUCKET, &n.to_string(), source.object_record("small")).await;
    }

    target.catch_up(&source).await;
    target
        .call_ok::<AccountStatus>(Call::DeleteCopyWithProof {
            step: target.status().await.import_step,
            proof: DiscardProof::ReleasedByAdmin,
        })
        .await;

    target.start_copy(&source).await;
    assert_eq!(target.catch_up(&source).await, 3);
    target.assert_same_contents(&source).await;
}

#[tokio::test]
async fn page_is_rejected_if_blob_was_released_after_translation() {
    for key in ["large", "small"] {
        let (source, target) = TestCell::start_caught_up_pair().await;
        source.put_shared_object(BUCKET, "copy", source.object_record(key)).await;

        let transfer_page = target.next_decoded_page(&source).await;
        let reusable_blobs = target.transfer_service.reusable_blobs(account(1));
        let stale_translation = translate::translate_page(
            target.transfer_service.node.index.local_view().reader(),
            transfer_page,
            Vec::new(),
            reusable_blobs,
        );

        source.apply(delete_objects(source.bucket_id(BUCKET), &[key, "copy"])).await;
        target.catch_up(&source).await;

        let step = target.status().await.import_step + 1;
        let page = Box::new(stale_translation.expect("the translation needs no new blob ids").page);
        let import = MoveCommand::Import { account: account(1), copy_start_epoch: Epoch(1), import_step: step, page };
        let error = target.transfer_service.execute(Command::Move(import)).await.expect_err("the blob was deleted");
        assert!(matches!(error, TransferError::Rejected(Rejection::BlobNotShareable)), "{error}");
        assert!(matches!(TransferFailure::from(error), TransferFailure::Transient(_)));
    }
}

#[tokio::test]
async fn large_record_is_imported_but_invalid_manifest_is_rejected() {
    let (source, target) = TestCell::start_pair().await;
    source.put_shared_object(BUCKET, "sparse", sparse_object(source.object_record("large"), 250_000)).await;
    target.catch_up(&source).await;
    target.assert_same_contents(&source).await;

    let valid_object = sparse_object(source.object_record("large"), 2);
    source.put_shared_object(BUCKET, "short", valid_object.clone()).await;
    let mut transfer_page = target.next_decoded_page(&source).await;
    transfer_page.page.buckets[0].rows[0].value = Some(format::encode(&Object { len: 3, ..valid_object }).into());
    let result = target.import(target.status().await.import_step + 1, transfer_page.encode()).await;
    assert_eq!(result.err(), Some(TransferError::from(Rejection::InvalidImport).into()));
}

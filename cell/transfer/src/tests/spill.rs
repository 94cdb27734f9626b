//! Tests that small object bodies are stored as chunks instead of in the index ("spilled") once the limit on inline
//! bytes is reached, for uploads and for every kind of import.

use super::{BUCKET, MACHINE_TOKEN, TestCell, account, random_body};
use crate::objects::IncomingObject;
use bulkhead_cell_index::{
    format,
    record::{Layout, Object},
    replication::IncomingVersion,
    undo::{
        OBJECT_KIND,
        transfer::{TransferredUndoRecord, UndoLogPage},
    },
};
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_index_testing::{consistency, delete_objects};
use bulkhead_model::Timestamp;
use bytes::Bytes;

impl TestCell {
    /// Returns a source cell whose object `small` has used up the limit on inline bytes.
    async fn start_at_inline_limit() -> Self {
        Self::start_with_inline_limit(1, MACHINE_TOKEN, Some(100)).await.with_account_and_objects().await
    }

    fn is_inline(&self, key: &str) -> bool {
        matches!(self.object_record(key).layout, Layout::Inline(_))
    }

    fn stored_inline_body(&self, key: &str) -> Bytes {
        let blob = self.object_record(key).layout.first_blob().expect("the object has a blob");
        self.transfer_service.node.index.local_view().inline_body(blob).expect("the object is inline")
    }
}

#[tokio::test]
async fn small_bodies_become_chunks_at_limit_until_deletes_free_space() {
    let cell = TestCell::start_at_inline_limit().await;
    cell.put("beyond", random_body(3, 100)).await;
    cell.put("empty", Bytes::new()).await;
    assert!(cell.is_inline("small") && !cell.is_inline("beyond"));
    assert!(
        cell.has_object_with_body("beyond", &random_body(3, 100)).await
            && cell.has_object_with_body("empty", &[]).await
    );
    cell.apply(delete_objects(cell.bucket_id(BUCKET), &["small"])).await;
    cell.put("again", random_body(4, 100)).await;
    assert!(cell.is_inline("again"));
    consistency::check_references(cell.transfer_service.node.index.local_view().reader());
}

#[tokio::test]
async fn account_moves_to_cell_without_inline_space_and_back() {
    let old_cell = TestCell::start_source().await;
    let new_cell = TestCell::start_with_inline_limit(2, MACHINE_TOKEN, Some(0)).await;
    new_cell.start_copy(&old_cell).await;
    old_cell.put("empty", Bytes::new()).await;
    old_cell.put("largest", random_body(3, 16 << 10)).await;
    old_cell.put_shared_object(BUCKET, "copy", old_cell.object_record("small")).await;
    new_cell.catch_up(&old_cell).await;

    // Rewrite `small` in the old cell. The new cell then receives a row with an inline body, and that row replaces one
    // whose identical body it has stored as a chunk.
    old_cell.put_shared_object(BUCKET, "small", old_cell.object_record("small")).await;
    new_cell.complete_move_from(&old_cell).await;
    for (key, expected) in
        [("small", random_body(2, 100)), ("copy", random_body(2, 100)), ("largest", random_body(3, 16 << 10))]
    {
        assert!(!new_cell.is_inline(key) && new_cell.has_object_with_body(key, &expected).await, "{key}");
    }
    assert!(new_cell.has_object_with_body("empty", &[]).await);

    new_cell.put_shared_object(BUCKET, "copy", new_cell.object_record("small")).await;
    old_cell.catch_up(&new_cell).await;
    old_cell.activate(3).await;
    assert!(
        old_cell.has_object_with_body("small", &random_body(2, 100)).await
            && old_cell.has_object_with_body("copy", &random_body(2, 100)).await
    );
    [old_cell, new_cell]
        .iter()
        .for_each(|cell| consistency::check_references(cell.transfer_service.node.index.local_view().reader()));
}

#[tokio::test]
async fn restored_body_becomes_chunk_unless_truncated() {
    let cell = TestCell::start_at_inline_limit().await;
    let restore =
        |stored_inline_body| {
            let bucket = cell.bucket_id(BUCKET);
            let object = cell.object_record("small");
            let incoming = IncomingObject {
                bucket,
                key: "restored".into(),
                object,
                source_blob_ids: Vec::new(),
                inline_body: Some(stored_inline_body),
            };
            let started_at = Timestamp(u64::MAX);

            cell.transfer_service.import_object(account(1), incoming, None, move |object, body| {
                IncomingVersion::Restored { object, body, started_at }
            })
        };

    restore(cell.stored_inline_body("small").slice(1..)).await.expect_err("a byte is missing");
    restore(cell.stored_inline_body("small")).await.expect("restored");
    assert!(!cell.is_inline("restored") && cell.has_object_with_body("restored", &random_body(2, 100)).await);
}

#[tokio::test]
async fn undo_records_that_share_a_body_share_its_chunk() {
    let cell = TestCell::start_at_inline_limit().await;
    let object = cell.object_record("small");
    let stored_inline_body = cell.stored_inline_body("small");
    let record = |body: Option<Bytes>| TransferredUndoRecord {
        time: Timestamp(1),
        bucket: BUCKET.into(),
        kind: OBJECT_KIND,
        key: "small".into(),
        previous_value: Some(format::encode(&object).into()),
        reuses_existing_blobs: body.is_none(),
        inline_body: body,
    };

    let mut page =
        UndoLogPage { records: vec![record(Some(stored_inline_body.clone())), record(None)], ..UndoLogPage::default() };
    cell.transfer_service.spill_undo_inline_bodies(account(1), &mut page).await.expect("stored");
    for record in page.records {
        let object: Object = format::decode(record.object().expect("an object")).expect("valid");
        let (Layout::Segments(segments), None) = (object.layout, record.inline_body) else {
            panic!("the body is stored as a chunk instead of inline")
        };
        let node = &cell.transfer_service.node;
        let range = 0..stored_inline_body.len() as u32;
        let chunk = node.chunks.get(chunk_id(segments[0].blob, 0), range, node.chunk_deadline()).await;
        assert_eq!(chunk.expect("readable"), stored_inline_body);
    }
}

//! Tests of the limit on inline bodies, for uploads and for every kind of import.

use super::{BUCKET, Cell, FLEET_TOKEN, account, body};
use crate::moves::objects::Incoming;
use bulkhead_cell_index::{
    format,
    record::{Layout, Object},
    replication::Received,
    testing::{audit, delete},
    undo::{
        OBJECT,
        transfer::{LogPage, MovedRecord},
    },
};
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_model::Timestamp;
use bytes::Bytes;

impl Cell {
    /// A source whose object `small` has used up the limit.
    async fn at_limit() -> Self {
        Self::start_with(1, FLEET_TOKEN, Some(100)).await.serving().await
    }

    fn is_inline(&self, key: &str) -> bool {
        matches!(self.record(key).layout, Layout::Inline(_))
    }

    fn stored_body(&self, key: &str) -> Bytes {
        let blob = self.record(key).layout.first_blob().expect("the object has a blob");
        self.moves.cell.index.local().inline_body(blob).expect("the object is inline")
    }
}

#[tokio::test]
async fn small_bodies_become_chunks_at_the_limit_until_deletes_make_room() {
    let cell = Cell::at_limit().await;
    cell.put("beyond", body(3, 100)).await;
    cell.put("empty", Bytes::new()).await;
    assert!(cell.is_inline("small") && !cell.is_inline("beyond"));
    assert!(cell.has("beyond", &body(3, 100)).await && cell.has("empty", &[]).await);
    cell.apply(delete(cell.bucket_id(BUCKET), &["small"])).await;
    cell.put("again", body(4, 100)).await;
    assert!(cell.is_inline("again"));
    audit::references(cell.moves.cell.index.local().reader());
}

#[tokio::test]
async fn an_account_moves_into_a_cell_without_room_for_inline_bodies_and_back() {
    let old = Cell::source().await;
    let new = Cell::start_with(2, FLEET_TOKEN, Some(0)).await;
    new.begin_copy(&old).await;
    old.put("empty", Bytes::new()).await;
    old.put("largest", body(3, 16 << 10)).await;
    old.share(BUCKET, "copy", old.record("small")).await;
    new.catch_up(&old).await;
    // This row arrives inline, and replaces one that has the same origin in a chunk.
    old.share(BUCKET, "small", old.record("small")).await;
    new.take_over(&old).await;
    for (key, expected) in [("small", body(2, 100)), ("copy", body(2, 100)), ("largest", body(3, 16 << 10))] {
        assert!(!new.is_inline(key) && new.has(key, &expected).await, "{key}");
    }
    assert!(new.has("empty", &[]).await);

    new.share(BUCKET, "copy", new.record("small")).await;
    old.catch_up(&new).await;
    old.activate(3).await;
    assert!(old.has("small", &body(2, 100)).await && old.has("copy", &body(2, 100)).await);
    [old, new].iter().for_each(|cell| audit::references(cell.moves.cell.index.local().reader()));
}

#[tokio::test]
async fn a_restored_object_becomes_a_chunk_unless_its_body_is_truncated() {
    let cell = Cell::at_limit().await;
    let restore = |stored| {
        let bucket = cell.bucket_id(BUCKET);
        let object = cell.record("small");
        let incoming = Incoming { bucket, key: "restored".into(), object, sources: Vec::new(), body: Some(stored) };
        let began = Timestamp(u64::MAX);
        cell.moves.take(account(1), incoming, None, move |object, body| Received::Restored { object, body, began })
    };
    restore(cell.stored_body("small").slice(1..)).await.expect_err("a byte is missing");
    restore(cell.stored_body("small")).await.expect("restored");
    assert!(!cell.is_inline("restored") && cell.has("restored", &body(2, 100)).await);
}

#[tokio::test]
async fn undo_records_that_share_a_body_share_its_chunk() {
    let cell = Cell::at_limit().await;
    let object = cell.record("small");
    let stored = cell.stored_body("small");
    let record = |body: Option<Bytes>| MovedRecord {
        time: Timestamp(1),
        bucket: BUCKET.into(),
        kind: OBJECT,
        key: "small".into(),
        before: Some(format::encode(&object).into()),
        is_shared: body.is_none(),
        body,
    };
    let mut page = LogPage { records: vec![record(Some(stored.clone())), record(None)], ..LogPage::default() };
    cell.moves.spill_log(account(1), &mut page).await.expect("stored");
    for record in page.records {
        let object: Object = format::decode(record.object().expect("an object")).expect("valid");
        let (Layout::Segments(segments), None) = (object.layout, record.body) else { panic!("still inline") };
        let node = &cell.moves.cell;
        let range = 0..stored.len() as u32;
        let chunk = node.chunks.get(chunk_id(segments[0].blob, 0), range, node.chunk_deadline()).await;
        assert_eq!(chunk.expect("readable"), stored);
    }
}

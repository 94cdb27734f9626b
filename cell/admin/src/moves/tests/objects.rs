//! Tests of importing single objects into a live bucket.

use super::{BUCKET, Cell, LARGE, account, body};
use crate::moves::{error::MoveError, objects::Incoming};
use bulkhead_cell_index::{
    record::{Layout, Object},
    replication::Received,
};
use bulkhead_model::Timestamp;
use bulkhead_moves::call::Receipt;

/// Offers the cell its own object `large` under another key, with the ids of so many of its blobs.
async fn offer(cell: &Cell, blobs: usize) -> Result<Receipt, MoveError> {
    let view = cell.moves.serving(account(1)).await?;
    let bucket = view.bucket(BUCKET)?.expect("created").id;
    let object: Object = view.object(bucket, "large")?.expect("stored");
    let Layout::Segments(segments) = &object.layout else { panic!("it is too large to be inline") };
    let sources = segments.iter().map(|segment| segment.blob).take(blobs).collect();
    let incoming = Incoming { bucket, key: "taken".into(), object, sources, body: None };
    let began = Timestamp(u64::MAX);
    cell.moves.take(account(1), incoming, None, |object, body| Received::Restored { object, body, began }).await
}

#[tokio::test]
async fn an_object_appears_with_its_last_chunk_and_decrypts_under_new_blob_ids() {
    let cell = Cell::source().await;
    assert!(matches!(offer(&cell, 0).await, Err(MoveError::Refused(_))), "a segment has no source");
    let receipt = offer(&cell, 1).await.expect("accepted");
    assert!(!cell.has("taken", &body(1, LARGE)).await);
    assert_eq!(cell.complete(&cell, receipt).await, 3);
    assert!(cell.has("taken", &body(1, LARGE)).await);
}

#[tokio::test]
async fn a_copy_takes_no_single_object() {
    let (source, target) = Cell::pair().await;
    target.catch_up(&source).await;
    assert!(matches!(offer(&target, 1).await, Err(MoveError::Refused(_))));
}

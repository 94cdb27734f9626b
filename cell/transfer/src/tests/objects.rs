//! Tests of importing single objects into a bucket of an account that the cell serves.

use super::{BUCKET, LARGE_OBJECT_BYTES, TestCell, account, random_body};
use crate::{error::TransferError, objects::IncomingObject};
use bulkhead_cell_index::{
    record::{Layout, Object},
    replication::IncomingVersion,
};
use bulkhead_model::Timestamp;
use bulkhead_transfer::call::ImportReceipt;

/// Imports the cell's own object `large` under another key, supplying the source ids of its first `blob_count` blobs.
async fn import_large_object(cell: &TestCell, blob_count: usize) -> Result<ImportReceipt, TransferError> {
    let view = cell.transfer_service.view_if_account_is_served(account(1)).await?;
    let bucket = view.bucket(BUCKET)?.expect("created").id;
    let object: Object = view.object(bucket, "large")?.expect("stored");
    let Layout::Segments(segments) = &object.layout else { panic!("the object is too large to be inline") };
    let source_blob_ids = segments.iter().map(|segment| segment.blob).take(blob_count).collect();
    let incoming = IncomingObject { bucket, key: "taken".into(), object, source_blob_ids, inline_body: None };
    let started_at = Timestamp(u64::MAX);

    cell.transfer_service
        .import_object(account(1), incoming, None, |object, body| IncomingVersion::Restored {
            object,
            body,
            started_at,
        })
        .await
}

#[tokio::test]
async fn object_appears_after_last_chunk_and_decrypts_with_new_blob_ids() {
    let cell = TestCell::start_source().await;
    assert!(
        matches!(import_large_object(&cell, 0).await, Err(TransferError::Rejected(_))),
        "the import is rejected if a segment has no source blob id"
    );
    let receipt = import_large_object(&cell, 1).await.expect("accepted");
    assert!(!cell.has_object_with_body("taken", &random_body(1, LARGE_OBJECT_BYTES)).await);
    assert_eq!(cell.complete_import(&cell, receipt).await, 3);
    assert!(cell.has_object_with_body("taken", &random_body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn copy_rejects_single_object_import() {
    let (_source, target) = TestCell::start_caught_up_pair().await;
    assert!(matches!(import_large_object(&target, 1).await, Err(TransferError::Rejected(_))));
}

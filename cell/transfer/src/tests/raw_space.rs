//! Tests of writes and moves into an erasure-coded cell whose erasure-coding job has a backlog.

use super::{LARGE_OBJECT_BYTES, MACHINE_TOKEN, TestCell, random_body};
use crate::testing::{BUCKET, blueprint, root_caller};
use bulkhead_cell_index::{
    coding::{CodingCommand, CodingQueue},
    command::{Command, Rejection},
};
use bulkhead_cell_ops::{OpError, body::Body, put_object};
use bulkhead_model::{blueprint::Redundancy, erasure::ErasureConfig, raw_space::WriteKind, rejection::Reason};
use bulkhead_transfer::call::{NO_RAW_SPACE_MESSAGE, TransferFailure};

/// Returns a cell with capacity for ten large objects once they are erasure-coded. Its raw disk space holds only seven
/// while they are still replicated.
async fn erasure_coded_cell(blob_bytes_min: u64) -> TestCell {
    let mut blueprint = blueprint();
    blueprint.redundancy = Redundancy::Erasure(ErasureConfig { blob_bytes_min, ..ErasureConfig::default() });
    blueprint.capacity.bytes = 10 * LARGE_OBJECT_BYTES as u64;
    let budget = blueprint.raw_space_budget().map(|budget| budget.with_blob_bytes_max(LARGE_OBJECT_BYTES as u64));
    let mut cell = TestCell::start_with_blueprint(2, MACHINE_TOKEN, blueprint).await;
    cell.transfer_service.node.raw_space_budget = budget;
    cell
}

/// Updates the index as the erasure-coding job would, but stores no shards.
async fn mark_all_blobs_erasure_coded(cell: &TestCell) {
    let waiting_blobs = CodingQueue::Waiting
        .list_page(cell.transfer_service.node.index.local_view().reader(), CodingQueue::start_position(), 100)
        .expect("readable");
    for make_command in [CodingCommand::MarkCoded, CodingCommand::MarkCopiesFreeable] {
        let blobs = waiting_blobs.iter().map(|(_, segment)| segment.blob).collect();
        cell.transfer_service.execute(Command::ErasureCoding(make_command(blobs))).await.expect("applied");
    }
}

async fn with_seven_large_objects(cell: TestCell) -> TestCell {
    let cell = cell.with_account_and_objects().await;
    for number in 2..=7 {
        cell.put(&format!("large-{number}"), random_body(number, LARGE_OBJECT_BYTES)).await;
    }
    cell
}

async fn put_eighth_object(cell: &TestCell) -> Result<(), OpError> {
    let request =
        put_object::Request::new(BUCKET.into(), "eighth".into(), Body::from_bytes(random_body(8, LARGE_OBJECT_BYTES)));
    put_object::run(&cell.transfer_service.node, &root_caller(&cell.transfer_service.node), request).await.map(drop)
}

#[tokio::test]
async fn write_is_throttled_until_coding_frees_raw_space() {
    let cell = with_seven_large_objects(erasure_coded_cell(1).await).await;
    assert!(matches!(put_eighth_object(&cell).await, Err(OpError::Overloaded(Reason::CodingBehind))));
    cell.put("inline", random_body(9, 16 << 10)).await;
    mark_all_blobs_erasure_coded(&cell).await;
    put_eighth_object(&cell).await.expect("erasure coding has freed the space of the full copies");
}

#[tokio::test]
async fn cell_with_blobs_too_small_to_code_reports_full() {
    let cell = with_seven_large_objects(erasure_coded_cell(1 << 20).await).await;
    assert!(matches!(put_eighth_object(&cell).await, Err(OpError::Rejected(Rejection::CellFull { .. }))));
}

#[tokio::test]
async fn move_from_replicated_cell_waits_for_erasure_coding() {
    let source = with_seven_large_objects(TestCell::start(1, MACHINE_TOKEN).await).await;
    let target = erasure_coded_cell(1).await;
    for object_count in [9, 11] {
        let result = target
            .transfer_service
            .check_space(WriteKind::Transfer, object_count * LARGE_OBJECT_BYTES as u64)
            .map_err(TransferFailure::from);
        assert!(
            matches!(result, Err(TransferFailure::Permanent(message)) if message.contains(NO_RAW_SPACE_MESSAGE)),
            "the error is permanent because coding cannot free enough space"
        );
    }

    target.start_copy(&source).await;
    target.catch_up(&source).await;
    put_eighth_object(&source).await.expect("stored");

    let page = target.next_page(&source).await.expect("a change");
    let result = target.import(target.status().await.import_step + 1, page).await;
    assert!(
        matches!(result, Err(TransferFailure::Transient(message)) if message.contains("waiting for erasure coding"))
    );
    mark_all_blobs_erasure_coded(&target).await;
    target.complete_move_from(&source).await;
    assert!(target.has_object_with_body("eighth", &random_body(8, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn chunks_of_a_move_count_toward_the_pace_of_uploads() {
    let (_source, target) = TestCell::start_caught_up_pair().await;
    assert!(target.transfer_service.node.chunks.upload_pacer().total_bytes() >= LARGE_OBJECT_BYTES as u64);
}

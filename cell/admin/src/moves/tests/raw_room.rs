//! Writes and moves into a coded cell whose coder is behind.

use super::{Cell, FLEET_TOKEN, LARGE, body};
use crate::testing::{BUCKET, blueprint, caller};
use bulkhead_cell_index::{
    coding::{CodingCommand, Queue},
    command::{Command, Refusal},
};
use bulkhead_cell_ops::{OpError, body::Body, put_object};
use bulkhead_model::{blueprint::Redundancy, erasure::Erasure, raw_space::WriteKind, refusal::Reason};
use bulkhead_moves::call::{Failure, NO_RAW_SPACE};

/// A cell for ten large objects, with raw space for the copies of seven.
async fn coded(blob_bytes_min: u64) -> Cell {
    let mut blueprint = blueprint();
    blueprint.redundancy = Redundancy::Erasure(Erasure { blob_bytes_min, ..Erasure::default() });
    blueprint.capacity.bytes = 10 * LARGE as u64;
    let budget = blueprint.raw_budget().map(|budget| budget.with_largest_blob(LARGE as u64));
    let mut cell = Cell::start_from(2, FLEET_TOKEN, blueprint).await;
    cell.moves.cell.raw_budget = budget;
    cell
}

/// Advances the index as the coder would, but stores no shards.
async fn finish_coding(cell: &Cell) {
    let waiting = Queue::Waiting.page(cell.moves.cell.index.local().reader(), Queue::start(), 100).expect("readable");
    for step in [CodingCommand::MarkCoded, CodingCommand::DropCopies] {
        let blobs = waiting.iter().map(|(_, segment)| segment.blob).collect();
        cell.moves.execute(Command::Coding(step(blobs))).await.expect("applied");
    }
}

async fn with_seven_objects(cell: Cell) -> Cell {
    let cell = cell.serving().await;
    for number in 2..=7 {
        cell.put(&format!("large-{number}"), body(number, LARGE)).await;
    }
    cell
}

async fn put_eighth(cell: &Cell) -> Result<(), OpError> {
    let request = put_object::Request::new(BUCKET.into(), "eighth".into(), Body::from_bytes(body(8, LARGE)));
    put_object::run(&cell.moves.cell, &caller(&cell.moves.cell), request).await.map(drop)
}

#[tokio::test]
async fn a_write_is_slowed_down_until_the_coder_has_freed_raw_space() {
    let cell = with_seven_objects(coded(1).await).await;
    assert!(matches!(put_eighth(&cell).await, Err(OpError::Overloaded(Reason::CodingBehind))));
    cell.put("inline", body(9, 16 << 10)).await;
    finish_coding(&cell).await;
    put_eighth(&cell).await.expect("the copies were freed");
}

#[tokio::test]
async fn a_cell_whose_blobs_are_too_small_to_be_coded_reports_that_it_is_full() {
    let cell = with_seven_objects(coded(1 << 20).await).await;
    assert!(matches!(put_eighth(&cell).await, Err(OpError::Refused(Refusal::CellFull { .. }))));
}

#[tokio::test]
async fn a_move_from_a_replicated_cell_waits_for_the_coder() {
    let source = with_seven_objects(Cell::start(1, FLEET_TOKEN).await).await;
    let target = coded(1).await;
    for objects in [9, 11] {
        let huge = target.moves.check_room(WriteKind::Transfer, objects * LARGE as u64).map_err(Failure::from);
        assert!(matches!(huge, Err(Failure::Permanent(why)) if why.contains(NO_RAW_SPACE)), "waiting cannot help");
    }
    target.begin_copy(&source).await;
    target.catch_up(&source).await;
    put_eighth(&source).await.expect("stored");
    let page = target.next_page(&source).await.expect("a change");
    let refused = target.import(target.status().await.step + 1, page).await;
    assert!(matches!(refused, Err(Failure::Transient(why)) if why.contains("waiting for erasure coding")));
    finish_coding(&target).await;
    target.take_over(&source).await;
    assert!(target.has("eighth", &body(8, LARGE)).await);
}

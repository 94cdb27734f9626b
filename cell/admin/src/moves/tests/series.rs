//! The calls with which the control plane stops a worker and checks its work.

use super::{Cell, account, body};
use bulkhead_cell_index::{command::Command, undo::UndoCommand};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::{
    Order,
    call::{Call, Status},
    series::Series,
    undo::{UndoCall, UndoExported, UndoStatus},
};

#[tokio::test]
async fn a_new_series_discards_the_page_in_transit() {
    let (source, target) = Cell::pair().await;
    let receipt = target.import(1, target.next_page(&source).await.expect("a first page")).await.expect("accepted");
    assert_eq!(target.must::<Status>(Call::BeginSeries { began: Epoch(2) }).await.step, 0, "another copy");
    let begun: Status = target.must(Call::BeginSeries { began: Epoch(1) }).await;
    assert_eq!(target.complete(&source, receipt).await, 3);
    assert_eq!(target.status().await.objects, 0);

    target.take_over(&source).await;
    assert_eq!(Series::of(Epoch(1), &target.status().await), Series::of(Epoch(1), &begun));
}

#[test]
fn a_series_is_not_reused_in_the_same_millisecond_or_by_a_rebuilt_copy() {
    let first = Series::first_step(0, Timestamp(5));
    let later = [Series::first_step(first + 1, Timestamp(5)), Series::first_step(0, Timestamp(9))];
    assert_eq!((first, later), (5 << 21, [6 << 21, 9 << 21]));
}

#[tokio::test]
async fn an_undo_log_is_complete_only_after_its_last_page() {
    let (source, target) = Cell::pair().await;
    let keep = UndoCommand::SetDays { account: account(1), days: Some(7) };
    source.moves.execute(Command::Undo(keep)).await.expect("the account exists");
    source.put("small", body(3, 100)).await;
    source.order(Order::Fence { epoch: Epoch(1) }).await.expect("it serves");
    let is_complete = |position| source.must::<bool>(Call::Undo(UndoCall::IsComplete { position }));
    let UndoStatus { position, .. } = target.must(Call::Undo(UndoCall::Status)).await;
    assert!(!is_complete(position.clone()).await);
    let last: UndoExported = source.must(Call::Undo(UndoCall::Export { position })).await;
    assert!(is_complete(last.position).await);
}

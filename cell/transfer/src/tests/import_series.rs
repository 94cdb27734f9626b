//! Tests of the calls with which the control plane stops a transfer worker and checks its work. Each imported page has
//! a sequence number, its import step. An import series is the range of steps that one job may use, so starting a new
//! series stops earlier jobs.

use super::{BUCKET, TestCell, account, random_body};
use bulkhead_cell_index::{command::Command, undo::UndoCommand};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_transfer::{
    PresenceCommand,
    call::{AccountStatus, Call, ImportReceipt},
    import_session::ImportSession,
    undo::{ExportedUndoPage, UndoCall, UndoStatus},
};

#[tokio::test]
async fn new_import_series_discards_page_in_transit() {
    let (source, target) = TestCell::start_pair().await;
    let receipt = target.import(1, target.next_page(&source).await.expect("a first page")).await.expect("accepted");
    assert_eq!(
        target.call_ok::<AccountStatus>(Call::BeginImportSession { start_epoch: Epoch(2) }).await.import_step,
        0,
        "a series for another copy is ignored"
    );

    let series_status: AccountStatus = target.call_ok(Call::BeginImportSession { start_epoch: Epoch(1) }).await;
    let ImportReceipt::NeedsChunks { import_id, blobs } = receipt else { panic!("the page has a large object") };
    assert_eq!(target.write_chunks(&source, import_id, &blobs).await, 3);
    assert!(target.call::<AccountStatus>(Call::CommitImport { import_id }).await.is_err());
    assert_eq!(target.status().await.objects, 0);

    target.complete_move_from(&source).await;
    assert_eq!(
        ImportSession::from_status(Epoch(1), &target.status().await),
        ImportSession::from_status(Epoch(1), &series_status)
    );
}

#[test]
fn series_is_not_reused_in_same_millisecond_or_by_rebuilt_copy() {
    let first_step = ImportSession::first_step_of_next_session(0, Timestamp(5));
    let later_steps = [
        ImportSession::first_step_of_next_session(first_step + 1, Timestamp(5)),
        ImportSession::first_step_of_next_session(0, Timestamp(9)),
    ];
    assert_eq!((first_step, later_steps), (5 << 21, [6 << 21, 9 << 21]));
}

#[tokio::test]
async fn undo_log_is_complete_only_after_last_page() {
    let (source, target) = TestCell::start_pair().await;
    let enable_undo_log = UndoCommand::SetDays { account: account(1), days: Some(7) };
    source.transfer_service.execute(Command::Undo(enable_undo_log)).await.expect("the account exists");
    source.put("small", random_body(3, 100)).await;
    source.change_presence(PresenceCommand::Fence { epoch: Epoch(1) }).await.expect("the source serves the account");

    let is_complete = |position| source.call_ok::<bool>(Call::Undo(UndoCall::IsComplete { position }));
    let UndoStatus { position, .. } = target.call_ok(Call::Undo(UndoCall::Status)).await;
    assert!(!is_complete(position.clone()).await);

    let last_page: ExportedUndoPage = source.call_ok(Call::Undo(UndoCall::Export { position })).await;
    assert!(is_complete(last_page.position).await);
}

#[tokio::test]
async fn exported_undo_page_pins_the_blobs_of_its_objects() {
    let (source, target) = TestCell::start_pair().await;
    let enable_undo_log = UndoCommand::SetDays { account: account(1), days: Some(7) };
    source.transfer_service.execute(Command::Undo(enable_undo_log)).await.expect("the account exists");

    let index = &source.transfer_service.node.index;
    let view = index.linearizable_view(source.transfer_service.deadline()).await.expect("a quorum");
    let bucket = view.bucket(BUCKET).expect("readable").expect("the bucket exists");
    let object = view.object(bucket.id, "large").expect("readable").expect("the object exists");
    let blob = object.layout.chunked_blobs().next().expect("the object has chunks");
    drop(view);

    source.put("large", random_body(3, 100)).await;
    source.change_presence(PresenceCommand::Fence { epoch: Epoch(1) }).await.expect("the source serves the account");
    assert!(!index.running_reads().is_pinned(blob));

    let UndoStatus { position, .. } = target.call_ok(Call::Undo(UndoCall::Status)).await;
    source.call_ok::<ExportedUndoPage>(Call::Undo(UndoCall::Export { position })).await;
    assert!(index.running_reads().is_pinned(blob));
}

//! Tests that a cell deletes its copy of an account only if it is given a proof that no data would be lost.

use super::{FEED_CONSUMER, FLEET_TOKEN, LARGE_OBJECT_BYTES, TestCell, account, body};
use bulkhead_cell_index::{command::Command, undo::UndoCommand};
use bulkhead_model::Epoch;
use bulkhead_transfer::{
    Order, Presence,
    call::{Call, OrderParams, Status},
    discard::{DiscardProof, RESTORE_FEED_CONSUMER},
};

fn verified_proof(epoch: u64) -> DiscardProof {
    DiscardProof::Verified { cell: "c2".parse().expect("the cell id is valid"), epoch: Epoch(epoch) }
}

fn discard(proof: DiscardProof) -> Call {
    Call::OrderWithProof { order: Order::Discard { start_epoch: Epoch(9) }, params: OrderParams::default(), proof }
}

#[tokio::test]
async fn complete_copy_is_not_deleted_without_valid_proof() {
    let (source, copy) = TestCell::pair().await;
    copy.catch_up(&source).await;
    assert!(!copy.call_ok::<bool>(Call::IsProvisional).await);

    let step = copy.status().await.step;
    for call in [
        Call::Order(Order::Discard { start_epoch: Epoch(1) }, OrderParams::default()),
        Call::Order(Order::Prepare { start_epoch: Epoch(2), kept_copy: None }, OrderParams::default()),
        Call::ResetCopy { step },
        Call::ResetCopyWithProof { step, proof: DiscardProof::Provisional },
        discard(verified_proof(0)),
        discard(DiscardProof::Tombstone { epoch: Epoch(0) }),
    ] {
        let response = copy.call::<Status>(call.clone()).await;
        assert!(response.as_ref().is_err_and(|error| error.to_string().contains("no proof")), "{call:?}: {response:?}");
    }

    copy.activate(2).await;
    assert!(copy.has_object("large", &body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn each_proof_deletes_a_complete_copy() {
    let (source, copy) = TestCell::pair().await;
    for proof in [verified_proof(1), DiscardProof::Tombstone { epoch: Epoch(1) }, DiscardProof::Released] {
        copy.catch_up(&source).await;
        let status_after: Status =
            copy.call_ok(Call::ResetCopyWithProof { step: copy.status().await.step, proof }).await;
        assert_eq!((status_after.presence, status_after.objects), (Presence::Absent { after: Epoch(0) }, 0));
        copy.start_copy(&source).await;
    }
}

#[tokio::test]
async fn incomplete_or_restored_copy_needs_no_external_proof() {
    let source = TestCell::source().await;
    let copy = TestCell::start(2, FLEET_TOKEN).await;
    copy.start_copy(&source).await;
    assert!(matches!(copy.call_ok::<Status>(Call::ResetCopy { step: 0 }).await.presence, Presence::Absent { .. }));

    let parameters = OrderParams { feed_consumer: RESTORE_FEED_CONSUMER.into(), ..OrderParams::default() };
    copy.call_ok::<Status>(Call::Order(Order::Prepare { start_epoch: Epoch(1), kept_copy: None }, parameters)).await;
    copy.catch_up(&source).await;
    assert!(copy.call_ok::<bool>(Call::IsProvisional).await);
    assert_eq!(copy.call_ok::<Status>(discard(DiscardProof::Provisional)).await.objects, 0);
}

#[tokio::test]
async fn served_or_fenced_account_is_never_deleted() {
    let cell = TestCell::source().await;
    assert_eq!(cell.call_ok::<Status>(discard(DiscardProof::Released)).await.objects, 2);
    cell.order(Order::Fence { epoch: Epoch(1) }).await.expect("the cell serves the account");
    assert_eq!(cell.call_ok::<Status>(discard(DiscardProof::Released)).await.objects, 2);

    let order = Order::Prepare { start_epoch: Epoch(5), kept_copy: None };
    let parameters = OrderParams { feed_consumer: FEED_CONSUMER.into(), ..OrderParams::default() };
    assert!(
        cell.call::<Status>(Call::OrderWithProof { order, params: parameters, proof: verified_proof(5) })
            .await
            .is_err()
    );

    assert_eq!(cell.status().await.objects, 2);
}

#[tokio::test]
async fn inspection_reads_chunks_referenced_only_by_undo_log() {
    let cell = TestCell::source().await;
    let bytes_before = cell.inspect().await.expect("nothing is damaged");
    let enable_undo_log = UndoCommand::SetDays { account: account(1), days: Some(7) };
    cell.moves.execute(Command::Undo(enable_undo_log)).await.expect("the account exists");
    cell.put("large", body(3, 100)).await;
    assert_eq!(cell.inspect().await, Ok(bytes_before));
    cell.corrupt_first_chunk();
    assert!(cell.inspect().await.is_err());
}

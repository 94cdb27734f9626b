//! The proof that a cell requires before it deletes a copy.

use super::{Cell, FLEET_TOKEN, FOLLOWER, LARGE, account, body};
use bulkhead_cell_index::{command::Command, undo::UndoCommand};
use bulkhead_model::Epoch;
use bulkhead_moves::{
    Order, Presence,
    call::{Call, Status, Terms},
    discard::{DiscardProof, RESTORE_FOLLOWER},
};

fn verified(epoch: u64) -> DiscardProof {
    DiscardProof::Verified { cell: "c2".parse().expect("a label"), epoch: Epoch(epoch) }
}

fn discard(proof: DiscardProof) -> Call {
    Call::ProvenOrder { order: Order::Discard { began: Epoch(9) }, terms: Terms::default(), proof }
}

#[tokio::test]
async fn a_complete_copy_is_not_deleted_without_a_proof_that_covers_it() {
    let (source, copy) = Cell::pair().await;
    copy.catch_up(&source).await;
    assert!(!copy.must::<bool>(Call::IsProvisional).await);
    let step = copy.status().await.step;
    for call in [
        Call::Order(Order::Discard { began: Epoch(1) }, Terms::default()),
        Call::Order(Order::Prepare { began: Epoch(2), keeps: None }, Terms::default()),
        Call::Forget { step },
        Call::ProvenForget { step, proof: DiscardProof::Provisional },
        discard(verified(0)),
        discard(DiscardProof::Tombstone { epoch: Epoch(0) }),
    ] {
        let answer = copy.call::<Status>(call.clone()).await;
        assert!(answer.as_ref().is_err_and(|why| why.to_string().contains("no proof")), "{call:?}: {answer:?}");
    }
    copy.activate(2).await;
    assert!(copy.has("large", &body(1, LARGE)).await);
}

#[tokio::test]
async fn each_proof_deletes_a_complete_copy() {
    let (source, copy) = Cell::pair().await;
    for proof in [verified(1), DiscardProof::Tombstone { epoch: Epoch(1) }, DiscardProof::Released] {
        copy.catch_up(&source).await;
        let after: Status = copy.must(Call::ProvenForget { step: copy.status().await.step, proof }).await;
        assert_eq!((after.presence, after.objects), (Presence::Absent { after: Epoch(0) }, 0));
        copy.begin_copy(&source).await;
    }
}

#[tokio::test]
async fn an_incomplete_copy_and_one_from_a_backup_need_no_proof_from_elsewhere() {
    let source = Cell::source().await;
    let copy = Cell::start(2, FLEET_TOKEN).await;
    copy.begin_copy(&source).await;
    assert!(matches!(copy.must::<Status>(Call::Forget { step: 0 }).await.presence, Presence::Absent { .. }));

    let terms = Terms { follower: RESTORE_FOLLOWER.into(), ..Terms::default() };
    copy.must::<Status>(Call::Order(Order::Prepare { began: Epoch(1), keeps: None }, terms)).await;
    copy.catch_up(&source).await;
    assert!(copy.must::<bool>(Call::IsProvisional).await);
    assert_eq!(copy.must::<Status>(discard(DiscardProof::Provisional)).await.objects, 0);
}

#[tokio::test]
async fn no_proof_deletes_an_account_that_is_served_or_fenced() {
    let cell = Cell::source().await;
    assert_eq!(cell.must::<Status>(discard(DiscardProof::Released)).await.objects, 2);
    cell.order(Order::Fence { epoch: Epoch(1) }).await.expect("it serves");
    assert_eq!(cell.must::<Status>(discard(DiscardProof::Released)).await.objects, 2);
    let order = Order::Prepare { began: Epoch(5), keeps: None };
    let terms = Terms { follower: FOLLOWER.into(), ..Terms::default() };
    assert!(cell.call::<Status>(Call::ProvenOrder { order, terms, proof: verified(5) }).await.is_err());
    assert_eq!(cell.status().await.objects, 2);
}

#[tokio::test]
async fn an_inspection_reads_the_chunks_that_only_the_undo_log_references() {
    let cell = Cell::source().await;
    let with_object = cell.inspect().await.expect("nothing is damaged");
    let keep = UndoCommand::SetDays { account: account(1), days: Some(7) };
    cell.moves.execute(Command::Undo(keep)).await.expect("the account exists");
    cell.put("large", body(3, 100)).await;
    assert_eq!(cell.inspect().await, Ok(with_object));
    cell.damage();
    assert!(cell.inspect().await.is_err());
}

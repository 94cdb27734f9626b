//! Tests that a cell deletes its copy of an account only if it is given a proof that no data would be lost.

use super::{FEED_CONSUMER, LARGE_OBJECT_BYTES, MACHINE_TOKEN, TestCell, account, presence_call, random_body};
use bulkhead_cell_index::{command::Command, undo::UndoCommand};
use bulkhead_model::Epoch;
use bulkhead_transfer::{
    AccountPresence, PresenceCommand,
    call::{AccountStatus, Call, PresenceCommandParams},
    copy_deletion::{DiscardProof, RESTORE_FEED_CONSUMER},
};

fn verified_proof(epoch: u64) -> DiscardProof {
    DiscardProof::Verified { cell: "c2".parse().expect("the cell id is valid"), epoch: Epoch(epoch) }
}

fn discard_call(proof: DiscardProof) -> Call {
    Call::ChangePresenceWithProof {
        presence_command: PresenceCommand::Discard { start_epoch: Epoch(9) },
        params: PresenceCommandParams::default(),
        proof,
    }
}

#[tokio::test]
async fn complete_copy_is_not_deleted_without_valid_proof() {
    let (_source, copy_cell) = TestCell::start_caught_up_pair().await;
    assert!(!copy_cell.call_ok::<bool>(Call::IsCopyIncompleteOrRestored).await);

    let step = copy_cell.status().await.import_step;
    for call in [
        Call::ChangePresence(PresenceCommand::Discard { start_epoch: Epoch(1) }, PresenceCommandParams::default()),
        presence_call(
            PresenceCommand::Prepare { start_epoch: Epoch(2), kept_copy_epoch: None },
            PresenceCommandParams::default(),
        ),
        Call::DeleteCopy { step },
        Call::DeleteCopyWithProof { step, proof: DiscardProof::IncompleteOrRestored },
        discard_call(verified_proof(0)),
        discard_call(DiscardProof::Tombstone { epoch: Epoch(0) }),
    ] {
        let response = copy_cell.call::<AccountStatus>(call.clone()).await;
        assert!(response.as_ref().is_err_and(|error| error.to_string().contains("no proof")), "{call:?}: {response:?}");
    }

    copy_cell.activate(2).await;
    assert!(copy_cell.has_object_with_body("large", &random_body(1, LARGE_OBJECT_BYTES)).await);
}

#[tokio::test]
async fn each_valid_proof_allows_deleting_complete_copy() {
    let (source, copy_cell) = TestCell::start_pair().await;
    for proof in [verified_proof(1), DiscardProof::Tombstone { epoch: Epoch(1) }, DiscardProof::ReleasedByAdmin] {
        copy_cell.catch_up(&source).await;
        let status_after: AccountStatus =
            copy_cell.call_ok(Call::DeleteCopyWithProof { step: copy_cell.status().await.import_step, proof }).await;
        assert_eq!(
            (status_after.presence, status_after.objects),
            (AccountPresence::Absent { last_epoch: Epoch(0) }, 0)
        );
        copy_cell.start_copy(&source).await;
    }
}

#[tokio::test]
async fn incomplete_or_restored_copy_needs_no_external_proof() {
    let source = TestCell::start_source().await;
    let copy_cell = TestCell::start(2, MACHINE_TOKEN).await;
    copy_cell.start_copy(&source).await;
    assert!(matches!(
        copy_cell
            .call_ok::<AccountStatus>(Call::DeleteCopyWithProof { step: 0, proof: DiscardProof::IncompleteOrRestored })
            .await
            .presence,
        AccountPresence::Absent { .. }
    ));

    let parameters =
        PresenceCommandParams { feed_consumer: RESTORE_FEED_CONSUMER.into(), ..PresenceCommandParams::default() };
    copy_cell
        .call_ok::<AccountStatus>(presence_call(
            PresenceCommand::Prepare { start_epoch: Epoch(1), kept_copy_epoch: None },
            parameters,
        ))
        .await;
    copy_cell.catch_up(&source).await;
    assert!(copy_cell.call_ok::<bool>(Call::IsCopyIncompleteOrRestored).await);
    assert_eq!(copy_cell.call_ok::<AccountStatus>(discard_call(DiscardProof::IncompleteOrRestored)).await.objects, 0);
}

#[tokio::test]
async fn served_or_fenced_account_is_never_deleted() {
    let cell = TestCell::start_source().await;
    assert_eq!(cell.call_ok::<AccountStatus>(discard_call(DiscardProof::ReleasedByAdmin)).await.objects, 2);
    cell.change_presence(PresenceCommand::Fence { epoch: Epoch(1) }).await.expect("the cell serves the account");
    assert_eq!(cell.call_ok::<AccountStatus>(discard_call(DiscardProof::ReleasedByAdmin)).await.objects, 2);

    let presence_command = PresenceCommand::Prepare { start_epoch: Epoch(5), kept_copy_epoch: None };
    let parameters = PresenceCommandParams { feed_consumer: FEED_CONSUMER.into(), ..PresenceCommandParams::default() };
    assert!(
        cell.call::<AccountStatus>(Call::ChangePresenceWithProof {
            presence_command,
            params: parameters,
            proof: verified_proof(5)
        })
        .await
        .is_err()
    );

    assert_eq!(cell.status().await.objects, 2);
}

#[tokio::test]
async fn read_check_covers_chunks_referenced_only_by_undo_log() {
    let cell = TestCell::start_source().await;
    let bytes_before = cell.check_readable().await.expect("nothing is damaged");
    let enable_undo_log = UndoCommand::SetDays { account: account(1), days: Some(7) };
    cell.transfer_service.execute(Command::Undo(enable_undo_log)).await.expect("the account exists");
    cell.put("large", random_body(3, 100)).await;
    assert_eq!(cell.check_readable().await, Ok(bytes_before));
    cell.corrupt_first_chunk();
    assert!(cell.check_readable().await.is_err());
}

//! Tests of a cutover whose transfer worker dies or overstates its progress.

use super::move_throttle;
use crate::testing::{
    ControlPlaneFixture,
    cell::{empty_account_status, ok_response},
};
use bulkhead_model::{AccountId, CellId, ClaimId, Epoch};
use bulkhead_transfer::{
    AccountPresence, CellClient, Move, MoveDirectory, MoveEvent, MoveStep, Mover, ProgressStream, TransferWorkers,
    call::{AccountDigests, AccountStatus, Call, Digest, TransferFailure},
    copier::{CopyAccountJob, CopyProgress, CopyStage},
    limits::CUTOVER_ATTEMPTS_MAX,
    response,
    undo::{UndoCall, UndoStatus},
};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use std::collections::BTreeMap;

/// Workers that report the given copy stage once and then stop responding.
struct SingleReportWorkers(CopyStage);

impl TransferWorkers for SingleReportWorkers {
    fn start(&self, _: &Move, _: CopyAccountJob) -> Result<ProgressStream, TransferFailure> {
        Ok(stream::iter([Ok(CopyProgress { stage: self.0.clone(), ..CopyProgress::default() })])
            .chain(stream::pending())
            .boxed())
    }

    fn clients_with_peer_keys<'a>(
        &'a self,
        _: &'a Move,
    ) -> BoxFuture<'a, Result<(CellClient, CellClient), TransferFailure>> {
        panic!("clients for the source and target are needed only before the cutover")
    }
}

struct FakeDirectory(Move);

impl MoveDirectory for FakeDirectory {
    fn record(&self, expected_epoch: Epoch, event: MoveEvent) -> BoxFuture<'_, Result<Move, TransferFailure>> {
        ready(Ok(self.0.apply_event(expected_epoch, event, ClaimId(1)).expect("a valid event"))).boxed()
    }
}

/// Responds to calls as both the source cell and the target cell. Their digests match, but the target's copy of the
/// undo log is incomplete.
fn respond_with_incomplete_undo_log(call: &Call) -> Bytes {
    let presence = AccountPresence::Copy { start_epoch: Epoch(1) };
    let position = Bytes::new();
    if *call == Call::Undo(UndoCall::Status) {
        ok_response(UndoStatus::new(position))
    } else if let Call::Undo(UndoCall::IsComplete { .. }) = call {
        ok_response(false)
    } else if *call == Call::GetDigests {
        ok_response(AccountDigests {
            presence,
            account: Digest { rows: 0, checksum: [0; 4] },
            buckets: BTreeMap::new(),
        })
    } else {
        ok_response(AccountStatus { position, ..empty_account_status(presence) })
    }
}

/// Attempts a cutover after `aborted_attempts` earlier attempts, and returns the resulting step of the move.
async fn attempt_cutover(respond: fn(&Call) -> Bytes, stage: CopyStage, aborted_attempts: u64) -> MoveStep {
    let fixture = ControlPlaneFixture::start().await;
    fixture.fake_cell.lock().transfer_handler = Some(respond);
    let cell: CellId = "c1".parse().expect("a valid name");
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let cell_client = fixture.cx.cell_admin.transfer_client(&cell, account).await.expect("the cell exists");

    let state = Move {
        epoch: Epoch(1 + 2 * aborted_attempts),
        step: MoveStep::Fencing,
        ..Move::new(cell.clone(), cell, Epoch(1), None)
    };

    let mut mover =
        Mover::new(cell_client.clone(), cell_client, move_throttle(&fixture.cx), Box::new(SingleReportWorkers(stage)));
    mover.advance(&state, &FakeDirectory(state.clone())).boxed().await.expect("recorded").step
}

#[tokio::test]
async fn worker_death_during_fencing_only_aborts_the_attempt() {
    assert_eq!(
        attempt_cutover(respond_with_incomplete_undo_log, CopyStage::AwaitingFence, 0).await,
        MoveStep::Resuming { fatal_error: None }
    );
}

#[tokio::test]
async fn leader_verifies_undo_log_despite_worker_report() {
    // Simulate the last permitted cutover attempt, because only that one records why it failed.
    let step = attempt_cutover(respond_with_incomplete_undo_log, CopyStage::Complete, CUTOVER_ATTEMPTS_MAX - 1).await;
    assert!(
        matches!(&step, MoveStep::Resuming { fatal_error: Some(reason) } if reason.contains("undo log")),
        "{step:?}"
    );
}

#[tokio::test]
async fn decoding_failure_does_not_skip_the_check_of_the_undo_log() {
    let respond = |call: &Call| {
        if *call == Call::Undo(UndoCall::Status) {
            response::encode(response::decode_call(&[]))
        } else {
            respond_with_incomplete_undo_log(call)
        }
    };

    let step = attempt_cutover(respond, CopyStage::Complete, CUTOVER_ATTEMPTS_MAX - 1).await;
    assert!(
        matches!(&step, MoveStep::Resuming { fatal_error: Some(reason) } if reason.contains("malformed")),
        "{step:?}"
    );
}

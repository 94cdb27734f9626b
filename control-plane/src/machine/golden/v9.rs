//! Golden bytes of the records and commands that directory format 9 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{GoldenLines, sample_cell_id};
use crate::{
    directory::{
        command::{CommandOutcome, Rejection},
        record::moves::{CopyRecord, CopyState, Drain, MoveRecord},
    },
    transfers::moves::command::MoveCommand,
};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_transfer::{Move, MoveEvent, MoveStep};

const RESERVED: ResourceAmounts = ResourceAmounts { accounts: 1, bytes: 300, objects: 2, requests: 3 };

fn add_records(lines: &mut GoldenLines) {
    for (name, step) in [
        ("Copying", MoveStep::Copying),
        ("Fencing", MoveStep::Fencing),
        ("Switched", MoveStep::Switched { last_claim_id: ClaimId(4) }),
        ("Resuming", MoveStep::Resuming { fatal_error: Some("w".into()) }),
        ("Done", MoveStep::Done { pause_ms: Some(300) }),
        ("Failed", MoveStep::Failed { reason: "w".into() }),
    ] {
        let to = "c2".parse().expect("a valid name");
        let state = Move {
            from: sample_cell_id(),
            to,
            start_epoch: Epoch(2),
            epoch: Epoch(4),
            kept_copy_epoch: Some(Epoch(1)),
            step,
        };
        let started_at = Timestamp(1);
        let step_entered_at = Timestamp(2);
        let started_by = "ci".into();
        let last_error = Some("t".into());

        let record = MoveRecord {
            state,
            reserved: RESERVED,
            started_at,
            step_entered_at,
            started_by,
            last_error,
            expected_pause_ms: Some(5),
            purpose: Default::default(),
        };

        lines.add(&format!("MoveRecord.{name}"), &record);
    }

    for state in [CopyState::Following, CopyState::Stale, CopyState::Unwanted] {
        let copy = CopyRecord {
            start_epoch: Epoch(1),
            expires_at: Timestamp(300),
            state,
            last_error: Some("t".into()),
            standby: None,
        };
        lines.add(&format!("CopyRecord.{state:?}"), &copy);
    }

    lines.add("Drain", &Drain { since: Timestamp(300) });
}

#[test]
fn directory_format_9_encodings_match_release() {
    let mut lines = GoldenLines::default();
    add_records(&mut lines);
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let copy_epoch = Epoch(2);
    let advance =
        |event| MoveCommand::AdvanceMove { account, expected_epoch: Epoch(1), event, copy_retention_seconds: 300 };

    for (name, command) in [
        (
            "BeginMove",
            MoveCommand::BeginMove {
                account,
                to: sample_cell_id(),
                observed_load: RESERVED,
                stored_usage: ResourceAmounts::default(),
            },
        ),
        ("RefuseMove", MoveCommand::RecordMoveRejection { account, reason: "w".into() }),
        ("AdvanceMove.Fence", advance(MoveEvent::Fence)),
        ("AdvanceMove.Switch", advance(MoveEvent::Switch)),
        ("AdvanceMove.Retreat", advance(MoveEvent::Abort { fatal_error: Some("w".into()) })),
        ("AdvanceMove.Resumed", advance(MoveEvent::Resumed)),
        ("AdvanceMove.Finish", advance(MoveEvent::Finish { pause_ms: Some(5) })),
        (
            "NoteMove",
            MoveCommand::RecordMoveProgress { account, last_error: Some("t".into()), expected_pause_ms: Some(5) },
        ),
        ("ForgetMoves", MoveCommand::DeleteMoveRecords { accounts: vec![account] }),
        (
            "NoteCopy",
            MoveCommand::RecordCopyState {
                account,
                cell: sample_cell_id(),
                copy_epoch,
                state: CopyState::Stale,
                last_error: None,
            },
        ),
        ("ForgetCopy", MoveCommand::DeleteCopyRecord { account, cell: sample_cell_id(), copy_epoch }),
        ("BeginDrain", MoveCommand::BeginDrain { cell: sample_cell_id() }),
        ("EndDrain", MoveCommand::EndDrain { cell: sample_cell_id() }),
    ] {
        lines.add_command(name, command);
    }

    lines.add("Outcome.CannotMove", &CommandOutcome::Err(Rejection::CannotMove { account, reason: "w".into() }));
    lines.assert_matches(include_str!("v9.txt"));
}

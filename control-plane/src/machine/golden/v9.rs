//! Golden bytes of the formats that version 9 added.

use super::{GoldenLines, cell};
use crate::{
    directory::{
        command::{Outcome, Rejection},
        record::moves::{CopyRecord, CopyState, Drain, MoveRecord},
    },
    transfers::moves::command::MoveCommand,
};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp, api::control_plane::Stats};
use bulkhead_transfer::{Event, Move, Step};

const RESERVED: Stats = Stats { accounts: 1, bytes: 300, objects: 2, requests: 3 };

fn add_records(lines: &mut GoldenLines) {
    for (name, step) in [
        ("Copying", Step::Copying),
        ("Fencing", Step::Fencing),
        ("Switched", Step::Switched { last_claim_id: ClaimId(4) }),
        ("Resuming", Step::Resuming { fatal_error: Some("w".into()) }),
        ("Done", Step::Done { pause_ms: Some(300) }),
        ("Failed", Step::Failed { reason: "w".into() }),
    ] {
        let to = "c2".parse().expect("a label");
        let state = Move { from: cell(), to, start_epoch: Epoch(2), epoch: Epoch(4), kept_copy: Some(Epoch(1)), step };
        let started_at = Timestamp(1);
        let since = Timestamp(2);
        let started_by = "ci".into();
        let last_error = Some("t".into());

        let record = MoveRecord {
            state,
            reserved: RESERVED,
            started_at,
            since,
            started_by,
            last_error,
            expected_pause_ms: Some(5),
            purpose: Default::default(),
        };

        lines.add(&format!("MoveRecord.{name}"), &record);
    }

    for state in [CopyState::Following, CopyState::Stale, CopyState::Unwanted] {
        let copy = CopyRecord {
            first_epoch: Epoch(1),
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
fn version_9_encodings_match_release() {
    let mut lines = GoldenLines::default();
    add_records(&mut lines);
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let first_epoch = Epoch(2);
    let advance = |event| MoveCommand::AdvanceMove { account, expected_epoch: Epoch(1), event, keep_seconds: 300 };

    for (name, command) in [
        (
            "BeginMove",
            MoveCommand::BeginMove { account, to: cell(), observed_load: RESERVED, stored_usage: Stats::default() },
        ),
        ("RefuseMove", MoveCommand::RefuseMove { account, reason: "w".into() }),
        ("AdvanceMove.Fence", advance(Event::Fence)),
        ("AdvanceMove.Switch", advance(Event::Switch)),
        ("AdvanceMove.Retreat", advance(Event::Abort { fatal_error: Some("w".into()) })),
        ("AdvanceMove.Resumed", advance(Event::Resumed)),
        ("AdvanceMove.Finish", advance(Event::Finish { pause_ms: Some(5) })),
        ("NoteMove", MoveCommand::NoteMove { account, last_error: Some("t".into()), expected_pause_ms: Some(5) }),
        ("ForgetMoves", MoveCommand::ForgetMoves { accounts: vec![account] }),
        (
            "NoteCopy",
            MoveCommand::NoteCopy {
                account,
                cell: cell(),
                copy_epoch: first_epoch,
                state: CopyState::Stale,
                last_error: None,
            },
        ),
        ("ForgetCopy", MoveCommand::ForgetCopy { account, cell: cell(), copy_epoch: first_epoch }),
        ("BeginDrain", MoveCommand::BeginDrain { cell: cell() }),
        ("EndDrain", MoveCommand::EndDrain { cell: cell() }),
    ] {
        lines.add_command(name, command);
    }

    lines.add("Outcome.CannotMove", &Outcome::Err(Rejection::CannotMove { account, reason: "w".into() }));
    lines.assert_version(9);
    lines.assert_matches(include_str!("v9.txt"));
}

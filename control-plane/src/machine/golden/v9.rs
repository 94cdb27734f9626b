//! Golden bytes of the formats that version 9 added.

use super::{Lines, cell};
use crate::{
    directory::{
        command::{Outcome, Refusal},
        record::moves::{CopyRecord, CopyState, Drain, MoveRecord},
    },
    transfers::moves::command::MoveCommand,
};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp, api::control_plane::Figures};
use bulkhead_moves::{Event, Move, Step};

const ROOM: Figures = Figures { accounts: 1, bytes: 300, objects: 2, requests: 3 };

fn add_records(lines: &mut Lines) {
    for (name, step) in [
        ("Copying", Step::Copying),
        ("Fencing", Step::Fencing),
        ("Switched", Step::Switched { claims: ClaimId(4) }),
        ("Resuming", Step::Resuming { gives_up: Some("w".into()) }),
        ("Done", Step::Done { pause_ms: Some(300) }),
        ("Failed", Step::Failed { why: "w".into() }),
    ] {
        let to = "c2".parse().expect("a label");
        let state = Move { from: cell(), to, began: Epoch(2), epoch: Epoch(4), keeps: Some(Epoch(1)), step };
        let began = Timestamp(1);
        let since = Timestamp(2);
        let by = "ci".into();
        let trouble = Some("t".into());
        let record = MoveRecord {
            state,
            room: ROOM,
            began,
            since,
            by,
            trouble,
            expected_pause_ms: Some(5),
            purpose: Default::default(),
        };
        lines.add(&format!("MoveRecord.{name}"), &record);
    }
    for state in [CopyState::Following, CopyState::Stale, CopyState::Unwanted] {
        let copy =
            CopyRecord { began: Epoch(1), until: Timestamp(300), state, trouble: Some("t".into()), standby: None };
        lines.add(&format!("CopyRecord.{state:?}"), &copy);
    }
    lines.add("Drain", &Drain { since: Timestamp(300) });
}

#[test]
fn everything_that_version_9_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    add_records(&mut lines);
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let began = Epoch(2);
    let advance = |event| MoveCommand::AdvanceMove { account, seen: Epoch(1), event, keep_seconds: 300 };
    for (name, command) in [
        ("BeginMove", MoveCommand::BeginMove { account, to: cell(), seen: ROOM, holds: Figures::default() }),
        ("RefuseMove", MoveCommand::RefuseMove { account, why: "w".into() }),
        ("AdvanceMove.Fence", advance(Event::Fence)),
        ("AdvanceMove.Switch", advance(Event::Switch)),
        ("AdvanceMove.Retreat", advance(Event::Retreat { gives_up: Some("w".into()) })),
        ("AdvanceMove.Resumed", advance(Event::Resumed)),
        ("AdvanceMove.Finish", advance(Event::Finish { pause_ms: Some(5) })),
        ("NoteMove", MoveCommand::NoteMove { account, trouble: Some("t".into()), expected_pause_ms: Some(5) }),
        ("ForgetMoves", MoveCommand::ForgetMoves { accounts: vec![account] }),
        ("NoteCopy", MoveCommand::NoteCopy { account, cell: cell(), began, state: CopyState::Stale, trouble: None }),
        ("ForgetCopy", MoveCommand::ForgetCopy { account, cell: cell(), began }),
        ("BeginDrain", MoveCommand::BeginDrain { cell: cell() }),
        ("EndDrain", MoveCommand::EndDrain { cell: cell() }),
    ] {
        lines.command(name, command);
    }
    lines.add("Outcome.CannotMove", &Outcome::Err(Refusal::CannotMove { account, why: "w".into() }));
    lines.assert_version(9);
    lines.assert_pinned(include_str!("v9.txt"));
}

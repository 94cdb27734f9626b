//! The records and values of undo logs and rewinds, which format 12 has brought.

use super::{Lines, account};
use crate::{
    bookkeeping::CellState,
    command::{Command, Envelope, Outcome, Refusal},
    rewind::{Counts, Page, Position, Rewind, Target, Work},
    undo::{Before, CellUndo, Shares, UndoCommand, UndoDays, UndoLog, UndoSize},
};
use bulkhead_model::{ClaimId, Timestamp};

pub(super) fn add(lines: &mut Lines) {
    let account = account();
    let size = UndoSize { bytes: 1, records: 2 };
    let time = Timestamp(3);
    let undo = CellUndo { days: 7, settings: 4, since: time, has_exceptions: true, size, shared: 5 };
    lines.add("CellState.undo", &CellState { undo, ..CellState::default() });
    lines.add(
        "UndoLog",
        &UndoLog { since: time, forgotten: Timestamp(4), shortened: Some(Timestamp(5)), size, arrived: None },
    );
    lines.add("UndoDays", &UndoDays(7));
    lines.add("Before", &Before(Some(vec![1, 2].into())));
    lines.add("Shares", &Shares { account, bytes: 1, rows: 2, records: 3 });
    lines.add("Outcome.RestoreRuns", &Outcome::Err(Refusal::RewindRuns));
    lines.add("Outcome.OutsideUndoLog", &Outcome::Err(Refusal::OutsideUndoLog));
    let target = || Target { at: time, bucket: Some("b".into()), prefix: Some("p".into()) };
    let counts = Counts { compared: 1, restored: 2, deleted: 3, buckets: 4, identities: 5, failed: 6 };
    let began = Timestamp(4);
    let ended = Some(Timestamp(5));
    let failures = vec!["f".into()];
    lines.add(
        "Restore",
        &Rewind {
            id: 1,
            target: target(),
            began,
            ended,
            step: 2,
            position: Position::Done,
            counts,
            failures,
            is_guarded: false,
            is_cancelled: false,
            managed_key: None,
        },
    );
    let step = |work, next| UndoCommand::Rewind { account, id: 1, step: 2, page: Page { work, compared: 3, next } };
    let name = || "b".to_owned();
    let from = || "k".to_owned();
    for (name, command) in [
        ("SetDefault", UndoCommand::SetDefault { days: 7, settings: 1 }),
        ("SetDays", UndoCommand::SetDays { account, days: Some(7) }),
        ("Forget", UndoCommand::Forget { account, to: time, is_early: true }),
        ("BeginRestore", UndoCommand::BeginRewind { account, id: 1, target: target() }),
        ("Identities", step(Work::Identities(vec![(6, name())]), Position::Identities { kind: 7, from: from() })),
        ("Bucket", step(Work::Bucket { name: name(), claim: Some(ClaimId(4)) }, Position::Bucket { from: from() })),
        (
            "Objects",
            step(
                Work::Objects { bucket: name(), keys: vec![from()] },
                Position::Objects { bucket: name(), from: from() },
            ),
        ),
        ("Fail", step(Work::Fail(name()), Position::Done)),
        ("Nothing", step(Work::Nothing, Position::Done)),
    ] {
        let command = Command::Undo(command);
        lines.add(
            &format!("Command.Undo.{name}"),
            &Envelope { time, request: None, routed: None, cause: None, command },
        );
    }
}

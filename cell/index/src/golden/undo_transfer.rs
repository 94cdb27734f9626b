//! Golden tests for the records and commands of format 14 that move undo logs and shared blobs between cells.

use super::{GoldenLines, account};
use crate::{
    command::{Command, Envelope},
    move_state::MoveCommand,
    undo::{
        UndoCommand, UndoLog,
        transfer::{LogEnd, LogPage, LogPosition, LogTransfer, MovedRecord},
    },
};
use bulkhead_model::{Epoch, Timestamp};

#[test]
fn undo_log_transfer_matches_golden_bytes() {
    let mut lines = GoldenLines::default();
    let time = Timestamp(3);
    let position = || LogPosition { after: vec![1].into(), end: Some(LogEnd { epoch: Epoch(2), feed: 4 }) };
    lines.add("UndoLog.arrived", &UndoLog { arrived_at: Some(time), ..UndoLog::default() });
    lines.add("LogPosition", &position());

    let before = Some(vec![5].into());
    let body = Some(vec![6].into());
    let records =
        vec![MovedRecord { time, bucket: "b".into(), kind: 0, key: "k".into(), before, body, is_shared: true }];
    let page =
        LogPage { from: None, to: position(), time, since: Timestamp(7), shortened_at: Some(Timestamp(8)), records };

    for (name, transfer) in [
        ("Advance", LogTransfer::AdvanceTime),
        ("Import", LogTransfer::Import { first_epoch: Epoch(9), page: Box::new(page) }),
        ("Clear", LogTransfer::Clear { expected_position: Some(position()) }),
        ("Keep", LogTransfer::StorePosition(position())),
    ] {
        let command = Command::Undo(UndoCommand::Transfer { account: account(), transfer });
        lines.add(
            &format!("Command.Undo.{name}"),
            &Envelope { time, request: None, routed_epoch: None, cause: None, command },
        );
    }

    let command = Command::Move(MoveCommand::ImportShared {
        account: account(),
        first_epoch: Epoch(1),
        step: 2,
        page: Box::default(),
    });

    lines.add("Command.Move.ImportShared", &Envelope { time, request: None, routed_epoch: None, cause: None, command });
    let (from, page) = Default::default();
    let command =
        Command::Move(MoveCommand::ImportAtPosition { account: account(), first_epoch: Epoch(1), step: 2, from, page });
    lines.add("Command.Move.ImportOnto", &Envelope { time, request: None, routed_epoch: None, cause: None, command });
    assert_eq!(lines.0, include_str!("v14_undo_transfer.txt").lines().collect::<Vec<_>>());
}

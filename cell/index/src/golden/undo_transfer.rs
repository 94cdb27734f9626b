//! Golden tests for the records and commands of format 14 that move undo logs and shared blobs between cells.

use super::{GoldenLines, account};
use crate::{
    command::{Command, CommandEnvelope},
    move_state::MoveCommand,
    undo::{
        UndoCommand, UndoLog,
        transfer::{MovedUndoRecord, UndoLogEnd, UndoLogPage, UndoLogPosition, UndoLogTransfer},
    },
};
use bulkhead_model::{Epoch, Timestamp};

#[test]
fn undo_log_transfer_matches_golden_bytes() {
    let mut lines = GoldenLines::default();
    let time = Timestamp(3);
    let position =
        || UndoLogPosition { last_record_key: vec![1].into(), end: Some(UndoLogEnd { epoch: Epoch(2), feed_end: 4 }) };
    lines.add("UndoLog.arrived", &UndoLog { imported_at: Some(time), ..UndoLog::default() });
    lines.add("LogPosition", &position());

    let before = Some(vec![5].into());
    let body = Some(vec![6].into());
    let records = vec![MovedUndoRecord {
        time,
        bucket: "b".into(),
        kind: 0,
        key: "k".into(),
        previous_value: before,
        inline_body: body,
        reuses_existing_blobs: true,
    }];
    let page = UndoLogPage {
        from: None,
        to: position(),
        source_time: time,
        complete_since: Timestamp(7),
        shortened_at: Some(Timestamp(8)),
        records,
    };

    for (name, transfer) in [
        ("Advance", UndoLogTransfer::AdvanceTime),
        ("Import", UndoLogTransfer::Import { first_epoch: Epoch(9), page: Box::new(page) }),
        ("Clear", UndoLogTransfer::Clear { expected_position: Some(position()) }),
        ("Keep", UndoLogTransfer::StorePosition(position())),
    ] {
        let command = Command::Undo(UndoCommand::TransferLog { account: account(), transfer });
        lines.add(
            &format!("Command.Undo.{name}"),
            &CommandEnvelope {
                proposed_at: time,
                request_id: None,
                routed_epoch: None,
                request_details: None,
                command,
            },
        );
    }

    let command = Command::Move(MoveCommand::ImportShared {
        account: account(),
        first_epoch: Epoch(1),
        import_step: 2,
        page: Box::default(),
    });

    lines.add(
        "Command.Move.ImportShared",
        &CommandEnvelope { proposed_at: time, request_id: None, routed_epoch: None, request_details: None, command },
    );
    let (from, page) = Default::default();
    let command = Command::Move(MoveCommand::ImportAtPosition {
        account: account(),
        first_epoch: Epoch(1),
        import_step: 2,
        expected_position: from,
        page,
    });
    lines.add(
        "Command.Move.ImportOnto",
        &CommandEnvelope { proposed_at: time, request_id: None, routed_epoch: None, request_details: None, command },
    );
    assert_eq!(lines.0, include_str!("v14_undo_transfer.txt").lines().collect::<Vec<_>>());
}

//! Golden tests for the records and commands of format 14 that move undo logs and shared blobs between cells. The
//! labels must match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, account};
use crate::{
    command::{Command, CommandEnvelope},
    move_state::MoveCommand,
    undo::{
        UndoCommand, UndoLog,
        transfer::{FencedSourceState, TransferredUndoRecord, UndoLogPage, UndoLogPosition, UndoLogTransfer},
    },
};
use bulkhead_model::{Epoch, Timestamp};

#[test]
fn undo_log_transfer_matches_golden_bytes() {
    let mut lines = GoldenLines::default();
    let time = Timestamp(3);
    let position = || UndoLogPosition {
        last_record_key: vec![1].into(),
        fenced_source: Some(FencedSourceState { epoch: Epoch(2), feed_end: 4 }),
    };
    lines.add("UndoLog.arrived", &UndoLog { imported_at: Some(time), ..UndoLog::default() });
    lines.add("LogPosition", &position());

    let previous_value = Some(vec![5].into());
    let inline_body = Some(vec![6].into());
    let records = vec![TransferredUndoRecord {
        time,
        bucket: "b".into(),
        kind: 0,
        key: "k".into(),
        previous_value,
        inline_body,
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
        ("Import", UndoLogTransfer::Import { copy_epoch: Epoch(9), page: Box::new(page) }),
        ("Clear", UndoLogTransfer::Clear { expected_position: Some(position()) }),
        ("Keep", UndoLogTransfer::StorePosition(position())),
    ] {
        let command = Command::Undo(UndoCommand::TransferLog { account: account(), transfer });
        lines.add(&format!("Command.Undo.{name}"), &CommandEnvelope::new(time, command));
    }

    let command = Command::Move(MoveCommand::Import {
        account: account(),
        copy_start_epoch: Epoch(1),
        import_step: 2,
        page: Box::default(),
    });

    lines.add("Command.Move.ImportShared", &CommandEnvelope::new(time, command));
    let (expected_position, page) = Default::default();
    let command = Command::Move(MoveCommand::ImportAtPosition {
        account: account(),
        copy_start_epoch: Epoch(1),
        import_step: 2,
        expected_position,
        page,
    });
    lines.add("Command.Move.ImportOnto", &CommandEnvelope::new(time, command));
    lines.assert_matches(include_str!("v14_undo_transfer.txt"));
}

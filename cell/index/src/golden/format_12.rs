//! Golden-test samples of the records and commands for undo logs and rewinds, which format 12 added. The labels must
//! match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, account};
use crate::{
    bookkeeping::CellState,
    command::{Command, CommandEnvelope, Outcome, Rejection},
    legacy,
    rewind::{Rewind, RewindItemCounts, RewindPage, RewindPageAction, RewindPosition, RewindScope},
    undo::{BlobRefCounts, CellUndoState, PreviousValue, UndoCommand, UndoDays, UndoLog, UndoSize},
};
use bulkhead_model::{ClaimId, Timestamp};

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let account = account();
    let size = UndoSize { bytes: 1, records: 2 };
    let time = Timestamp(3);
    let undo_logs = CellUndoState {
        default_days: 7,
        settings_version: 4,
        enabled_at: time,
        has_per_account_retention: true,
        size,
        ref_count_rows: 5,
    };
    lines.add("CellState.undo", &CellState { undo_logs, ..CellState::default() });
    lines.add(
        "UndoLog",
        &UndoLog {
            complete_since: time,
            expired_up_to: Timestamp(4),
            shortened_at: Some(Timestamp(5)),
            size,
            imported_at: None,
        },
    );

    lines.add("UndoDays", &UndoDays(7));
    lines.add("Before", &PreviousValue(Some(vec![1, 2].into())));
    lines.add("Shares", &BlobRefCounts { account, bytes: 1, live_refs: 2, undo_refs: 3 });
    lines.add("Outcome.RestoreRuns", &Outcome::Err(Rejection::RewindInProgress));
    lines.add("Outcome.OutsideUndoLog", &Outcome::Err(Rejection::OutsideUndoLog));

    let scope = || RewindScope { target_time: time, bucket: Some("b".into()), prefix: Some("p".into()) };
    let counts = RewindItemCounts {
        compared: 1,
        restored: 2,
        deleted: 3,
        restored_buckets: 4,
        restored_identities: 5,
        failed: 6,
    };
    let started_at = Timestamp(4);
    let ended_at = Some(Timestamp(5));
    let failures = vec!["f".into()];

    lines.add(
        "Restore",
        &Rewind {
            id: 1,
            scope: scope(),
            started_at,
            ended_at,
            applied_page_count: 2,
            position: RewindPosition::Done,
            counts,
            failures,
            has_data_loss_safeguards: false,
            is_cancelled: false,
            managed_key_id: None,
        },
    );

    add_command_samples(lines, time, scope());
}

fn add_command_samples(lines: &mut GoldenLines, time: Timestamp, scope: RewindScope) {
    let account = account();
    let apply_page = |action, next_position| UndoCommand::ApplyRewindPage {
        account,
        id: 1,
        expected_page_count: 2,
        page: RewindPage { action, compared_count: 3, next_position },
    };
    let name = || "b".to_owned();
    let from = || "k".to_owned();
    for (name, command) in [
        ("SetDefault", UndoCommand::SetDefaultDays { days: 7, settings_version: 1 }),
        ("SetDays", UndoCommand::SetDays { account, days: Some(7) }),
        ("Forget", UndoCommand::ExpireRecords { account, up_to: time, is_before_retention_ends: true }),
        ("BeginRestore", UndoCommand::BeginRewindV12(legacy::BeginRewind { account, id: 1, scope })),
        (
            "Identities",
            apply_page(
                RewindPageAction::Identities(vec![(6, name())]),
                RewindPosition::Identities { kind: 7, from: from() },
            ),
        ),
        (
            "Bucket",
            apply_page(
                RewindPageAction::Bucket { name: name(), claim: Some(ClaimId(4)) },
                RewindPosition::Bucket { from: from() },
            ),
        ),
        (
            "Objects",
            apply_page(
                RewindPageAction::Objects { bucket: name(), keys: vec![from()] },
                RewindPosition::Objects { bucket: name(), from: from() },
            ),
        ),
        ("Fail", apply_page(RewindPageAction::RecordFailure(name()), RewindPosition::Done)),
        ("Nothing", apply_page(RewindPageAction::Nothing, RewindPosition::Done)),
    ] {
        let command = Command::Undo(command);
        lines.add(&format!("Command.Undo.{name}"), &CommandEnvelope::new(time, command));
    }
}

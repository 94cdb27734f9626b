//! Golden bytes of the reasons that have a kind. Directory format 14 added them.

use super::{GoldenLines, sample_account_id, sample_cell_id};
use crate::{
    directory::{
        command::Command,
        reason::{Reason, ReasonKind},
        record::{
            OperationRecord,
            moves::{CopyRecord, CopyState, StandbyPhase},
        },
    },
    transfers::{moves::command::MoveCommand, standbys::command::StandbyCommand},
};
use bulkhead_api::{OperationKind, OperationState};
use bulkhead_model::{Epoch, Timestamp, tagged::Tagged};

#[test]
fn reason_encoding_matches_release() {
    let mut lines = GoldenLines::default();
    let reason = |kind| Some(Reason::new(kind, "t"));
    let account = sample_account_id();
    let cell = sample_cell_id();
    let copy_epoch = Epoch(5);
    let to = StandbyPhase::Deposed;

    let copy = CopyRecord::for_standby(copy_epoch, to, None);
    lines.add("CopyRecord", &CopyRecord { last_error: reason(ReasonKind::Other), ..copy });
    let operation = OperationRecord {
        kind: OperationKind::StampCell,
        target: "c1".into(),
        state: OperationState::Running,
        steps: Vec::new(),
        started_at: Timestamp(4),
        started_by: "ci".into(),
        last_step_kind: Some(Tagged(ReasonKind::Blocked)),
    };
    lines.add("OperationRecord", &operation);

    let state = CopyState::Stale;
    let last_error = reason(ReasonKind::DecisionNeeded);
    let command = MoveCommand::RecordCopyState { account, cell: cell.clone(), copy_epoch, state, last_error };
    lines.add_command("RecordCopyState", command);

    let expected = (copy_epoch, to);
    let last_error = reason(ReasonKind::UncopyableWrites);
    let command = StandbyCommand::RecordStandbyState { account, cell, expected, to, sync_point: None, last_error };
    lines.add_command("RecordStandbyState", command);

    let step = reason(ReasonKind::Blocked);
    let state = OperationState::Running;
    lines.add_command("RecordOperationProgress", Command::RecordOperationProgress { operation: 7, step, state });
    lines.assert_matches(include_str!("v14_reasons.txt"));
}

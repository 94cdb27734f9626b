//! Directory commands for moves and drains. Their encoding is persisted in the Raft log, and must not change.

use crate::directory::{command::DirectoryCommand, legacy, reason::Reason, record::moves::CopyState};
use bulkhead_model::{
    AccountId, CellId, Epoch, api::control_plane::ResourceAmounts, upgrade_floor::DIRECTORY_FORMAT_FLOOR,
};
use bulkhead_transfer::MoveEvent;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCommand {
    /// Reserves capacity in the cell `to` and starts a move. `observed_load` is the load measured in that cell, and
    /// `stored_usage` is the number of bytes and objects that the account stores.
    BeginMove { account: AccountId, to: CellId, observed_load: ResourceAmounts, stored_usage: ResourceAmounts },
    /// Records why a drain cannot move an account.
    #[serde(rename = "RefuseMove")]
    RecordMoveRejection { account: AccountId, reason: String },
    /// Applies an event to a move, if [`bulkhead_transfer::Move::apply_event`] allows it. After the move, the source
    /// cell keeps its copy for `copy_retention_seconds`.
    AdvanceMove { account: AccountId, expected_epoch: Epoch, event: MoveEvent, copy_retention_seconds: u64 },
    #[serde(rename = "NoteMove")]
    RecordMoveProgress { account: AccountId, last_error: Option<String>, expected_pause_ms: Option<u64> },
    /// Deletes the records of moves that have ended.
    #[serde(rename = "ForgetMoves")]
    DeleteMoveRecords { accounts: Vec<AccountId> },
    /// Records the state of an account's copy. Ignored unless that copy still has the starting epoch `copy_epoch`,
    /// which shows that it has not been replaced. This command never changes the state to `Following`, or away from
    /// `Unwanted`.
    #[serde(rename = "NoteCopy")]
    RecordCopyState {
        account: AccountId,
        cell: CellId,
        copy_epoch: Epoch,
        state: CopyState,
        #[serde(with = "legacy::optional_reason")]
        last_error: Option<Reason>,
    },
    /// Deletes the record of the copy that started at `copy_epoch`, after its cell has deleted the data.
    #[serde(rename = "ForgetCopy")]
    DeleteCopyRecord { account: AccountId, cell: CellId, copy_epoch: Epoch },
    /// Closes a cell and starts moving its accounts out.
    BeginDrain { cell: CellId },
    /// Superseded by `DisasterRecoveryCommand::FinishDrain`.
    EndDrain { cell: CellId },
}

impl DirectoryCommand for MoveCommand {
    const TAG: Option<u32> = Some(59);

    fn required_format(&self) -> u8 {
        let Self::RecordCopyState { last_error, .. } = self else { return DIRECTORY_FORMAT_FLOOR };
        Reason::format_version(last_error.as_ref()).max(DIRECTORY_FORMAT_FLOOR)
    }
}

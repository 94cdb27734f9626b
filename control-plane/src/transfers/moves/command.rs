//! Directory commands for moves and drains. Formats are frozen.

use crate::directory::{command::CommandSet, format::V9, record::moves::CopyState};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Figures};
use bulkhead_moves::Event;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCommand {
    /// Reserves room in `to` and begins a move. `seen` is what was measured there, and `holds` what the account stores.
    BeginMove {
        account: AccountId,
        to: CellId,
        seen: Figures,
        holds: Figures,
    },
    /// Records why a drain cannot move an account.
    RefuseMove {
        account: AccountId,
        why: String,
    },
    /// Does nothing unless [`bulkhead_moves::Move::after`] allows the event. The source keeps its copy for `keep_seconds`.
    AdvanceMove {
        account: AccountId,
        seen: Epoch,
        event: Event,
        keep_seconds: u64,
    },
    NoteMove {
        account: AccountId,
        trouble: Option<String>,
        expected_pause_ms: Option<u64>,
    },
    /// Deletes the records of moves that have ended.
    ForgetMoves {
        accounts: Vec<AccountId>,
    },
    /// Ignored if the copy has since been replaced. A stale copy never resumes following, and an unwanted copy stays unwanted.
    NoteCopy {
        account: AccountId,
        cell: CellId,
        began: Epoch,
        state: CopyState,
        trouble: Option<String>,
    },
    /// The cell has deleted this copy.
    ForgetCopy {
        account: AccountId,
        cell: CellId,
        began: Epoch,
    },
    /// Closes a cell, and has its accounts moved away.
    BeginDrain {
        cell: CellId,
    },
    /// Ends the drain of a cell that is empty, or was opened again.
    EndDrain {
        cell: CellId,
    },
}

impl CommandSet for MoveCommand {
    const TAG: Option<u32> = Some(59);

    fn version(&self) -> u8 {
        V9
    }
}

//! Commands for a recovered directory that is on hold, that is, waiting until every cell has responded or been written
//! off. They are rejected at any other time. Added in directory format 12. Their encodings must not change.

use super::recovery::ImportedCell;
use crate::directory::record::moves::CopyRecord;
use bulkhead_model::{AccountId, CellId, Epoch};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldCommand {
    /// Records the cells that the directory's recovery waits for. The hold then continues even after an operator has
    /// run `bulkhead control-plane recovery --finish`.
    #[serde(rename = "AwaitCells")]
    SetAwaitedCells { awaited_cells: BTreeSet<CellId> },
    /// Ends the hold, because every cell has responded or has been written off.
    LiftHold,
    /// Replaces the record of a cell that is not in service, or of which only the name is known. If the given blueprint
    /// hash is empty, only the cell's name and nodes are recorded.
    RecordCell(ImportedCell),
    /// Records that an account has moved to a cell that does not respond. Does nothing unless the account is still at
    /// `expected_epoch`.
    RelocateAccount { account: AccountId, expected_epoch: Epoch, to: CellId, epoch: Epoch },
    /// Records a copy of an account that `cell` has reported. Does nothing unless the account is still at
    /// `expected_epoch`, where `None` means that the directory has no record of the account.
    RecordCopy { account: AccountId, expected_epoch: Option<Epoch>, cell: CellId, copy: CopyRecord },
}

//! Commands of a recovery that waits for cells, since version 12. The formats are frozen. All are refused unless the directory is on hold.

use super::recovery::AdoptedCell;
use crate::directory::record::moves::CopyRecord;
use bulkhead_model::{AccountId, CellId, Epoch};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldCommand {
    /// Records the cells that the recovery waits for. The hold then outlasts `--finish`.
    AwaitCells { unheard: BTreeSet<CellId> },
    /// Every cell has answered or is written off.
    LiftHold,
    /// Replaces the record of a cell that is not in service, or of which only the name is known. An empty blueprint hash records only the name, and the nodes.
    RecordCell(AdoptedCell),
    /// Records that an account has left its cell for one that does not answer. Does nothing unless the account is still at epoch `seen`.
    RelocateAccount { account: AccountId, seen: Epoch, to: CellId, epoch: Epoch },
    /// Records a copy as its cell has reported it. Does nothing unless the account is still at epoch `seen`, or still unknown.
    RecordCopy { account: AccountId, seen: Option<Epoch>, cell: CellId, copy: CopyRecord },
}

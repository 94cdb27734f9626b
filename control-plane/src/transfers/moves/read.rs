//! Reads the moves of accounts, and the successors of cells.

use crate::directory::{
    keys,
    read::{self, get, moves::running_move, parse_text_id, scan_prefix},
    record::{Cell, moves::MoveRecord, placement::CellPurpose},
    rules::cell,
};
use bulkhead_api::CellState;
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn finished_moves(view: &dyn StateReader) -> Result<Vec<(AccountId, MoveRecord)>, StoreError> {
    scan_prefix(view, keys::FINISHED_MOVE_PREFIX, |key_suffix| parse_text_id("a move", key_suffix))
}

/// Returns the account's running move, or else its last one.
pub fn latest_move(view: &dyn StateReader, account: AccountId) -> Result<Option<MoveRecord>, StoreError> {
    running_move(view, account)?
        .map_or_else(|| get(view, keys::META, &keys::finished_move(account)), |record| Ok(Some(record)))
}

pub fn running_moves(view: &dyn StateReader) -> Result<Vec<(AccountId, MoveRecord)>, StoreError> {
    scan_prefix(view, keys::RUNNING_MOVE_PREFIX, |key_suffix| parse_text_id("a move", key_suffix))
}

/// Returns the cell that was requested to replace `old`, unless that cell has since been drained or removed.
pub fn successor(view: &dyn StateReader, old: &CellId) -> Result<Option<(CellId, Cell)>, StoreError> {
    let purpose = Some(CellPurpose::SuccessorOf(old.clone()));
    for (id, record) in read::cells(view)? {
        let is_live =
            cell::is_routed_or_being_stamped(&record.state) || matches!(record.state, CellState::Failed { .. });
        if is_live && read::placement::cell_purpose(view, &id)? == purpose {
            return Ok(Some((id, record)));
        }
    }

    Ok(None)
}

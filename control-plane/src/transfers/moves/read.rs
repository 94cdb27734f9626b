//! Reads the moves of accounts.

use crate::directory::{
    keys,
    read::{get, moves::running_move, parse_text_id, scan_prefix},
    record::moves::MoveRecord,
};
use bulkhead_model::AccountId;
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

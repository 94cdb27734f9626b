//! Reads the moves of accounts.

use crate::directory::{
    keys,
    read::{get, moves::running, text_id, within},
    record::moves::MoveRecord,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

pub fn all_ended(view: &dyn Reader) -> Result<Vec<(AccountId, MoveRecord)>, StoreError> {
    within(view, keys::ENDED_MOVES, |rest| text_id("a move", rest))
}

/// The move of an account that is under way, or else the last one.
pub fn latest(view: &dyn Reader, account: AccountId) -> Result<Option<MoveRecord>, StoreError> {
    running(view, account)?.map_or_else(|| get(view, keys::META, &keys::ended_move(account)), |found| Ok(Some(found)))
}

pub fn all_running(view: &dyn Reader) -> Result<Vec<(AccountId, MoveRecord)>, StoreError> {
    within(view, keys::RUNNING_MOVES, |rest| text_id("a move", rest))
}

//! Typed reads of moves, kept copies and drains, on any [`Reader`].

use super::{get, text_id, within};
use crate::directory::{
    keys,
    record::moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_replica::{Reader, StoreError};

/// The move of an account that is under way.
pub fn running(view: &dyn Reader, account: AccountId) -> Result<Option<MoveRecord>, StoreError> {
    get(view, keys::META, &keys::running_move(account))
}

pub fn copy(view: &dyn Reader, account: AccountId, cell: &CellId) -> Result<Option<CopyRecord>, StoreError> {
    get(view, keys::META, &keys::copy(account, cell))
}

/// The copies of one account.
pub fn copies(view: &dyn Reader, account: AccountId) -> Result<Vec<(CellId, CopyRecord)>, StoreError> {
    within(view, &format!("{}{account}/", keys::COPIES), |rest| text_id("a copy", rest))
}

/// An account, and a cell with a copy of it.
pub type CopyId = (AccountId, CellId);

pub fn all_copies(view: &dyn Reader) -> Result<Vec<(CopyId, CopyRecord)>, StoreError> {
    within(view, keys::COPIES, copy_id)
}

/// Parses the key of a copy without its prefix.
pub fn copy_id(rest: &[u8]) -> Result<CopyId, StoreError> {
    let mut ids = rest.splitn(2, |byte| *byte == b'/');
    let account = ids.next().unwrap_or_default();
    let cell = ids.next().unwrap_or_default();
    Ok((text_id("a copy", account)?, text_id("a copy", cell)?))
}

/// The last failover of an account from each cell.
pub fn failovers(view: &dyn Reader, account: AccountId) -> Result<Vec<(CellId, FailoverRecord)>, StoreError> {
    within(view, &format!("{}{account}/", keys::FAILOVERS), |rest| text_id("a failover", rest))
}

pub fn drain(view: &dyn Reader, cell: &CellId) -> Result<Option<Drain>, StoreError> {
    get(view, keys::META, &keys::drain(cell))
}

pub fn drains(view: &dyn Reader) -> Result<Vec<(CellId, Drain)>, StoreError> {
    within(view, keys::DRAINS, |rest| text_id("a drain", rest))
}

/// The highest epoch at which a copy of the account began. A lost account returns well above it: see [`CopyRecord::predates_loss`].
pub fn newest_copy_epoch(view: &dyn Reader, account: AccountId) -> Result<Epoch, StoreError> {
    Ok(copies(view, account)?.iter().fold(Epoch(0), |newest, (_, copy)| newest.max(copy.began)))
}

/// The standbys that were written off with their cells, and that no operator has replaced or removed.
pub fn lost_standbys(view: &dyn Reader) -> Result<Vec<CopyId>, StoreError> {
    Ok(within(view, keys::LOST_STANDBYS, copy_id)?.into_iter().map(|(id, ())| id).collect())
}

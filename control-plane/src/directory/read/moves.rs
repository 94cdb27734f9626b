//! Typed reads of account moves, account copies and cell drains, on any [`Reader`].

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{
    keys,
    record::moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_raft_store::{Reader, StoreError};

/// Returns the account's move that is in progress.
pub fn running_move(view: &dyn Reader, account: AccountId) -> Result<Option<MoveRecord>, StoreError> {
    get(view, keys::META, &keys::running_move(account))
}

pub fn copy(view: &dyn Reader, account: AccountId, cell: &CellId) -> Result<Option<CopyRecord>, StoreError> {
    get(view, keys::META, &keys::copy(account, cell))
}

/// The copies of one account.
pub fn copies(view: &dyn Reader, account: AccountId) -> Result<Vec<(CellId, CopyRecord)>, StoreError> {
    scan_prefix(view, &format!("{}{account}/", keys::COPIES), |key_suffix| parse_text_id("a copy", key_suffix))
}

/// An account, and a cell with a copy of it.
pub type CopyId = (AccountId, CellId);

pub fn all_copies(view: &dyn Reader) -> Result<Vec<(CopyId, CopyRecord)>, StoreError> {
    scan_prefix(view, keys::COPIES, parse_copy_id)
}

/// Parses the key of a copy without its prefix.
pub fn parse_copy_id(key_suffix: &[u8]) -> Result<CopyId, StoreError> {
    let mut ids = key_suffix.splitn(2, |byte| *byte == b'/');
    let account = ids.next().unwrap_or_default();
    let cell = ids.next().unwrap_or_default();
    Ok((parse_text_id("a copy", account)?, parse_text_id("a copy", cell)?))
}

/// The last failover of an account from each cell.
pub fn failovers(view: &dyn Reader, account: AccountId) -> Result<Vec<(CellId, FailoverRecord)>, StoreError> {
    scan_prefix(view, &format!("{}{account}/", keys::FAILOVERS), |key_suffix| parse_text_id("a failover", key_suffix))
}

pub fn drain(view: &dyn Reader, cell: &CellId) -> Result<Option<Drain>, StoreError> {
    get(view, keys::META, &keys::drain(cell))
}

pub fn drains(view: &dyn Reader) -> Result<Vec<(CellId, Drain)>, StoreError> {
    scan_prefix(view, keys::DRAINS, |key_suffix| parse_text_id("a drain", key_suffix))
}

/// Returns the highest epoch at which any copy of the account was created. For how epochs reveal that an account was
/// lost and restored, see [`CopyRecord::predates_loss`].
pub fn newest_copy_epoch(view: &dyn Reader, account: AccountId) -> Result<Epoch, StoreError> {
    Ok(copies(view, account)?.iter().fold(Epoch(0), |newest, (_, copy)| newest.max(copy.first_epoch)))
}

/// The standbys that were written off with their cells, and that no operator has replaced or removed.
pub fn lost_standbys(view: &dyn Reader) -> Result<Vec<CopyId>, StoreError> {
    Ok(scan_prefix(view, keys::LOST_STANDBYS, parse_copy_id)?.into_iter().map(|(id, ())| id).collect())
}

//! Typed reads of account moves, account copies and cell drains, on any [`StateReader`].

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{
    keys,
    record::moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the account's move that is in progress.
pub fn running_move(view: &dyn StateReader, account: AccountId) -> Result<Option<MoveRecord>, StoreError> {
    get(view, keys::META, &keys::running_move(account))
}

pub fn account_copy(
    view: &dyn StateReader,
    account: AccountId,
    cell: &CellId,
) -> Result<Option<CopyRecord>, StoreError> {
    get(view, keys::META, &keys::account_copy(account, cell))
}

/// The copies of one account.
pub fn account_copies(view: &dyn StateReader, account: AccountId) -> Result<Vec<(CellId, CopyRecord)>, StoreError> {
    scan_prefix(view, &format!("{}{account}/", keys::COPY_PREFIX), |key_suffix| parse_text_id("a copy", key_suffix))
}

/// An account, and a cell with a copy of it.
pub type CopyId = (AccountId, CellId);

pub fn all_copies(view: &dyn StateReader) -> Result<Vec<(CopyId, CopyRecord)>, StoreError> {
    scan_prefix(view, keys::COPY_PREFIX, parse_copy_id)
}

/// Parses the key of an account copy's record, from which the prefix has been removed.
pub fn parse_copy_id(key_suffix: &[u8]) -> Result<CopyId, StoreError> {
    let mut ids = key_suffix.splitn(2, |byte| *byte == b'/');
    let account = ids.next().unwrap_or_default();
    let cell = ids.next().unwrap_or_default();
    Ok((parse_text_id("a copy", account)?, parse_text_id("a copy", cell)?))
}

/// The last failover of an account from each cell.
pub fn failovers(view: &dyn StateReader, account: AccountId) -> Result<Vec<(CellId, FailoverRecord)>, StoreError> {
    scan_prefix(view, &format!("{}{account}/", keys::FAILOVER_PREFIX), |key_suffix| {
        parse_text_id("a failover", key_suffix)
    })
}

pub fn drain(view: &dyn StateReader, cell: &CellId) -> Result<Option<Drain>, StoreError> {
    get(view, keys::META, &keys::drain(cell))
}

pub fn drains(view: &dyn StateReader) -> Result<Vec<(CellId, Drain)>, StoreError> {
    scan_prefix(view, keys::DRAIN_PREFIX, |key_suffix| parse_text_id("a drain", key_suffix))
}

/// Returns the highest epoch at which any copy of the account was created. For how epochs reveal that an account was
/// lost and restored, see [`CopyRecord::predates_account_loss`].
pub fn highest_copy_start_epoch(view: &dyn StateReader, account: AccountId) -> Result<Epoch, StoreError> {
    Ok(account_copies(view, account)?.iter().fold(Epoch(0), |newest, (_, copy)| newest.max(copy.start_epoch)))
}

/// The standbys that were written off with their cells, and that no operator has replaced or removed.
pub fn lost_standbys(view: &dyn StateReader) -> Result<Vec<CopyId>, StoreError> {
    Ok(scan_prefix(view, keys::LOST_STANDBY_PREFIX, parse_copy_id)?.into_iter().map(|(id, ())| id).collect())
}

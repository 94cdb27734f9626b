//! Reads the records of standbys and failovers.

use super::record::UnsentPage;
use crate::directory::{
    keys,
    read::{get, moves::all_copies},
    record::moves::FailoverRecord,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{Reader, StoreError};

pub fn failover(view: &dyn Reader, account: AccountId, from: &CellId) -> Result<Option<FailoverRecord>, StoreError> {
    get(view, keys::META, &keys::failover(account, from))
}

pub fn unsent_page(
    view: &dyn Reader,
    account: AccountId,
    from: &CellId,
    page: u32,
) -> Result<Option<UnsentPage>, StoreError> {
    get(view, keys::META, &keys::unsent_writes(account, from, page))
}

/// Counts the fleet's standbys by reading every copy's record.
pub fn count_standbys(view: &dyn Reader) -> Result<usize, StoreError> {
    Ok(all_copies(view)?.iter().filter(|(_, copy)| copy.phase().is_some()).count())
}

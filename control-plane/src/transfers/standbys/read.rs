//! Reads the records of standbys and failovers.

use super::record::UnsentChangePage;
use crate::directory::{
    keys,
    read::{get, moves::all_copies},
    record::moves::FailoverRecord,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn failover(
    view: &dyn StateReader,
    account: AccountId,
    from: &CellId,
) -> Result<Option<FailoverRecord>, StoreError> {
    get(view, keys::META, &keys::failover(account, from))
}

pub fn unsent_change_page(
    view: &dyn StateReader,
    account: AccountId,
    from: &CellId,
    page: u32,
) -> Result<Option<UnsentChangePage>, StoreError> {
    get(view, keys::META, &keys::unsent_writes(account, from, page))
}

/// Counts the fleet's standbys by reading every copy's record.
pub fn count_standbys(view: &dyn StateReader) -> Result<usize, StoreError> {
    Ok(all_copies(view)?.iter().filter(|(_, copy)| copy.standby_phase().is_some()).count())
}

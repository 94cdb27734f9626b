//! Reads the records of deleted accounts that can still be undeleted.

use super::record::SoftDeletion;
use crate::directory::{keys, read::get};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the deadline and previous state of a deleted account, or `None` if the account is not deleted.
pub fn soft_deletion(view: &dyn StateReader, id: AccountId) -> Result<Option<SoftDeletion>, StoreError> {
    get(view, keys::DELETIONS, &keys::account(id))
}

//! Reads pending deletions of accounts.

use super::record::Deletion;
use crate::directory::{keys, read::get};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

/// Until when a deleted account can be undeleted, and to which state; `None` for any other account.
pub fn deletion(view: &dyn Reader, id: AccountId) -> Result<Option<Deletion>, StoreError> {
    get(view, keys::DELETIONS, &keys::account(id))
}

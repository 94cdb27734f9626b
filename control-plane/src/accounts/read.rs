//! Reads pending deletions of accounts.

use super::record::Deletion;
use crate::directory::{
    format, keys,
    read::{account_key, get, scan},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

/// Until when a deleted account can be undeleted, and to which state; `None` for any other account.
pub fn deletion(view: &dyn Reader, id: AccountId) -> Result<Option<Deletion>, StoreError> {
    get(view, keys::DELETIONS, &keys::account(id))
}

/// All deleted accounts that can be undeleted.
pub fn deletions(view: &dyn Reader) -> Result<Vec<(AccountId, Deletion)>, StoreError> {
    scan(view, keys::DELETIONS, &[], usize::MAX, |key, value| Ok((account_key(key)?, format::decode(value)?)))
}

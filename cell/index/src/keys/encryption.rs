//! Row keys for the encryption keys of accounts, in the family `accounts`.
//!
//! | key | value |
//! |---|---|
//! | `0e`, account | [`AccountKey`], created at the account's first write |

use super::{Row, accounts, entry_with_prefix, row_types::AccountRowType};
use crate::{encryption::AccountKey, format};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};

const ACCOUNT_KEY: u8 = AccountRowType::AccountKey as u8;

pub fn account_key(account: AccountId) -> Row<AccountKey> {
    Row::new(accounts::FAMILY, key_for_id(account.value()))
}

/// Returns the encryption keys of up to `max` accounts whose ids are `first_id` or higher.
pub fn account_keys(
    reader: &dyn StateReader,
    first_id: u64,
    max: usize,
) -> Result<Vec<(AccountId, AccountKey)>, StoreError> {
    let mut cursor = reader.cursor(accounts::FAMILY);
    let mut keys = Vec::new();
    cursor.seek(&key_for_id(first_id))?;
    while let Some((id, value)) = entry_with_prefix(&*cursor, &[ACCOUNT_KEY]).filter(|_| keys.len() < max) {
        keys.push((accounts::parse_account("an account's key", id)?, format::decode(value)?));
        cursor.advance()?;
    }
    Ok(keys)
}

fn key_for_id(id: u64) -> Vec<u8> {
    [&[ACCOUNT_KEY][..], &id.to_be_bytes()].concat()
}

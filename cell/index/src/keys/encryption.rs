//! The keys of accounts, in the family `accounts`.
//!
//! | key | value |
//! |---|---|
//! | `0e`, account | [`AccountKey`], from the account's first write on |

use super::{Row, accounts, tags::AccountTag, within};
use crate::{encryption::AccountKey, format};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

const ACCOUNT_KEY: u8 = AccountTag::AccountKey as u8;

pub fn account_key(account: AccountId) -> Row<AccountKey> {
    Row::new(accounts::FAMILY, from(account.value()))
}

/// Up to `max` keys of the accounts whose ids are `first` or higher.
pub fn account_keys(reader: &dyn Reader, first: u64, max: usize) -> Result<Vec<(AccountId, AccountKey)>, StoreError> {
    let mut cursor = reader.cursor(accounts::FAMILY);
    let mut keys = Vec::new();
    cursor.seek(&from(first))?;
    while let Some((id, value)) = within(&*cursor, &[ACCOUNT_KEY]).filter(|_| keys.len() < max) {
        keys.push((accounts::account("an account's key", id)?, format::decode(value)?));
        cursor.advance()?;
    }
    Ok(keys)
}

fn from(id: u64) -> Vec<u8> {
    [&[ACCOUNT_KEY][..], &id.to_be_bytes()].concat()
}

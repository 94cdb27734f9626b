//! Row keys for named keys (tenants' KMS keys) and their aliases, in the family `accounts`.
//!
//! | key | value |
//! |---|---|
//! | `0f`, account, id | [`NamedKey`] |
//! | `10`, account, name | [`KeyAlias`] |

use super::{Row, accounts, entry_with_prefix, key_too_short, row_types::AccountRowType};
use crate::{
    encryption::NamedKeyId,
    format,
    named_key::{KeyAlias, NamedKey},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};

const KEY: u8 = AccountRowType::NamedKey as u8;
const ALIAS: u8 = AccountRowType::Alias as u8;
const NAME_IN_ERRORS: &str = "a named key";

pub fn key(account: AccountId, id: NamedKeyId) -> Row<NamedKey> {
    Row::new(accounts::FAMILY, [&key_prefix(account)[..], &id.0].concat())
}

/// Prefix of the rows of all named keys of an account.
pub fn key_prefix(account: AccountId) -> Vec<u8> {
    [&[KEY][..], &account.value().to_be_bytes()].concat()
}

/// The row of an alias. Aliases are case-sensitive.
pub fn alias(account: AccountId, name: &str) -> Row<KeyAlias> {
    Row::new(accounts::FAMILY, [&alias_prefix(account), name.as_bytes()].concat())
}

/// Prefix of the rows of all aliases of an account.
pub fn alias_prefix(account: AccountId) -> Vec<u8> {
    [&[ALIAS][..], &account.value().to_be_bytes()].concat()
}

/// Returns the ids of an account's named keys, in ascending order.
pub fn ids(reader: &dyn StateReader, account: AccountId) -> Result<Vec<NamedKeyId>, StoreError> {
    let mut cursor = reader.cursor(accounts::FAMILY);
    let prefix = key_prefix(account);
    let mut ids = Vec::new();
    cursor.seek(&prefix)?;
    while let Some((id, _)) = entry_with_prefix(&*cursor, &prefix) {
        ids.push(NamedKeyId(id.try_into().map_err(|_| key_too_short(NAME_IN_ERRORS))?));
        cursor.advance()?;
    }
    Ok(ids)
}

/// Returns up to `max` named keys across all accounts, starting after the account and key id in `after`.
pub fn list_after(
    reader: &dyn StateReader,
    after: Option<(AccountId, NamedKeyId)>,
    max: usize,
) -> Result<Vec<(AccountId, NamedKey)>, StoreError> {
    let mut cursor = reader.cursor(accounts::FAMILY);
    let mut listed_keys = Vec::new();
    cursor.seek(&after.map_or(vec![KEY], |(account, id)| [key(account, id).key, vec![0]].concat()))?;
    while let Some((rest, value)) = entry_with_prefix(&*cursor, &[KEY]).filter(|_| listed_keys.len() < max) {
        listed_keys
            .push((accounts::parse_account(NAME_IN_ERRORS, rest.get(..8).unwrap_or(rest))?, format::decode(value)?));
        cursor.advance()?;
    }

    Ok(listed_keys)
}

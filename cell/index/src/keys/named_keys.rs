//! Named keys and their aliases, in the family `accounts`.
//!
//! | key | value |
//! |---|---|
//! | `0f`, account, id | [`NamedKey`] |
//! | `10`, account, name | [`Alias`] |

use super::{Row, accounts, short, tags::AccountTag, within};
use crate::{
    encryption::NamedKeyId,
    format,
    named_key::{Alias, NamedKey},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

const KEY: u8 = AccountTag::NamedKey as u8;
const ALIAS: u8 = AccountTag::Alias as u8;
const WHAT: &str = "a named key";

pub fn key(account: AccountId, id: NamedKeyId) -> Row<NamedKey> {
    Row::new(accounts::FAMILY, [&keys(account)[..], &id.0].concat())
}

/// Prefix of the rows of all named keys of an account.
pub fn keys(account: AccountId) -> Vec<u8> {
    [&[KEY][..], &account.value().to_be_bytes()].concat()
}

/// Case counts in aliases.
pub fn alias(account: AccountId, name: &str) -> Row<Alias> {
    Row::new(accounts::FAMILY, [&aliases(account), name.as_bytes()].concat())
}

/// Prefix of the rows of all aliases of an account.
pub fn aliases(account: AccountId) -> Vec<u8> {
    [&[ALIAS][..], &account.value().to_be_bytes()].concat()
}

/// The ids of an account's keys, in order.
pub fn ids(reader: &dyn Reader, account: AccountId) -> Result<Vec<NamedKeyId>, StoreError> {
    let mut cursor = reader.cursor(accounts::FAMILY);
    let prefix = keys(account);
    let mut ids = Vec::new();
    cursor.seek(&prefix)?;
    while let Some((id, _)) = within(&*cursor, &prefix) {
        ids.push(NamedKeyId(id.try_into().map_err(|_| short(WHAT))?));
        cursor.advance()?;
    }
    Ok(ids)
}

/// Up to `max` keys of all accounts that follow `after`.
pub fn following(
    reader: &dyn Reader,
    after: Option<(AccountId, NamedKeyId)>,
    max: usize,
) -> Result<Vec<(AccountId, NamedKey)>, StoreError> {
    let mut cursor = reader.cursor(accounts::FAMILY);
    let mut found = Vec::new();
    cursor.seek(&after.map_or(vec![KEY], |(account, id)| [key(account, id).key, vec![0]].concat()))?;
    while let Some((rest, value)) = within(&*cursor, &[KEY]).filter(|_| found.len() < max) {
        found.push((accounts::account(WHAT, rest.get(..8).unwrap_or(rest))?, format::decode(value)?));
        cursor.advance()?;
    }
    Ok(found)
}

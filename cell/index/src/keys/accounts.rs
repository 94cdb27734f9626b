//! Accounts: their record, totals, rate limits and settings.
//!
//! | key | value |
//! |---|---|
//! | `01`, account | [`Account`] |
//! | `02`, account | [`AccountTotals`] |
//! | `03`, account | [`LimitsRecord`] |
//! | `04`, account | [`Settings`] |
//! | `11`, account | [`AccountSecret`], if the account came from another cell |
//! | `12`, account | [`UndoDays`], if it does not follow the cell's |
//!
//! [`super::identities`], [`super::metering`], [`super::encryption`] and [`super::named_keys`] have further rows in this family.

use super::{Row, tags::AccountTag, within};
use crate::{
    bookkeeping::AccountTotals,
    format,
    record::{Account, LimitsRecord, Settings},
    residence::AccountSecret,
    undo::UndoDays,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Cursor, Family, StoreError};

/// Family `accounts`.
pub const FAMILY: Family = Family { index: 0, name: "accounts", large_values: false };

const RECORD: u8 = AccountTag::Record as u8;
const TOTALS: u8 = AccountTag::Totals as u8;
const LIMITS: u8 = AccountTag::Limits as u8;
const SETTINGS: u8 = AccountTag::Settings as u8;

/// Prefix of the keys of an account's rows of one kind.
pub fn of_kind(kind: AccountTag, account: AccountId) -> Vec<u8> {
    tagged(kind as u8, account)
}

/// The account record.
pub fn record(account: AccountId) -> Row<Account> {
    Row::new(FAMILY, tagged(RECORD, account))
}

/// The account's totals. Exist as long as the account does.
pub fn totals(account: AccountId) -> Row<AccountTotals> {
    Row::new(FAMILY, tagged(TOTALS, account))
}

/// The account's rate limits. Absent until some are set.
pub fn limits(account: AccountId) -> Row<LimitsRecord> {
    Row::new(FAMILY, tagged(LIMITS, account))
}

/// The account's quota, suspension and disabled keys. Absent until set.
pub fn settings(account: AccountId) -> Row<Settings> {
    Row::new(FAMILY, tagged(SETTINGS, account))
}

pub fn secret(account: AccountId) -> Row<AccountSecret> {
    Row::new(FAMILY, of_kind(AccountTag::Secret, account))
}

pub fn key_region(account: AccountId) -> Row<crate::residence::KeyRegion> {
    Row::new(FAMILY, of_kind(AccountTag::KeyRegion, account))
}

pub fn undo_days(account: AccountId) -> Row<UndoDays> {
    Row::new(FAMILY, of_kind(AccountTag::UndoDays, account))
}

/// The key of a row that has a name, such as a user.
pub fn named(tag: u8, account: AccountId, name: &str) -> Vec<u8> {
    [&tagged(tag, account), name.as_bytes()].concat()
}

/// The account and the name in such a key.
///
/// # Errors
/// When it is none.
pub fn of_named(key: &[u8]) -> Result<(AccountId, String), StoreError> {
    const WHAT: &str = "the key of an identity";
    Ok((account(WHAT, key.get(1..9).unwrap_or_default())?, super::text(WHAT, key.get(9..).unwrap_or_default())?))
}

/// The totals at `cursor`, with their account; `None` after the last.
///
/// # Errors
/// When they do not decode.
pub fn totals_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, AccountTotals)>, StoreError> {
    let Some((id, value)) = within(cursor, &[TOTALS]) else { return Ok(None) };
    Ok(Some((account("an account's totals", id)?, format::decode(value)?)))
}

/// Where the records of accounts with this id or a higher one begin, in the order of ids.
pub fn record_from(id: u64) -> Vec<u8> {
    [&[RECORD], id.to_be_bytes().as_slice()].concat()
}

/// The record at `cursor`, with its account; `None` after the last.
///
/// # Errors
/// When it does not decode.
pub fn record_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, Account)>, StoreError> {
    let Some((id, value)) = within(cursor, &[RECORD]) else { return Ok(None) };
    Ok(Some((account("an account", id)?, format::decode(value)?)))
}

/// Where the settings of all accounts begin, in the order of account ids.
pub fn first_settings() -> Vec<u8> {
    vec![SETTINGS]
}

/// The settings at `cursor`, with their account; `None` after the last.
///
/// # Errors
/// When they do not decode.
pub fn settings_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, Settings)>, StoreError> {
    let Some((id, value)) = within(cursor, &[SETTINGS]) else { return Ok(None) };
    Ok(Some((account("an account's settings", id)?, format::decode(value)?)))
}

pub(crate) fn account(what: &'static str, id: &[u8]) -> Result<AccountId, StoreError> {
    let id = <[u8; 8]>::try_from(id).ok().and_then(|id| AccountId::new(u64::from_be_bytes(id)).ok());
    id.ok_or_else(|| StoreError::Corrupt { what, why: "its key is no id".into() })
}

fn tagged(tag: u8, account: AccountId) -> Vec<u8> {
    let mut key = vec![tag];
    key.extend_from_slice(&account.value().to_be_bytes());
    key
}

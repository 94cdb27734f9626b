//! Row keys for accounts: their record, totals, rate limits and settings.
//!
//! | key | value |
//! |---|---|
//! | `01`, account | [`Account`] |
//! | `02`, account | [`AccountTotals`] |
//! | `03`, account | [`RateLimitsRecord`] |
//! | `04`, account | [`AccountSettingsRecord`] |
//! | `11`, account | [`AccountSecret`], unless it is derived from the cell key |
//! | `12`, account | [`UndoDays`], if the account overrides the cell's default |
//! | `20`, account, bucket name | [`BucketHistory`], if the undo log keeps less of the bucket than of the account |
//!
//! [`super::identities`], [`super::metering`], [`super::encryption`] and [`super::named_keys`] have further rows in
//! this family.

use super::{Row, entry_with_prefix, row_types::AccountRowType};
use crate::{
    bookkeeping::AccountTotals,
    format,
    move_state::AccountSecret,
    record::{Account, AccountSettingsRecord, RateLimitsRecord},
    undo::{UndoDays, bucket_history::BucketHistory},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{Cursor, StateColumnFamily, StoreError};

/// The column family for accounts.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 0, name: "accounts", has_large_values: false, is_listed: false };

const RECORD: u8 = AccountRowType::Record as u8;
const TOTALS: u8 = AccountRowType::Totals as u8;
const LIMITS: u8 = AccountRowType::Limits as u8;
const SETTINGS: u8 = AccountRowType::Settings as u8;

/// Prefix of the keys of an account's rows of one type.
pub fn row_type_prefix(row_type: AccountRowType, account: AccountId) -> Vec<u8> {
    key_with_row_type(row_type as u8, account)
}

/// The row of the account's main record.
pub fn record(account: AccountId) -> Row<Account> {
    Row::new(FAMILY, key_with_row_type(RECORD, account))
}

/// The account's totals. The row exists as long as the account does.
pub fn totals(account: AccountId) -> Row<AccountTotals> {
    Row::new(FAMILY, key_with_row_type(TOTALS, account))
}

/// The account's rate limits. Absent until some are set.
pub fn rate_limits(account: AccountId) -> Row<RateLimitsRecord> {
    Row::new(FAMILY, key_with_row_type(LIMITS, account))
}

/// The account's quota, suspension and disabled keys. Absent until set.
pub fn settings(account: AccountId) -> Row<AccountSettingsRecord> {
    Row::new(FAMILY, key_with_row_type(SETTINGS, account))
}

pub fn secret(account: AccountId) -> Row<AccountSecret> {
    Row::new(FAMILY, row_type_prefix(AccountRowType::Secret, account))
}

pub fn kms_key_region(account: AccountId) -> Row<crate::move_state::KmsKeyRegion> {
    Row::new(FAMILY, row_type_prefix(AccountRowType::KeyRegion, account))
}

pub fn undo_days(account: AccountId) -> Row<UndoDays> {
    Row::new(FAMILY, row_type_prefix(AccountRowType::UndoDays, account))
}

pub fn bucket_history(account: AccountId, bucket: &str) -> Row<BucketHistory> {
    Row::new(FAMILY, key_with_name(AccountRowType::BucketHistory as u8, account, bucket))
}

/// Returns the key of a row that is identified by a name within its account, such as a user.
pub fn key_with_name(row_type: u8, account: AccountId, name: &str) -> Vec<u8> {
    [&key_with_row_type(row_type, account), name.as_bytes()].concat()
}

/// Returns the account and the name in a key built by [`key_with_name`].
///
/// # Errors
/// Fails if the key is malformed.
pub fn parse_key_with_name(key: &[u8]) -> Result<(AccountId, String), StoreError> {
    const NAME_IN_ERRORS: &str = "the key of an identity";
    Ok((
        parse_account(NAME_IN_ERRORS, key.get(1..9).unwrap_or_default())?,
        super::parse_utf8(NAME_IN_ERRORS, key.get(9..).unwrap_or_default())?,
    ))
}

/// Returns the totals at `cursor` and their account, or `None` after the last.
///
/// # Errors
/// Fails if the row cannot be decoded.
pub fn totals_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, AccountTotals)>, StoreError> {
    let Some((id, value)) = entry_with_prefix(cursor, &[TOTALS]) else { return Ok(None) };
    Ok(Some((parse_account("an account's totals", id)?, format::decode(value)?)))
}

/// Returns the key to seek to in order to read the account records, in id order, from `id` onwards.
pub fn record_seek_key(id: u64) -> Vec<u8> {
    [&[RECORD], id.to_be_bytes().as_slice()].concat()
}

/// Returns the record at `cursor` and its account, or `None` after the last.
///
/// # Errors
/// Fails if the row cannot be decoded.
pub fn record_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, Account)>, StoreError> {
    let Some((id, value)) = entry_with_prefix(cursor, &[RECORD]) else { return Ok(None) };
    Ok(Some((parse_account("an account", id)?, format::decode(value)?)))
}

/// Returns the key at which the settings of all accounts start. They are ordered by account id.
pub fn settings_prefix() -> Vec<u8> {
    vec![SETTINGS]
}

/// Returns the settings at `cursor` and their account, or `None` after the last.
///
/// # Errors
/// Fails if the row cannot be decoded.
pub fn settings_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, AccountSettingsRecord)>, StoreError> {
    let Some((id, value)) = entry_with_prefix(cursor, &[SETTINGS]) else { return Ok(None) };
    Ok(Some((parse_account("an account's settings", id)?, format::decode(value)?)))
}

pub(crate) fn parse_account(name_in_errors: &'static str, id: &[u8]) -> Result<AccountId, StoreError> {
    let id = <[u8; 8]>::try_from(id).ok().and_then(|id| AccountId::new(u64::from_be_bytes(id)).ok());
    id.ok_or_else(|| StoreError::Corrupt { subject: name_in_errors, reason: "its key is no id".into() })
}

fn key_with_row_type(row_type: u8, account: AccountId) -> Vec<u8> {
    let mut key = vec![row_type];
    key.extend_from_slice(&account.value().to_be_bytes());
    key
}

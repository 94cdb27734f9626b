//! Row keys for credentials by access key id, and for the list of each account's access keys.
//!
//! | key | value |
//! |---|---|
//! | `01`, access key id | [`Credential`] |
//! | `02`, account, access key id | – |
//!
//! [`super::identities`] has further rows in this family.

use super::{
    Row, key_too_short, parse_utf8,
    row_types::{CredentialTag, RowCategory},
};
use crate::record::Credential;
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for access keys.
pub const FAMILY: StateColumnFamily = StateColumnFamily { index: 1, name: "credentials", has_large_values: false };

pub const BY_KEY: u8 = CredentialTag::Credential as u8;
const BY_ACCOUNT: u8 = CredentialTag::ByAccount as u8;

/// Prefix of the keys of [`by_account`].
pub const BY_ACCOUNT_PREFIX: [u8; 1] = [BY_ACCOUNT];

/// The credential of an access key.
pub fn by_key(key: &AccessKeyId) -> Row<Credential> {
    let mut bytes = vec![BY_KEY];
    bytes.extend_from_slice(key.as_str().as_bytes());
    Row::new(FAMILY, bytes)
}

/// The keys of all rows that an access key can have, except for its [`by_account`] row. `belongs` returns the category
/// of a row type.
pub fn row_keys(key: &AccessKeyId) -> impl Iterator<Item = Vec<u8>> {
    let kinds = CredentialTag::ALL.iter().filter(|kind| kind.belongs() == RowCategory::Tenant);
    kinds.map(|kind| [&[*kind as u8], key.as_str().as_bytes()].concat())
}

/// An empty row that records that the access key `key` belongs to `account`.
pub fn by_account(account: AccountId, key: &AccessKeyId) -> Row<()> {
    let mut bytes = account_prefix(account);
    bytes.extend_from_slice(key.as_str().as_bytes());
    Row::new(FAMILY, bytes)
}

/// Prefix of the keys of an account's [`by_account`] rows.
pub fn account_prefix(account: AccountId) -> Vec<u8> {
    let mut bytes = vec![BY_ACCOUNT];
    bytes.extend_from_slice(&account.value().to_be_bytes());
    bytes
}

/// Returns the access key that follows [`account_prefix`] in a key of [`by_account`].
///
/// # Errors
/// Fails if the bytes are not an access key id.
pub fn parse_access_key(rest: &[u8]) -> Result<AccessKeyId, StoreError> {
    const DESCRIPTION: &str = "an account's access key";
    parse_utf8(DESCRIPTION, rest)?.parse().map_err(|_| key_too_short(DESCRIPTION))
}

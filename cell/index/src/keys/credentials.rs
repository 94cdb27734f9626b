//! Row keys for credentials by access key id, and for the list of each account's access keys.
//!
//! | key | value |
//! |---|---|
//! | `01`, access key id | [`Credential`] |
//! | `02`, account, access key id | – |
//! | `05`, routing id of a custom key, its stored id | – |
//!
//! [`super::identities`] has further rows in this family.

use super::{
    Row, key_too_short, parse_utf8,
    row_types::{CredentialRowType, RowCategory},
};
use crate::record::Credential;
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for access keys.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 1, name: "credentials", has_large_values: false, is_listed: false };

pub const BY_ACCESS_KEY: u8 = CredentialRowType::Credential as u8;
const BY_ACCOUNT: u8 = CredentialRowType::ByAccount as u8;

/// Prefix of the keys of [`by_account`].
pub const BY_ACCOUNT_PREFIX: [u8; 1] = [BY_ACCOUNT];

/// Prefix of the keys of [`by_public_id`].
pub const BY_PUBLIC_ID_PREFIX: [u8; 1] = [CredentialRowType::ByPublicId as u8];

/// An empty row by which a custom key is found. Several keys can have the same public id, because the cell may also
/// hold outdated copies of accounts.
pub fn by_public_id(public_id: &AccessKeyId, stored_id: &AccessKeyId) -> Row<()> {
    Row::new(FAMILY, [public_id_prefix(public_id).as_slice(), stored_id.as_str().as_bytes()].concat())
}

/// Prefix of the keys of all [`by_public_id`] rows for one public id.
pub fn public_id_prefix(public_id: &AccessKeyId) -> Vec<u8> {
    [BY_PUBLIC_ID_PREFIX.as_slice(), public_id.routing_id().as_str().as_bytes()].concat()
}

/// The credential of an access key.
pub fn by_access_key(key: &AccessKeyId) -> Row<Credential> {
    let mut bytes = vec![BY_ACCESS_KEY];
    bytes.extend_from_slice(key.as_str().as_bytes());
    Row::new(FAMILY, bytes)
}

/// The keys of all rows that an access key can have, except for its [`by_account`] row.
pub fn row_keys(key: &AccessKeyId) -> impl Iterator<Item = Vec<u8>> {
    let row_types = CredentialRowType::ALL.iter().filter(|row_type| row_type.category() == RowCategory::Tenant);
    row_types.map(|row_type| [&[*row_type as u8], key.as_str().as_bytes()].concat())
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
    const NAME_IN_ERRORS: &str = "an account's access key";
    parse_utf8(NAME_IN_ERRORS, rest)?.parse().map_err(|_| key_too_short(NAME_IN_ERRORS))
}

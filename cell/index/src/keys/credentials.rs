//! Credentials by access key id, and the access keys of an account.
//!
//! | key | value |
//! |---|---|
//! | `01`, access key id | [`Credential`] |
//! | `02`, account, access key id | – |
//!
//! [`super::identities`] has further rows in this family.

use super::{
    Row, short,
    tags::{Belongs, CredentialTag},
    text,
};
use crate::record::Credential;
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_replica::{Family, StoreError};

/// Family `credentials`.
pub const FAMILY: Family = Family { index: 1, name: "credentials", large_values: false };

pub const BY_KEY: u8 = CredentialTag::Credential as u8;
const BY_ACCOUNT: u8 = CredentialTag::ByAccount as u8;

/// Prefix of the keys of [`by_account`].
pub const OF_ACCOUNTS: [u8; 1] = [BY_ACCOUNT];

/// The credential of an access key.
pub fn by_key(key: &AccessKeyId) -> Row<Credential> {
    let mut bytes = vec![BY_KEY];
    bytes.extend_from_slice(key.as_str().as_bytes());
    Row::new(FAMILY, bytes)
}

/// The keys of all rows that an access key can have, but for that of [`by_account`].
pub fn rows_of(key: &AccessKeyId) -> impl Iterator<Item = Vec<u8>> {
    let kinds = CredentialTag::ALL.iter().filter(|kind| kind.belongs() == Belongs::ToTenant);
    kinds.map(|kind| [&[*kind as u8], key.as_str().as_bytes()].concat())
}

/// Marks that `account` has access key `key`.
pub fn by_account(account: AccountId, key: &AccessKeyId) -> Row<()> {
    let mut bytes = of_account(account);
    bytes.extend_from_slice(key.as_str().as_bytes());
    Row::new(FAMILY, bytes)
}

/// Prefix of the keys of all of an account's access keys.
pub fn of_account(account: AccountId) -> Vec<u8> {
    let mut bytes = vec![BY_ACCOUNT];
    bytes.extend_from_slice(&account.value().to_be_bytes());
    bytes
}

/// The access key in a key of [`by_account`], after the prefix [`of_account`].
///
/// # Errors
/// When it is not an access key id.
pub fn access_key(rest: &[u8]) -> Result<AccessKeyId, StoreError> {
    const WHAT: &str = "an account's access key";
    text(WHAT, rest)?.parse().map_err(|_| short(WHAT))
}

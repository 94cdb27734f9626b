//! The restrictions of accounts, and the configuration that awaits a confirmation.
//!
//! | family | key | value |
//! |---|---|---|
//! | `accounts` | `1c`, account, hash of the subject | `StoredRestriction` |
//! | `accounts` | `1d`, account, hash of the item | `Paused` |
//! | `accounts` | `1e`, account, hash of the item | `Withdrawn` |
//! | `accounts` | `1f`, account, hash of a destination bucket | `Deliveries` |
//! | `meta` | `27`, account | nothing: the directory may lack some restrictions |

use super::{Row, accounts, meta, tags::AccountTag};
use crate::{
    resend::Deliveries,
    restrictions::{Item, Paused, StoredRestriction, Withdrawn},
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_replica::record::{Record, append};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

pub const TAGS: [AccountTag; 4] =
    [AccountTag::Restriction, AccountTag::Paused, AccountTag::Withdrawn, AccountTag::Deliveries];
/// Prefix of the keys of `unreported`.
pub const UNREPORTED: [u8; 1] = [0x27];

pub fn entry(account: AccountId, subject: &Subject) -> Row<StoredRestriction> {
    let mut row = hashed(AccountTag::Restriction, account, subject);
    if let Subject::LostChanges { .. } = subject {
        let prefix = lost_changes(account);
        row.key[..prefix.len()].copy_from_slice(&prefix);
    }
    row
}

/// The hashes of `Subject::LostChanges` begin with zeros, so that requests find them without reading the whole record.
pub fn lost_changes(account: AccountId) -> Vec<u8> {
    [accounts::of_kind(AccountTag::Restriction, account), vec![0; 4]].concat()
}

pub fn paused(account: AccountId, item: &Item) -> Row<Paused> {
    hashed(AccountTag::Paused, account, item)
}

pub fn withdrawn(account: AccountId, item: &Item) -> Row<Withdrawn> {
    hashed(AccountTag::Withdrawn, account, item)
}

pub fn deliveries(account: AccountId, destination: &str) -> Row<Deliveries> {
    hashed(AccountTag::Deliveries, account, &destination)
}

pub fn unreported(account: AccountId) -> Row<()> {
    Row::new(meta::FAMILY, [&UNREPORTED[..], &account.value().to_be_bytes()].concat())
}

fn hashed<T: Record>(tag: AccountTag, account: AccountId, name: &impl Serialize) -> Row<T> {
    let hash = Sha256::digest(append(name, Vec::new()));
    Row::new(accounts::FAMILY, [&accounts::of_kind(tag, account), &hash[..]].concat())
}

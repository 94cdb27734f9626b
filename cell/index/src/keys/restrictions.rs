//! Row keys for restrictions (records of removed access, which must survive a return to an earlier state), and for
//! configuration that is paused or withdrawn until an operator confirms it.
//!
//! | family | key | value |
//! |---|---|---|
//! | `accounts` | `1c`, account, hash of the restriction | `StoredRestriction` |
//! | `accounts` | `1d`, account, hash of the item | `PausedItem` |
//! | `accounts` | `1e`, account, hash of the item | `OriginalConfigItem` |
//! | `accounts` | `1f` (`AccountRowType::Deliveries`), account, hash of a destination bucket | `ReplicationSummary` |
//! | `meta` | `27`, account | empty; marks an account whose restrictions may not all have been reported to the control plane |

use super::{Row, accounts, meta, row_types::AccountRowType};
use crate::{
    resend::ReplicationSummary,
    restrictions::{ConfigItem, OriginalConfigItem, PausedItem, StoredRestriction},
};
use bulkhead_model::{
    AccountId,
    restrictions::{Rekey, Restriction},
};
use bulkhead_raft_store::record::{Record, append_unversioned};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

pub const ROW_TYPES: [AccountRowType; 4] =
    [AccountRowType::Restriction, AccountRowType::Paused, AccountRowType::Withdrawn, AccountRowType::Deliveries];
/// Prefix of the keys of `unreported_changes_marker`.
pub const UNREPORTED_CHANGES_PREFIX: [u8; 1] = [0x27];

pub fn entry(account: AccountId, restriction: &Restriction) -> Row<StoredRestriction> {
    if let Restriction::Rekey(_) = restriction {
        return latest_rekey(account);
    }

    let mut row = row_keyed_by_hash(AccountRowType::Restriction, account, restriction);
    if let Restriction::LostChanges { .. } = restriction {
        let prefix = lost_changes_prefix(account);
        row.key[..prefix.len()].copy_from_slice(&prefix);
    }
    row
}

/// An account has at most one `Restriction::Rekey`. Its key is fixed, because every request of a session reads it.
pub fn latest_rekey(account: AccountId) -> Row<StoredRestriction> {
    row_keyed_by_hash(AccountRowType::Restriction, account, &Restriction::Rekey(Rekey::default()))
}

/// Prefix of the keys of an account's `Restriction::LostChanges` entries. The first four bytes of their hashes are
/// replaced with zeros, so that a request can find these entries without reading all of the account's restrictions.
pub fn lost_changes_prefix(account: AccountId) -> Vec<u8> {
    [accounts::row_type_prefix(AccountRowType::Restriction, account), vec![0; 4]].concat()
}

pub fn paused_item(account: AccountId, item: &ConfigItem) -> Row<PausedItem> {
    row_keyed_by_hash(AccountRowType::Paused, account, item)
}

pub fn saved_original(account: AccountId, item: &ConfigItem) -> Row<OriginalConfigItem> {
    row_keyed_by_hash(AccountRowType::Withdrawn, account, item)
}

pub fn replication_summary(account: AccountId, destination: &str) -> Row<ReplicationSummary> {
    row_keyed_by_hash(AccountRowType::Deliveries, account, &destination)
}

pub fn unreported_changes_marker(account: AccountId) -> Row<()> {
    Row::new(meta::FAMILY, [&UNREPORTED_CHANGES_PREFIX[..], &account.value().to_be_bytes()].concat())
}

fn row_keyed_by_hash<T: Record>(row_type: AccountRowType, account: AccountId, identifier: &impl Serialize) -> Row<T> {
    let hash = Sha256::digest(append_unversioned(identifier, Vec::new()));
    Row::new(accounts::FAMILY, [&accounts::row_type_prefix(row_type, account), &hash[..]].concat())
}

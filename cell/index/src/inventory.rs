//! Lists the cell's inventory: the accounts, root access keys and bucket names that it contains. The control plane
//! compares them with its directory, which records the same items.
//!
//! The accounts of certification load tests and the keys of IAM users are omitted, because the directory does not
//! record them. Also omitted are the hidden buckets that hold unsent writes, and copies of accounts that other cells
//! serve.

use super::{
    bookkeeping::ClaimFence,
    format,
    keys::{self, entry_with_prefix, row_types::AccountRowType},
    move_state::{self, UNSERVED_EPOCH},
    record::{Account, AccountSettingsRecord, Bucket, RateLimitsRecord},
};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch,
    api::{
        cell::{LargeAccount, StoredAccount, StoredBucket},
        control_plane::Quota,
    },
    inventory::{InventoryDigest, InventoryHasher},
};
use bulkhead_raft_store::{Cursor, StateReader, StoreError};
use bulkhead_transfer::AccountPresence;
use std::{cmp::Reverse, collections::HashMap};

/// Returns up to `max` accounts with an id above `after`, in the order of their ids. `default_quota` is the quota that
/// every new account gets.
pub fn accounts(
    view: &dyn StateReader,
    default_quota: &Quota,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<StoredAccount>, StoreError> {
    let mut listed_accounts = Vec::new();
    for_each_account(view, after, |account, record| {
        listed_accounts.push(describe_account(view, default_quota, account, record)?);
        Ok(listed_accounts.len() < max)
    })?;
    Ok(listed_accounts)
}

/// The ids of all accounts that [`accounts`] lists, in ascending order.
pub fn account_ids(view: &dyn StateReader) -> Result<Vec<AccountId>, StoreError> {
    let mut ids = Vec::new();
    for_each_account(view, None, |account, _| {
        ids.push(account);
        Ok(true)
    })?;
    Ok(ids)
}

/// The ids of the accounts of which the cell holds a copy, such as a standby, in ascending order.
pub fn account_ids_with_copies(view: &dyn StateReader) -> Result<Vec<AccountId>, StoreError> {
    let mut ids = Vec::new();
    super::directory_recovery::for_each_move_state(view, |account, move_state| {
        if matches!(move_state.presence, AccountPresence::Copy { .. }) {
            ids.push(account);
        }
        Ok(true)
    })?;
    Ok(ids)
}

/// Collects the keys, limits and settings of an account. Unlike [`accounts`], this also works for a copy of an account.
pub fn describe_account(
    view: &dyn StateReader,
    default_quota: &Quota,
    account: AccountId,
    record: Account,
) -> Result<StoredAccount, StoreError> {
    let RateLimitsRecord { limits, version } = keys::accounts::rate_limits(account).get(view)?.unwrap_or_default();
    let settings: AccountSettingsRecord = keys::accounts::settings(account).get(view)?.unwrap_or_default();
    let reserved_capacity = settings.reservation(default_quota);
    let AccountSettingsRecord {
        bytes_max: bytes,
        objects_max: objects,
        buckets_max: buckets,
        is_suspended: suspended,
        disabled_keys,
        version: settings_version,
        ..
    } = settings;
    Ok(StoredAccount {
        account_id: account,
        display_name: record.display_name,
        email: record.email,
        epoch: record.epoch,
        keys: root_access_keys(view, account)?,
        limits,
        limits_version: version,
        quota: Quota { bytes, objects, buckets },
        reserved: reserved_capacity,
        suspended,
        disabled_keys,
        settings_version,
    })
}

/// Up to `max` accounts with an id above `after`, with their names.
pub fn account_names(
    view: &dyn StateReader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<(AccountId, String)>, StoreError> {
    let mut account_names = Vec::new();
    for_each_account(view, after, |account, record| {
        account_names.push((account, record.display_name));
        Ok(account_names.len() < max)
    })?;
    Ok(account_names)
}

/// Up to `max` buckets with a name above `after`, in the order of their names.
pub fn buckets(view: &dyn StateReader, after: &str, max: usize) -> Result<Vec<StoredBucket>, StoreError> {
    let mut listed_buckets = Vec::new();
    for_each_bucket(view, after, |bucket, record| {
        listed_buckets.push(StoredBucket { bucket, account: record.owner, claim: record.claim_id });
        listed_buckets.len() < max
    })?;
    Ok(listed_buckets)
}

/// Returns the counts and a hash of the cell's accounts, root access keys and bucket names.
pub fn inventory_digest(view: &dyn StateReader) -> Result<InventoryDigest, StoreError> {
    let mut hasher = InventoryHasher::default();
    // All access keys are read with one cursor, because creating a cursor per account takes seconds in a cell with
    // 50,000 accounts.
    let mut credentials_cursor = view.cursor(keys::credentials::FAMILY);
    credentials_cursor.seek(&keys::credentials::BY_ACCOUNT_PREFIX)?;

    let mut limits_cursor = view.cursor(keys::accounts::FAMILY);
    limits_cursor.seek(&[AccountRowType::Limits as u8])?;
    let mut settings_cursor = view.cursor(keys::accounts::FAMILY);
    settings_cursor.seek(&keys::accounts::settings_prefix())?;
    for_each_account(view, None, |account, record| {
        let limits_version = keys::accounts::rate_limits(account)
            .read_with_cursor(&mut *limits_cursor)?
            .map_or(0, |rate_limits| rate_limits.version);
        let settings_version = keys::accounts::settings(account)
            .read_with_cursor(&mut *settings_cursor)?
            .map_or(0, |settings| settings.version);
        hasher.add_account(account, record.epoch, limits_version, settings_version);

        let prefix = keys::credentials::account_prefix(account);
        while credentials_cursor.entry().is_some_and(|(key, _)| key < prefix.as_slice()) {
            credentials_cursor.advance()?;
        }

        root_access_keys_at(&mut *credentials_cursor, &prefix)?.iter().for_each(|key| hasher.add_key(key, account));
        Ok(true)
    })?;

    for_each_bucket(view, "", |bucket, record| {
        hasher.add_bucket(&bucket, record.owner, record.claim_id);
        true
    })?;

    let mut fence_cursor = view.cursor(keys::buckets::FAMILY);
    fence_cursor.seek(&keys::buckets::CLAIM_FENCE_PREFIX)?;
    while let Some((_, value)) = entry_with_prefix(&*fence_cursor, &keys::buckets::CLAIM_FENCE_PREFIX) {
        hasher.record_claim(format::decode::<ClaimFence>(value)?.claim);
        fence_cursor.advance()?;
    }

    // Include each moved account's `last_fenced_claim`. An account that came from a lost cell may reject claims
    // (numbered reservations of bucket names) with higher numbers than this cell has seen.
    super::directory_recovery::for_each_move_state(view, |_, move_state| {
        hasher.record_claim(move_state.last_fenced_claim);
        Ok(true)
    })?;
    Ok(hasher.finish())
}

/// Returns the `max` accounts with the most bytes, followed by the `max` remaining accounts with the most objects.
pub fn largest_accounts(view: &dyn StateReader, max: usize) -> Result<Vec<LargeAccount>, StoreError> {
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    let mut large_accounts = Vec::new();
    cursor.seek(&[AccountRowType::Totals as u8])?;
    while let Some((account, totals)) = keys::accounts::totals_at(&*cursor)? {
        if !account.is_reserved_for_testing() && totals.usage.objects > 0 {
            large_accounts.push(LargeAccount { account, bytes: totals.usage.bytes, objects: totals.usage.objects });
        }
        cursor.advance()?;
    }

    large_accounts.sort_unstable_by_key(|account| Reverse(account.bytes));
    let mut other_accounts = large_accounts.split_off(max.min(large_accounts.len()));
    other_accounts.sort_unstable_by_key(|account| Reverse(account.objects));
    large_accounts.extend(other_accounts.into_iter().take(max));
    Ok(large_accounts)
}

/// Returns all accounts by their S3 canonical user ids.
pub fn accounts_by_canonical_id(view: &dyn StateReader) -> Result<HashMap<String, AccountId>, StoreError> {
    let mut accounts = HashMap::new();
    for_each_account(view, None, |account, _| {
        accounts.insert(account.canonical_id(), account);
        Ok(true)
    })?;
    Ok(accounts)
}

/// Calls `visit` for each account until it returns false.
fn for_each_account(
    view: &dyn StateReader,
    after: Option<AccountId>,
    mut visit: impl FnMut(AccountId, Account) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    let first_id = after.map_or(AccountId::FIRST, |after| after.value() + 1);
    cursor.seek(&keys::accounts::record_seek_key(first_id))?;
    while let Some((account, mut record)) = keys::accounts::record_at(&*cursor)? {
        if account.is_reserved_for_testing() {
            break;
        }

        let epoch = if record.epoch == UNSERVED_EPOCH { ownership_epoch(view, account)? } else { Some(record.epoch) };
        if let Some(epoch) = epoch {
            record.epoch = epoch;
            if !visit(account, record)? {
                break;
            }
        }

        cursor.advance()?;
    }

    Ok(())
}

/// Returns the epoch at which the cell owns an account, or `None` for a copy. An account that is fenced for a move
/// still belongs to the cell until a later step of the move changes that.
fn ownership_epoch(view: &dyn StateReader, account: AccountId) -> Result<Option<Epoch>, StoreError> {
    Ok(match move_state::load(view, account)?.presence {
        AccountPresence::Serving { epoch } | AccountPresence::Fenced { epoch } => Some(epoch),
        AccountPresence::Copy { .. } | AccountPresence::Absent { .. } => None,
    })
}

fn for_each_bucket(
    view: &dyn StateReader,
    after: &str,
    mut visit: impl FnMut(String, Bucket) -> bool,
) -> Result<(), StoreError> {
    let has_unserved_accounts =
        keys::meta::cell_state().get(view)?.is_some_and(|cell_state| cell_state.non_serving_account_count > 0);
    let mut cursor = view.cursor(keys::buckets::FAMILY);
    // No name contains a zero byte, so this is the first key that follows `after`.
    cursor.seek(&keys::buckets::by_name(&format!("{after}\0")).key)?;
    while let Some((name, value)) = entry_with_prefix(&*cursor, &keys::buckets::NAME_PREFIX) {
        let name: String = keys::buckets::parse_name(name)?;
        let record: Bucket = format::decode(value)?;
        let is_owned = !record.owner.is_reserved_for_testing()
            && (!has_unserved_accounts || ownership_epoch(view, record.owner)?.is_some());
        if is_owned && !super::unsent::is_hidden_bucket(&name) && !visit(name, record) {
            break;
        }
        cursor.advance()?;
    }

    Ok(())
}

fn root_access_keys(view: &dyn StateReader, account: AccountId) -> Result<Vec<AccessKeyId>, StoreError> {
    let prefix = keys::credentials::account_prefix(account);
    let mut cursor = view.cursor(keys::credentials::FAMILY);
    cursor.seek(&prefix)?;
    root_access_keys_at(&mut *cursor, &prefix)
}

/// Returns the root user's keys among the rows with this prefix, starting at `cursor`.
fn root_access_keys_at(cursor: &mut dyn Cursor, prefix: &[u8]) -> Result<Vec<AccessKeyId>, StoreError> {
    let mut root_key_ids = Vec::new();
    while let Some((rest, _)) = entry_with_prefix(&*cursor, prefix) {
        let key = keys::credentials::parse_access_key(rest)?;
        if key.embedded_account_id().is_none() {
            root_key_ids.push(key);
        }
        cursor.advance()?;
    }

    Ok(root_key_ids)
}

//! What the cell holds that the control plane's directory also knows: accounts, the keys of their root users, and bucket names.
//!
//! Leaves out accounts of certifications and the keys of users, of which the directory has never heard, hidden buckets, and copies of accounts that other cells serve.

use super::{
    bookkeeping::Fence,
    format,
    keys::{self, tags::AccountTag, within},
    record::{Account, Bucket, LimitsRecord, Settings},
    residence::{self, NOT_SERVED},
};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch,
    api::{
        cell::{HeldAccount, HeldBucket, LargeAccount},
        control_plane::Quota,
    },
    holdings::{Adder, HoldingsSum},
};
use bulkhead_moves::Presence;
use bulkhead_replica::{Cursor, Reader, StoreError};
use std::{cmp::Reverse, collections::HashMap};

/// Up to `max` accounts with an id above `after`, in the order of their ids. `default` is the quota that every new account gets.
pub fn accounts(
    view: &dyn Reader,
    default: &Quota,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<HeldAccount>, StoreError> {
    let mut held = Vec::new();
    each_account(view, after, |account, record| {
        held.push(one(view, default, account, record)?);
        Ok(held.len() < max)
    })?;
    Ok(held)
}

/// The ids of all accounts that [`accounts`] lists, in ascending order.
pub fn account_ids(view: &dyn Reader) -> Result<Vec<AccountId>, StoreError> {
    let mut ids = Vec::new();
    each_account(view, None, |account, _| {
        ids.push(account);
        Ok(true)
    })?;
    Ok(ids)
}

/// The account that has this record, even if it is a copy.
pub fn one(view: &dyn Reader, default: &Quota, account: AccountId, record: Account) -> Result<HeldAccount, StoreError> {
    let LimitsRecord { limits, version } = keys::accounts::limits(account).get(view)?.unwrap_or_default();
    let settings: Settings = keys::accounts::settings(account).get(view)?.unwrap_or_default();
    let reserved = settings.reservation(default);
    let Settings { bytes, objects, buckets, suspended, disabled_keys, version: settings_version, .. } = settings;
    Ok(HeldAccount {
        account,
        display_name: record.display_name,
        email: record.email,
        epoch: record.epoch,
        keys: root_keys(view, account)?,
        limits,
        limits_version: version,
        quota: Quota { bytes, objects, buckets },
        reserved,
        suspended,
        disabled_keys,
        settings_version,
    })
}

/// Up to `max` accounts with an id above `after`, with their names.
pub fn names(view: &dyn Reader, after: Option<AccountId>, max: usize) -> Result<Vec<(AccountId, String)>, StoreError> {
    let mut found = Vec::new();
    each_account(view, after, |account, record| {
        found.push((account, record.display_name));
        Ok(found.len() < max)
    })?;
    Ok(found)
}

/// Up to `max` buckets with a name above `after`, in the order of their names.
pub fn buckets(view: &dyn Reader, after: &str, max: usize) -> Result<Vec<HeldBucket>, StoreError> {
    let mut held = Vec::new();
    each_bucket(view, after, |bucket, record| {
        held.push(HeldBucket { bucket, account: record.owner, claim: record.claim });
        held.len() < max
    })?;
    Ok(held)
}

/// Counts and digest of everything.
pub fn sum(view: &dyn Reader) -> Result<HoldingsSum, StoreError> {
    let mut adder = Adder::default();
    // One cursor for all keys: making one for each account takes seconds in a cell with 50,000.
    let mut credentials = view.cursor(keys::credentials::FAMILY);
    credentials.seek(&keys::credentials::OF_ACCOUNTS)?;
    let mut limits = view.cursor(keys::accounts::FAMILY);
    limits.seek(&[AccountTag::Limits as u8])?;
    let mut settings = view.cursor(keys::accounts::FAMILY);
    settings.seek(&keys::accounts::first_settings())?;
    each_account(view, None, |account, record| {
        let limits = keys::accounts::limits(account).find(&mut *limits)?.map_or(0, |limits| limits.version);
        let settings = keys::accounts::settings(account).find(&mut *settings)?.map_or(0, |settings| settings.version);
        adder.account(account, record.epoch, limits, settings);
        let prefix = keys::credentials::of_account(account);
        while credentials.entry().is_some_and(|(key, _)| key < prefix.as_slice()) {
            credentials.advance()?;
        }
        root_keys_at(&mut *credentials, &prefix)?.iter().for_each(|key| adder.key(key, account));
        Ok(true)
    })?;
    each_bucket(view, "", |bucket, record| {
        adder.bucket(&bucket, record.owner, record.claim);
        true
    })?;
    let mut fences = view.cursor(keys::buckets::FAMILY);
    fences.seek(&keys::buckets::FENCES)?;
    while let Some((_, value)) = within(&*fences, &keys::buckets::FENCES) {
        adder.claim(format::decode::<Fence>(value)?.claim);
        fences.advance()?;
    }
    // A cell that is lost may have seen later claims than this one, and its accounts refuse all earlier ones.
    super::recovery::each_residence(view, |_, residence| {
        adder.claim(residence.claims);
        Ok(true)
    })?;
    Ok(adder.sum())
}

/// The `max` accounts with the most bytes, and the `max` with the most objects.
pub fn largest(view: &dyn Reader, max: usize) -> Result<Vec<LargeAccount>, StoreError> {
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    let mut all = Vec::new();
    cursor.seek(&[AccountTag::Totals as u8])?;
    while let Some((account, totals)) = keys::accounts::totals_at(&*cursor)? {
        if !account.is_reserved() && totals.usage.objects > 0 {
            all.push(LargeAccount { account, bytes: totals.usage.bytes, objects: totals.usage.objects });
        }
        cursor.advance()?;
    }
    all.sort_unstable_by_key(|one| Reverse(one.bytes));
    let mut rest = all.split_off(max.min(all.len()));
    rest.sort_unstable_by_key(|one| Reverse(one.objects));
    all.extend(rest.into_iter().take(max));
    Ok(all)
}

/// All accounts by their canonical ids.
pub fn canonical_ids(view: &dyn Reader) -> Result<HashMap<String, AccountId>, StoreError> {
    let mut accounts = HashMap::new();
    each_account(view, None, |account, _| {
        accounts.insert(account.canonical_id(), account);
        Ok(true)
    })?;
    Ok(accounts)
}

/// Calls `see` for each account until it returns false.
fn each_account(
    view: &dyn Reader,
    after: Option<AccountId>,
    mut see: impl FnMut(AccountId, Account) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    let first = after.map_or(AccountId::FIRST, |after| after.value() + 1);
    cursor.seek(&keys::accounts::record_from(first))?;
    while let Some((account, mut record)) = keys::accounts::record_at(&*cursor)? {
        if account.is_reserved() {
            break;
        }
        let epoch = if record.epoch == NOT_SERVED { held_at(view, account)? } else { Some(record.epoch) };
        if let Some(epoch) = epoch {
            record.epoch = epoch;
            if !see(account, record)? {
                break;
            }
        }
        cursor.advance()?;
    }
    Ok(())
}

/// The epoch at which the cell holds an account; `None` for a copy. A fenced account is the cell's until it is told otherwise.
fn held_at(view: &dyn Reader, account: AccountId) -> Result<Option<Epoch>, StoreError> {
    Ok(match residence::of(view, account)?.presence {
        Presence::Serving { epoch } | Presence::Fenced { epoch } => Some(epoch),
        Presence::Copy { .. } | Presence::Absent { .. } => None,
    })
}

fn each_bucket(view: &dyn Reader, after: &str, mut see: impl FnMut(String, Bucket) -> bool) -> Result<(), StoreError> {
    let has_copies = keys::meta::cell().get(view)?.is_some_and(|cell| cell.withheld > 0);
    let mut cursor = view.cursor(keys::buckets::FAMILY);
    // No name contains a zero byte, so this is the first key behind `after`.
    cursor.seek(&keys::buckets::by_name(&format!("{after}\0")).key)?;
    while let Some((name, value)) = within(&*cursor, &keys::buckets::NAMES) {
        let name: String = keys::buckets::name(name)?;
        let record: Bucket = format::decode(value)?;
        let is_held = !record.owner.is_reserved() && (!has_copies || held_at(view, record.owner)?.is_some());
        if is_held && !super::unsent::is_hidden(&name) && !see(name, record) {
            break;
        }
        cursor.advance()?;
    }
    Ok(())
}

fn root_keys(view: &dyn Reader, account: AccountId) -> Result<Vec<AccessKeyId>, StoreError> {
    let prefix = keys::credentials::of_account(account);
    let mut cursor = view.cursor(keys::credentials::FAMILY);
    cursor.seek(&prefix)?;
    root_keys_at(&mut *cursor, &prefix)
}

/// The keys of the root user among those with this prefix, from `cursor` on.
fn root_keys_at(cursor: &mut dyn Cursor, prefix: &[u8]) -> Result<Vec<AccessKeyId>, StoreError> {
    let mut found = Vec::new();
    while let Some((rest, _)) = within(&*cursor, prefix) {
        let key = keys::credentials::access_key(rest)?;
        if key.account().is_none() {
            found.push(key);
        }
        cursor.advance()?;
    }
    Ok(found)
}

//! Typed reads of tombstones, on any [`Reader`]. Deletions from before format 12 have none.

use super::get;
use crate::directory::{
    keys, read,
    record::gone::{ReservedName, StoredTombstone},
};
use bulkhead_model::{
    AccessKeyId, AccountId, ClaimId, Epoch, Timestamp,
    tombstone::{Deleted, Tombstone},
};
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeSet;

/// The latest tombstone of an account, or of one of its keys or bucket names.
pub fn of(view: &dyn Reader, account: AccountId, what: &Deleted) -> Result<Option<Tombstone>, StoreError> {
    Ok(stored(view, account, what)?.map(|stored| stored.tombstone))
}

fn stored(view: &dyn Reader, account: AccountId, what: &Deleted) -> Result<Option<StoredTombstone>, StoreError> {
    get(view, keys::META, &keys::tombstone(&what.path(account)))
}

/// The tombstone of an account, even if the account has been restored from a backup since.
pub fn account(view: &dyn Reader, id: AccountId) -> Result<Option<Tombstone>, StoreError> {
    of(view, id, &Deleted::Account)
}

/// The tombstone of an account that was deleted for good and has not been restored. Covers the copies that began at or before its epoch.
pub fn purged(view: &dyn Reader, id: AccountId) -> Result<Option<Tombstone>, StoreError> {
    let Some(StoredTombstone { tombstone, at }) = stored(view, id, &Deleted::Account)? else { return Ok(None) };
    let is_lost_since = read::written_off(view, id)?.is_some_and(|lost| lost.at >= at);
    Ok((read::account(view, id)?.is_none() && !is_lost_since).then_some(tombstone))
}

/// When an account that has not been restored was purged. Unlike [`purged`], this does not wait until the account's record is removed.
pub fn purged_at(view: &dyn Reader, id: AccountId) -> Result<Option<Timestamp>, StoreError> {
    let Some(StoredTombstone { tombstone, at }) = stored(view, id, &Deleted::Account)? else { return Ok(None) };
    let is_covered = read::account(view, id)?.is_some_and(|known| known.epoch <= tombstone.epoch);
    Ok((is_covered || purged(view, id)?.is_some()).then_some(at))
}

/// Whether an account had been deleted, but not yet purged, when its cell was written off, and has not been restored.
pub fn was_deleted_when_lost(view: &dyn Reader, id: AccountId) -> Result<bool, StoreError> {
    Ok(view.get(keys::META, &keys::deleted_when_lost(id))?.is_some() && read::account(view, id)?.is_none())
}

/// All accounts that have a tombstone.
pub fn accounts(view: &dyn Reader) -> Result<BTreeSet<AccountId>, StoreError> {
    let all = read::within::<(), StoredTombstone>(view, keys::TOMBSTONES, |_| Ok(()))?;
    let all = all.into_iter().map(|((), stored)| stored.tombstone);
    Ok(all.filter(|tombstone| tombstone.what == Deleted::Account).map(|tombstone| tombstone.account).collect())
}

/// Whether a root access key was deleted, and has not been restored.
pub fn is_key_deleted(view: &dyn Reader, account: AccountId, key: &AccessKeyId) -> Result<bool, StoreError> {
    Ok(of(view, account, &Deleted::Key(key.clone()))?.is_some() && read::key(view, key)?.is_none())
}

/// Whether a bucket in a copy that began at epoch `began` was deleted, and has not been restored.
pub fn is_bucket_deleted(
    view: &dyn Reader,
    account: AccountId,
    (name, claim): (&str, ClaimId),
    began: Epoch,
) -> Result<bool, StoreError> {
    let tombstone = of(view, account, &Deleted::Bucket { name: name.into(), claim })?;
    let is_covered = tombstone.is_some_and(|found| found.epoch >= began && found.what.claim() >= Some(claim));
    Ok(is_covered && read::bucket(view, name)?.is_none_or(|known| (known.account, known.claim) != (account, claim)))
}

/// The account that had a bucket of this name until a write-off, a failover or the recovery of a cell.
pub fn lost_bucket_owner(view: &dyn Reader, name: &str) -> Result<Option<AccountId>, StoreError> {
    Ok(get(view, keys::META, &keys::reserved_name(name))?.map(|ReservedName(account)| account))
}

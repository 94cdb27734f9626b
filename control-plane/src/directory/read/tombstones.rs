//! Typed reads of tombstones, which record that an account, a root access key or a bucket was deleted. Deletions from
//! before directory format 12 have no tombstone.

use super::get;
use crate::directory::{
    keys, read,
    record::disaster_recovery::{ReservedBucketName, StoredTombstone},
};
use bulkhead_model::{
    AccessKeyId, AccountId, ClaimId, Epoch, Timestamp,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeSet;

/// Returns the latest tombstone of an account, or of one of its access keys or bucket names.
pub fn latest(
    view: &dyn StateReader,
    account: AccountId,
    resource: &DeletedResource,
) -> Result<Option<Tombstone>, StoreError> {
    Ok(stored_tombstone(view, account, resource)?.map(|stored| stored.tombstone))
}

fn stored_tombstone(
    view: &dyn StateReader,
    account: AccountId,
    resource: &DeletedResource,
) -> Result<Option<StoredTombstone>, StoreError> {
    get(view, keys::META, &keys::tombstone(&resource.storage_key(account)))
}

/// The tombstone of an account, even if the account has been restored from a backup since.
pub fn account(view: &dyn StateReader, id: AccountId) -> Result<Option<Tombstone>, StoreError> {
    latest(view, id, &DeletedResource::Account)
}

/// Returns the tombstone of an account that was permanently deleted and has not been restored. The tombstone applies to
/// the copies of the account that were created at or before the tombstone's epoch.
pub fn purged_account(view: &dyn StateReader, id: AccountId) -> Result<Option<Tombstone>, StoreError> {
    let Some(StoredTombstone { tombstone, recorded_at }) = stored_tombstone(view, id, &DeletedResource::Account)?
    else {
        return Ok(None);
    };
    let was_written_off_later =
        read::written_off_account(view, id)?.is_some_and(|written_off| written_off.written_off_at >= recorded_at);
    Ok((read::account(view, id)?.is_none() && !was_written_off_later).then_some(tombstone))
}

/// Returns when an account was purged, unless it has been restored. Unlike [`purged_account`], this also returns a
/// result while the account's record still exists.
pub fn purged_at(view: &dyn StateReader, id: AccountId) -> Result<Option<Timestamp>, StoreError> {
    let Some(StoredTombstone { tombstone, recorded_at }) = stored_tombstone(view, id, &DeletedResource::Account)?
    else {
        return Ok(None);
    };
    let tombstone_applies = read::account(view, id)?.is_some_and(|record| record.epoch <= tombstone.epoch);
    Ok((tombstone_applies || purged_account(view, id)?.is_some()).then_some(recorded_at))
}

/// Whether an account had been deleted, but not yet purged, when its cell was written off, and has not been restored.
pub fn was_deleted_before_write_off(view: &dyn StateReader, id: AccountId) -> Result<bool, StoreError> {
    Ok(view.get(keys::META, &keys::deleted_before_write_off(id))?.is_some() && read::account(view, id)?.is_none())
}

/// All accounts that have a tombstone.
pub fn accounts(view: &dyn StateReader) -> Result<BTreeSet<AccountId>, StoreError> {
    let tombstones = read::scan_prefix::<(), StoredTombstone>(view, keys::TOMBSTONE_PREFIX, |_| Ok(()))?;
    let tombstones = tombstones.into_iter().map(|((), stored)| stored.tombstone);
    Ok(tombstones
        .filter(|tombstone| tombstone.resource == DeletedResource::Account)
        .map(|tombstone| tombstone.account)
        .collect())
}

/// Whether a root access key was deleted, and has not been restored.
pub fn is_key_deleted(view: &dyn StateReader, account: AccountId, key: &AccessKeyId) -> Result<bool, StoreError> {
    Ok(latest(view, account, &DeletedResource::AccessKey(key.clone()))?.is_some()
        && read::access_key(view, key)?.is_none())
}

/// Returns whether a bucket was deleted and has not been restored. `copy_epoch` is the epoch at which the account copy
/// that contains the bucket was created.
pub fn is_bucket_deleted(
    view: &dyn StateReader,
    account: AccountId,
    (name, claim): (&str, ClaimId),
    copy_epoch: Epoch,
) -> Result<bool, StoreError> {
    let tombstone = latest(view, account, &DeletedResource::Bucket { name: name.into(), claim })?;
    let tombstone_applies =
        tombstone.is_some_and(|tombstone| tombstone.epoch >= copy_epoch && tombstone.resource.claim() >= Some(claim));
    Ok(tombstone_applies
        && read::bucket(view, name)?.is_none_or(|record| (record.account, record.claim) != (account, claim)))
}

/// Returns the account that owned a bucket of this name until the bucket was lost in a write-off, a failover or a cell
/// recovery. The name stays reserved for that account.
pub fn reserved_bucket_name_owner(view: &dyn StateReader, name: &str) -> Result<Option<AccountId>, StoreError> {
    Ok(get(view, keys::META, &keys::reserved_bucket_name(name))?.map(|ReservedBucketName(account)| account))
}

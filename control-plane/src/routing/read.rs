//! Reads the records from which the routing table is built.

use crate::directory::{
    format, keys,
    read::{account_key, behind, big_endian, meta, scan, text_id},
    record::{Account, Bucket, Key, KeyState, PublishedChange},
    rules::account::is_routed,
};
use bulkhead_model::{
    AccessKeyId, AccountId,
    routing::{self, Home},
};
use bulkhead_replica::{Reader, StoreError};

/// Cell and epoch of every routed account. Nothing else of the records is kept in memory: there may be a million.
pub fn homes(view: &dyn Reader) -> Result<Vec<(AccountId, Home)>, StoreError> {
    let homes = scan(view, keys::ACCOUNTS, &[], usize::MAX, |key, value| {
        let Account { cell, epoch, state, .. } = format::decode(value)?;
        Ok(is_routed(state).then_some((account_key(key)?, Home { cell, epoch })))
    });
    Ok(homes?.into_iter().flatten().collect())
}

/// All bucket names and their accounts.
pub fn owners(view: &dyn Reader) -> Result<Vec<(String, AccountId)>, StoreError> {
    let owner = |value: &[u8]| format::decode(value).map(|bucket: Bucket| bucket.account);
    scan(view, keys::BUCKETS, &[], usize::MAX, |key, value| Ok((text_id("bucket", key)?, owner(value)?)))
}

/// All active access keys and their accounts.
pub fn active_keys(view: &dyn Reader) -> Result<Vec<(AccessKeyId, AccountId)>, StoreError> {
    let active = scan(view, keys::KEYS, &[], usize::MAX, |key, value| {
        let Key { account, state, .. } = format::decode(value)?;
        Ok((state == KeyState::Active).then_some((text_id("access key", key)?, account)))
    });
    Ok(active?.into_iter().flatten().collect())
}

/// Up to `max` routing changes after `version`, oldest first. `None` when some of them are no longer kept.
pub fn changes(view: &dyn Reader, version: u64, max: usize) -> Result<Option<Vec<routing::Versioned>>, StoreError> {
    let next = version.saturating_add(1);
    let found = kept_changes(view, version, max)?;
    // After a recovery the version is ahead of the changes.
    let reaches_back = match found.first() {
        Some(first) => first.version == next,
        None => meta(view)?.routing_version <= version,
    };
    Ok(reaches_back.then_some(found))
}

/// Like [`changes`], but skips those that are no longer kept.
pub fn kept_changes(view: &dyn Reader, version: u64, max: usize) -> Result<Vec<routing::Versioned>, StoreError> {
    scan(view, keys::CHANGES, &keys::change(version.saturating_add(1)), max, |key, value| {
        let PublishedChange(change) = format::decode(value)?;
        Ok(routing::Versioned { version: big_endian("change", key)?, change })
    })
}

/// Like [`crate::directory::read::accounts_after`], but only the ids.
pub fn account_ids_after(
    view: &dyn Reader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<AccountId>, StoreError> {
    scan(view, keys::ACCOUNTS, &behind(after), max, |key, _| account_key(key))
}

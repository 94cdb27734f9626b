//! Reads the records from which the routing table is built.

use crate::directory::{
    format, keys,
    read::{decode_account_id, first_key_after_account, meta, parse_big_endian, parse_text_id, scan},
    record::{AccessKeyRecord, Account, BucketRecord, KeyState, RoutingChangeRecord},
    rules::account::is_routed,
};
use bulkhead_model::{
    AccessKeyId, AccountId,
    routing::{self, AccountRoute},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the cell and epoch of every routed account. The rest of each record is not kept in memory, because there may
/// be a million accounts.
pub fn account_routes(view: &dyn StateReader) -> Result<Vec<(AccountId, AccountRoute)>, StoreError> {
    let locations = scan(view, keys::ACCOUNTS, &[], usize::MAX, |key, value| {
        let Account { cell, epoch, state, .. } = format::decode(value)?;
        Ok(is_routed(state).then_some((decode_account_id(key)?, AccountRoute { cell, epoch })))
    });
    Ok(locations?.into_iter().flatten().collect())
}

/// All bucket names and their accounts.
pub fn bucket_owners(view: &dyn StateReader) -> Result<Vec<(String, AccountId)>, StoreError> {
    let owner = |value: &[u8]| format::decode(value).map(|bucket: BucketRecord| bucket.account);
    scan(view, keys::BUCKETS, &[], usize::MAX, |key, value| Ok((parse_text_id("bucket", key)?, owner(value)?)))
}

/// All active access keys and their accounts.
pub fn active_keys(view: &dyn StateReader) -> Result<Vec<(AccessKeyId, AccountId)>, StoreError> {
    let active = scan(view, keys::ACCESS_KEYS, &[], usize::MAX, |key, value| {
        let AccessKeyRecord { account, state, .. } = format::decode(value)?;
        Ok((state == KeyState::Active).then_some((parse_text_id("access key", key)?, account)))
    });
    Ok(active?.into_iter().flatten().collect())
}

/// Up to `max` routing changes after `version`, oldest first. `None` when some of them are no longer kept.
pub fn routing_changes_after(
    view: &dyn StateReader,
    version: u64,
    max: usize,
) -> Result<Option<Vec<routing::VersionedChange>>, StoreError> {
    let next = version.saturating_add(1);
    let retained = retained_changes(view, version, max)?;
    // Check for a gap. Old changes may have been discarded, and a recovery raises the version without recording
    // changes.
    let is_contiguous = match retained.first() {
        Some(first) => first.version == next,
        None => meta(view)?.routing_version <= version,
    };
    Ok(is_contiguous.then_some(retained))
}

/// Like [`routing_changes_after`], but skips the changes that are no longer retained.
pub fn retained_changes(
    view: &dyn StateReader,
    version: u64,
    max: usize,
) -> Result<Vec<routing::VersionedChange>, StoreError> {
    scan(view, keys::ROUTING_CHANGES, &keys::routing_change(version.saturating_add(1)), max, |key, value| {
        let RoutingChangeRecord(change) = format::decode(value)?;
        Ok(routing::VersionedChange { version: parse_big_endian("change", key)?, change })
    })
}

/// Like [`crate::directory::read::accounts_after`], but only the ids.
pub fn account_ids_after(
    view: &dyn StateReader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<AccountId>, StoreError> {
    scan(view, keys::ACCOUNTS, &first_key_after_account(after), max, |key, _| decode_account_id(key))
}

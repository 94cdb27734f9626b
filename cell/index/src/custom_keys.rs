//! Finds [custom keys](bulkhead_model::api::custom_keys) by the ids with which clients sign requests.

use super::{
    account_scan::for_each_row,
    identity::UserAccessKey,
    keys::{accounts, credentials, identities},
    move_state::UNSERVED_EPOCH,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp, api::custom_keys::StoredKeyId};
use bulkhead_raft_store::{StateReader, StoreError};

/// The length of a stored id, with which the key of a [`credentials::by_public_id`] row ends.
const STORED_ID_BYTES: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCustomKey {
    pub account: AccountId,
    pub stored_id: AccessKeyId,
    pub record: UserAccessKey,
}

fn read_indexed_key(view: &dyn StateReader, row_key: &[u8]) -> Result<Option<StoredCustomKey>, StoreError> {
    let stored_id = credentials::parse_access_key(&row_key[row_key.len().saturating_sub(STORED_ID_BYTES)..])?;
    let credential = credentials::by_access_key(&stored_id).get(view)?;
    let record = identities::user_access_key(&stored_id).get(view)?;
    Ok(credential.zip(record).map(|(credential, record)| StoredCustomKey {
        account: credential.account,
        stored_id,
        record,
    }))
}

fn is_served(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(accounts::record(account).get(view)?.is_some_and(|record| record.epoch != UNSERVED_EPOCH))
}

/// Returns the custom keys with this public id, in any account of which the cell has rows.
pub fn with_public_id(view: &dyn StateReader, id: &AccessKeyId) -> Result<Vec<StoredCustomKey>, StoreError> {
    let prefix = credentials::public_id_prefix(id);
    let mut keys = Vec::new();
    for_each_row(view, credentials::FAMILY, &prefix, &prefix, |row_key, _| {
        keys.extend(read_indexed_key(view, row_key)?.filter(|key| key.record.public_id(&key.stored_id) == id));
        Ok(true)
    })?;
    Ok(keys)
}

/// Returns the stored id of the generated or custom key that a request with this id refers to. `owner` is the account
/// that has the id according to the routing table. It decides if several accounts in the cell have such a key.
pub fn resolve(
    view: &dyn StateReader,
    id: &AccessKeyId,
    owner: Option<AccountId>,
) -> Result<Option<AccessKeyId>, StoreError> {
    let mut candidates = Vec::new();
    let mut add = |account: AccountId, is_active: bool, created_at: Timestamp, stored_id: AccessKeyId| {
        let rank = (owner == Some(account), is_served(view, account)?, is_active, created_at);
        candidates.push((rank, stored_id));
        Ok::<_, StoreError>(())
    };

    if let Some(credential) = credentials::by_access_key(id).get(view)? {
        add(credential.account, true, Timestamp(u64::MAX), id.clone())?;
    }
    for StoredCustomKey { account, stored_id, record } in with_public_id(view, id)? {
        if owner.is_none_or(|owner| owner == account) {
            add(account, record.is_active, record.created_at, stored_id)?;
        }
    }

    Ok(candidates.into_iter().max().map(|(_, stored_id)| stored_id))
}

/// Returns up to `max` of the cell's custom keys that follow the cursor `after`. Copies of accounts are included.
pub fn list(view: &dyn StateReader, after: &str, max: usize) -> Result<Vec<StoredKeyId>, StoreError> {
    let prefix = credentials::BY_PUBLIC_ID_PREFIX.as_slice();
    let from = [prefix, after.as_bytes(), &[0]].concat();
    let mut keys = Vec::new();
    for_each_row(view, credentials::FAMILY, &from, prefix, |row_key, _| {
        keys.extend(read_indexed_key(view, row_key)?.map(|key| StoredKeyId {
            account: key.account,
            access_key_id: key.record.public_id(&key.stored_id).clone(),
            disabled: !key.record.is_active,
            cursor: String::from_utf8_lossy(&row_key[prefix.len()..]).into_owned(),
        }));
        Ok(keys.len() < max)
    })?;
    Ok(keys)
}

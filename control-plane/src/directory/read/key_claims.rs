//! Reads the claims of custom access keys, which are identified by their routing ids.

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{keys, record::key_claims::KeyClaim};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn claim(view: &dyn StateReader, routing_id: &AccessKeyId) -> Result<Option<KeyClaim>, StoreError> {
    get(view, keys::META, &keys::key_claim(routing_id))
}

pub fn all(view: &dyn StateReader) -> Result<Vec<(AccessKeyId, KeyClaim)>, StoreError> {
    scan_prefix(view, keys::KEY_CLAIM_PREFIX, |key| parse_text_id("claim of a key id", key))
}

pub fn of_account(view: &dyn StateReader, account: AccountId) -> Result<Vec<(AccessKeyId, KeyClaim)>, StoreError> {
    scan_prefix(view, &keys::account_key_claims_prefix(account), |key| parse_text_id("claim of a key id", key))
}

//! Reads the states of ACME certificates.

use super::record::{AcmeRecord, DNS_CHALLENGE_ID};
use crate::directory::{
    keys,
    read::{get, parse_text_id, scan_prefix},
};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn encrypted_state(view: &dyn StateReader, id: &str) -> Result<Option<String>, StoreError> {
    Ok(get::<AcmeRecord>(view, keys::META, &keys::acme(id))?.map(|record| record.encrypted_state))
}

pub fn dns_challenge(view: &dyn StateReader) -> Result<Option<String>, StoreError> {
    encrypted_state(view, DNS_CHALLENGE_ID)
}

pub fn all_states(view: &dyn StateReader) -> Result<Vec<(String, AcmeRecord)>, StoreError> {
    scan_prefix(view, keys::ACME_PREFIX, |rest| parse_text_id("an ACME certificate", rest))
}

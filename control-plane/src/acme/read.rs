//! Reads the states of ACME certificates.

use super::record::AcmeRecord;
use crate::directory::{
    keys,
    read::{get, parse_text_id, scan_prefix},
};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn encrypted_state(view: &dyn StateReader, id: &str) -> Result<Option<String>, StoreError> {
    Ok(get::<AcmeRecord>(view, keys::META, &keys::acme(id))?.map(|record| record.encrypted_state))
}

pub fn all_states(view: &dyn StateReader) -> Result<Vec<(String, AcmeRecord)>, StoreError> {
    scan_prefix(view, keys::ACME_PREFIX, |rest| parse_text_id("an ACME certificate", rest))
}

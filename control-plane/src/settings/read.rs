//! Reads settings from the directory.

use super::record::SettingRecord;
use crate::directory::{
    format, keys,
    read::{get, parse_text_id, scan},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// A setting; `None` when it was never set.
pub fn setting(view: &dyn StateReader, name: &str) -> Result<Option<SettingRecord>, StoreError> {
    get(view, keys::SETTINGS, name.as_bytes())
}

/// All settings that were ever set, by name.
pub fn settings(view: &dyn StateReader) -> Result<Vec<(String, SettingRecord)>, StoreError> {
    scan(view, keys::SETTINGS, &[], usize::MAX, |key, value| {
        Ok((parse_text_id("setting", key)?, format::decode(value)?))
    })
}

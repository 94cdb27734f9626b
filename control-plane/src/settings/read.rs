//! Reads settings from the directory.

use super::record::SettingRecord;
use crate::directory::{
    format, keys,
    read::{get, parse_text_id, scan},
};
use bulkhead_model::settings::{COMPARE_NODE_PERFORMANCE, SettingValue};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeMap;

/// A setting; `None` when it was never set.
pub fn setting(view: &dyn StateReader, name: &str) -> Result<Option<SettingRecord>, StoreError> {
    get(view, keys::SETTINGS, name.as_bytes())
}

/// The fleet-wide values that a restore brings back. The setting that rollouts control is left out.
pub fn values_for_backups(view: &dyn StateReader) -> Result<BTreeMap<String, SettingValue>, StoreError> {
    let records = settings(view)?.into_iter().filter(|(name, _)| name != COMPARE_NODE_PERFORMANCE.name);
    Ok(records.filter_map(|(name, record)| Some((name, record.configured.fleet?))).collect())
}

/// All settings that were ever set, by name.
pub fn settings(view: &dyn StateReader) -> Result<Vec<(String, SettingRecord)>, StoreError> {
    scan(view, keys::SETTINGS, &[], usize::MAX, |key, value| {
        Ok((parse_text_id("setting", key)?, format::decode(value)?))
    })
}

//! Reads the records of declarations.

use super::record::{ALL_RECORDED, DeclarationId, ITEMS_PREFIX, ItemsRecord, PROBLEM_PREFIX, ProblemRecord};
use crate::{
    directory::{keys, read},
    limits::declarations::REPORTED_DECLARATIONS_MAX,
};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns an empty, complete record if the declaration is known never to have been applied.
pub fn items(view: &dyn StateReader, id: &DeclarationId) -> Result<ItemsRecord, StoreError> {
    let mut record = read::get::<ItemsRecord>(view, keys::META, &id.key(ITEMS_PREFIX))?.unwrap_or_default();
    let marker = DeclarationId { account: id.account, name: ALL_RECORDED.into() };
    record.is_complete |=
        view.get(keys::META, &marker.key(ITEMS_PREFIX))?.is_some() || read::meta(view)?.account_count == 0;
    Ok(record)
}

pub fn problem(view: &dyn StateReader, id: &DeclarationId) -> Result<Option<ProblemRecord>, StoreError> {
    read::get(view, keys::META, &id.key(PROBLEM_PREFIX))
}

pub fn problems(view: &dyn StateReader) -> Result<Vec<ProblemRecord>, StoreError> {
    let records = read::scan_prefix_up_to(view, PROBLEM_PREFIX, REPORTED_DECLARATIONS_MAX, |_| Ok(()))?;
    Ok(records.into_iter().map(|((), record)| record).collect())
}

/// Returns all keys that begin with `prefix`.
pub fn keys_with_prefix(view: &dyn StateReader, prefix: &str) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut found = Vec::new();
    let mut cursor = view.cursor(keys::META);
    cursor.seek(prefix.as_bytes())?;
    while let Some((key, _)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix.as_bytes())) {
        found.push(key.to_vec());
        cursor.advance()?;
    }
    Ok(found)
}

//! Reads the directory records that a recovery compares with the cells, and lists snapshot files.

use crate::directory::{
    format, keys,
    read::{account_key, behind, scan, text_id},
    record::{Bucket, Key, gone::WrittenOff},
};
use bulkhead_model::{AccessKeyId, AccountId, CellId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use std::{fs, path::Path, time::Duration};

/// The age of the newest snapshot in `dir`, if any.
pub fn age(dir: &Path, now: Timestamp) -> Option<Duration> {
    let newest = times(dir).into_iter().max()?;
    Some(Duration::from_millis(now.0.saturating_sub(newest.0)))
}

/// The times of the snapshots in `dir`.
pub fn times(dir: &Path) -> Vec<Timestamp> {
    let names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let time = |name: std::ffi::OsString| {
        name.to_str()?.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.parse().ok().map(Timestamp)
    };
    names.filter_map(time).collect()
}

pub const PREFIX: &str = "directory-";

pub const SUFFIX: &str = ".copy";

/// Calls `see` with every access key.
pub fn each_key(view: &dyn Reader, mut see: impl FnMut(AccessKeyId, Key)) -> Result<(), StoreError> {
    let all = scan(view, keys::KEYS, &[], usize::MAX, |key, value| {
        see(text_id("access key", key)?, format::decode(value)?);
        Ok(())
    });
    all.map(drop)
}

/// Up to `max` bucket names after `after`, with their accounts.
pub fn owners_after(view: &dyn Reader, after: &str, max: usize) -> Result<Vec<(String, AccountId)>, StoreError> {
    let from = [after.as_bytes(), &[0]].concat();
    scan(view, keys::BUCKETS, &from, max, |key, value| {
        let Bucket { account, .. } = format::decode(value)?;
        Ok((text_id("bucket", key)?, account))
    })
}

/// Lists a cell's written-off accounts and their bucket names, by id, starting after `after`. Stops once it has `accounts_max` accounts or at least
/// `names_max` names.
pub fn written_off_with(
    view: &dyn Reader,
    cell: &CellId,
    after: Option<AccountId>,
    (accounts_max, names_max): (usize, usize),
) -> Result<Vec<(AccountId, WrittenOff, Vec<String>)>, StoreError> {
    let mut found = Vec::<(AccountId, WrittenOff, Vec<String>)>::new();
    let mut names = 0;
    let mut cursor = view.cursor(keys::WRITTEN_OFF);
    cursor.seek(&behind(after))?;
    while let Some((key, value)) = cursor.entry() {
        let (account, name) = key.split_at(key.len().min(size_of::<u64>()));
        let account = account_key(account)?;
        if !name.is_empty() {
            let name = text_id("bucket", name)?;
            if let Some((_, _, buckets)) = found.last_mut() {
                buckets.push(name);
                names += 1;
            }
            cursor.advance()?;
            continue;
        }
        if found.len() >= accounts_max || names >= names_max {
            break;
        }
        let record: WrittenOff = format::decode(value)?;
        if record.cell == *cell {
            found.push((account, record, Vec::new()));
            cursor.advance()?;
        } else {
            cursor.seek(&behind(Some(account)))?;
        }
    }
    Ok(found)
}

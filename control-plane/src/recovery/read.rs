//! Reads the directory records that a recovery compares with the cells, and lists snapshot files.

use crate::directory::{
    format, keys,
    read::{decode_account_id, first_key_after_account, parse_text_id, scan},
    record::{AccessKeyRecord, BucketRecord, disaster_recovery::WrittenOffAccount},
};
use bulkhead_model::{AccessKeyId, AccountId, CellId, Timestamp, clock::is_far_ahead};
use bulkhead_raft_store::{StateReader, StoreError};
use std::{fs, path::Path, time::Duration};

/// The age of the newest snapshot in `dir`, if any. Those that are dated in the future do not count.
pub fn newest_snapshot_age(dir: &Path, now: Timestamp) -> Option<Duration> {
    let newest = snapshot_times(dir).into_iter().filter(|time| !is_far_ahead(*time, now)).max()?;
    Some(Duration::from_millis(now.0.saturating_sub(newest.0)))
}

/// The times of the snapshots in `dir`.
pub fn snapshot_times(dir: &Path) -> Vec<Timestamp> {
    let names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let parse_time = |name: std::ffi::OsString| {
        name.to_str()?.strip_prefix(SNAPSHOT_PREFIX)?.strip_suffix(SNAPSHOT_SUFFIX)?.parse().ok().map(Timestamp)
    };
    names.filter_map(parse_time).collect()
}

pub const SNAPSHOT_PREFIX: &str = "directory-";

pub const SNAPSHOT_SUFFIX: &str = ".copy";

/// Calls `visit` with every access key.
pub fn for_each_access_key(
    view: &dyn StateReader,
    mut visit: impl FnMut(AccessKeyId, AccessKeyRecord),
) -> Result<(), StoreError> {
    let result = scan(view, keys::ACCESS_KEYS, &[], usize::MAX, |key, value| {
        visit(parse_text_id("access key", key)?, format::decode(value)?);
        Ok(())
    });
    result.map(drop)
}

/// Up to `max` bucket names after `after`, with their accounts.
pub fn bucket_owners_after(
    view: &dyn StateReader,
    after: &str,
    max: usize,
) -> Result<Vec<(String, AccountId)>, StoreError> {
    let from = [after.as_bytes(), &[0]].concat();
    scan(view, keys::BUCKETS, &from, max, |key, value| {
        let BucketRecord { account, .. } = format::decode(value)?;
        Ok((parse_text_id("bucket", key)?, account))
    })
}

/// Lists a cell's written-off accounts and their bucket names, by id, starting after `after`. Stops once it has
/// `accounts_max` accounts or at least `names_max` names.
pub fn written_off_accounts(
    view: &dyn StateReader,
    cell: &CellId,
    after: Option<AccountId>,
    (accounts_max, names_max): (usize, usize),
) -> Result<Vec<(AccountId, WrittenOffAccount, Vec<String>)>, StoreError> {
    let mut accounts = Vec::<(AccountId, WrittenOffAccount, Vec<String>)>::new();
    let mut name_count = 0;
    let mut cursor = view.cursor(keys::WRITTEN_OFF);
    cursor.seek(&first_key_after_account(after))?;
    while let Some((key, value)) = cursor.entry() {
        let (account, name) = key.split_at(key.len().min(size_of::<u64>()));
        let account = decode_account_id(account)?;
        if !name.is_empty() {
            let name = parse_text_id("bucket", name)?;
            if let Some((_, _, buckets)) = accounts.last_mut() {
                buckets.push(name);
                name_count += 1;
            }
            cursor.advance()?;
            continue;
        }

        if accounts.len() >= accounts_max || name_count >= names_max {
            break;
        }

        let record: WrittenOffAccount = format::decode(value)?;
        if record.cell == *cell {
            accounts.push((account, record, Vec::new()));
            cursor.advance()?;
        } else {
            cursor.seek(&first_key_after_account(Some(account)))?;
        }
    }

    Ok(accounts)
}

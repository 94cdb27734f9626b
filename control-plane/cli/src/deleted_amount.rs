//! Says how much data a command is about to delete, for its prompt. A failure to find out does not stop the command.

use crate::{
    Connection,
    account_limits::{OPTIONAL_DETAILS_TIMEOUT, StorageUsage},
    account_ref::AccountRef,
    endpoints::{accounts, backups, monitoring, rewind},
};
use bulkhead_model::{
    AccountId,
    text::{format_bytes, format_count},
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};
use tokio::time::timeout;

const UNKNOWN: &str = "an unknown amount of data";

fn format_amount(objects: u64, bytes: u64) -> String {
    format!("{} with {}", format_count(objects, "object"), format_bytes(bytes))
}

pub async fn of_account(api: &Connection, account: &AccountRef) -> String {
    let usage = match api.call(accounts::SHOW.with_ids(account)).await {
        Ok(account) => StorageUsage::fetch(api, account.account_id).await,
        Err(_) => StorageUsage::Unavailable,
    };
    let amount = match usage {
        StorageUsage::Known { size, objects } => format_amount(objects, size),
        StorageUsage::NotRequested | StorageUsage::Unavailable => UNKNOWN.into(),
    };
    format!("The account holds {amount}.")
}

pub async fn of_buckets(api: &Connection, account: AccountId, names: &BTreeSet<String>) -> String {
    let report = timeout(OPTIONAL_DETAILS_TIMEOUT, api.call(monitoring::ACCOUNT_USAGE.with_ids(&account))).await;
    let Ok(Ok(report)) = report else { return UNKNOWN.into() };
    let (objects, bytes) = report
        .accounts
        .iter()
        .flat_map(|account| &account.buckets)
        .filter(|usage| usage.bucket.as_ref().is_some_and(|name| names.contains(name)))
        .filter_map(|usage| usage.periods.last())
        .fold((0, 0), |(objects, bytes), period| (objects + period.objects, bytes + period.bytes));
    format_amount(objects, bytes)
}

/// Symbolic links are not followed.
pub fn of_files(paths: &[PathBuf]) -> String {
    fn bytes_in(path: &Path) -> io::Result<u64> {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            fs::read_dir(path)?.map(|entry| bytes_in(&entry?.path())).sum()
        } else {
            Ok(metadata.len())
        }
    }
    paths.iter().map(|path| bytes_in(path)).sum::<io::Result<u64>>().map_or_else(|_| UNKNOWN.into(), format_bytes)
}

pub async fn of_backups(api: &Connection, account: AccountId) -> String {
    let Ok(stored) = api.call(backups::LIST_STORED_FOR_ACCOUNT.with_ids(&account)).await else {
        return format!("They hold {UNKNOWN}.");
    };
    let target = api.call(backups::OVERVIEW).await.ok().and_then(|overview| overview.target);
    let location = target.map_or_else(|| "The target".into(), |target| target.location);
    let latest = stored.points.iter().max_by_key(|point| point.at);
    let latest = latest.map(|point| format!(" The latest holds {}.", format_amount(point.objects, point.bytes)));
    format!("{location} has {}.{}", format_count(stored.points.len(), "backup"), latest.unwrap_or_default())
}

pub async fn of_undo_log(api: &Connection, account: &AccountRef) -> String {
    let amount = match timeout(OPTIONAL_DETAILS_TIMEOUT, api.call(rewind::UNDO_LOG.with_ids(account))).await {
        Ok(Ok(log)) => format!("{} with {}", format_count(log.records, "record"), format_bytes(log.bytes)),
        Ok(Err(_)) | Err(_) => UNKNOWN.into(),
    };
    format!("The account's whole undo log holds {amount}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_counted_once_and_a_failure_is_not_zero() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir(dir.path().join("inner")).expect("writable");
        fs::write(dir.path().join("inner/file"), vec![0; 3 << 20]).expect("writable");
        std::os::unix::fs::symlink("inner", dir.path().join("link")).expect("writable");
        assert_eq!(of_files(&[dir.path().to_owned()]), format_bytes((3 << 20) + 5));
        assert_eq!(of_files(&[dir.path().join("missing")]), UNKNOWN);
    }
}

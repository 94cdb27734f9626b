//! Says how much data a command is about to delete, for its prompt. A failure to find out does not stop the command.

use crate::{
    Connection,
    account_limits::{OPTIONAL_DETAILS_TIMEOUT, StorageUsage},
    account_ref::AccountRef,
    endpoints::{accounts, backups, cells, monitoring, operations, rewind, standbys},
};
use bulkhead_api::{ListUnsentRequest, OperationKind};
use bulkhead_model::{
    AccountId, CellId, NodeId,
    api::cell::{NodeDisk, NodeDiskState},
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

/// The cells' reports count the writes that cannot be copied.
pub async fn of_uncopied_writes(api: &Connection, account: &AccountRef) -> String {
    let request = ListUnsentRequest::default();
    let listing = api.call_with_body(standbys::LIST_UNSENT.with_ids(account), &request);
    let Ok(Ok(listing)) = timeout(OPTIONAL_DETAILS_TIMEOUT, listing).await else {
        return format!("They hold {UNKNOWN}, because the account's cell does not respond.");
    };

    let reports: Vec<_> = listing
        .cells_pending_copy
        .iter()
        .filter_map(|pending| Some(format!("Last report of cell {}: {}", pending.cell, pending.reason.as_ref()?)))
        .collect();
    if reports.is_empty() { "No cell has reported how many there are.".into() } else { reports.join("\n") }
}

/// The first step of a write-off records what the cell held.
pub async fn of_written_off_cell(api: &Connection, cell: &CellId) -> String {
    let first_step = async {
        let id = api.call(cells::SHOW.with_ids(cell)).await.ok()?.last_operation_id?;
        let operation = api.call(operations::SHOW.with_ids(&id)).await.ok()?;
        operation.steps.into_iter().next().filter(|_| operation.kind == OperationKind::DismantleCell)
    };
    let record = first_step.await.map(|step| format!(" The cell's record says: {}.", step.description));
    format!("How much of its data exists nowhere else is not known.{}", record.unwrap_or_default())
}

/// `path` is the disk's mount point, or the node's directory in it.
pub async fn of_disk(api: &Connection, cell: &CellId, node: NodeId, path: &str) -> String {
    let reports = timeout(OPTIONAL_DETAILS_TIMEOUT, api.call(cells::STORAGE.with_ids(cell))).await;
    let storage = reports
        .ok()
        .and_then(Result::ok)
        .and_then(|reports| reports.nodes.into_iter().find(|report| report.node == node)?.storage);
    let Some(storage) = storage else { return format!("The disk holds {UNKNOWN}, because its node does not respond.") };

    let path = Path::new(path);
    let node_dir = path.join(format!("{cell}-{node}"));
    describe_disk(storage.disks.iter().find(|disk| [path, node_dir.as_path()].contains(&Path::new(&disk.path))))
}

fn describe_disk(disk: Option<&NodeDisk>) -> String {
    // A node counts the chunks while it opens a disk, so it reports none for a disk that it could not open.
    let is_counted = |disk: &&NodeDisk| {
        disk.state == NodeDiskState::Healthy || disk.chunks > 0 && disk.state != NodeDiskState::Starting
    };
    match disk.filter(is_counted) {
        Some(disk) => format!(
            "The disk last held {} with {}, including those that have other copies.",
            format_count(disk.chunks, "chunk"),
            format_bytes(disk.live_bytes)
        ),
        None => format!("The disk holds {UNKNOWN}, because its node has not read it."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_that_was_not_read_is_not_empty() {
        let describe = |state, chunks| {
            describe_disk(Some(&NodeDisk { state, chunks, live_bytes: chunks << 20, ..NodeDisk::default() }))
        };
        assert!(describe(NodeDiskState::Failed, 3).contains("3 chunks with 3.0 MiB"));
        assert!(describe(NodeDiskState::Healthy, 0).contains("0 chunks"));
        assert!(describe(NodeDiskState::Missing, 0).contains(UNKNOWN));
        assert!(describe(NodeDiskState::Starting, 3).contains(UNKNOWN));
    }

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

//! Truncates a torn tail of the log after a power failure: unsynced records of which some sectors reached the disk and
//! others did not, in any order.
//!
//! `raft-log` truncates a last record that is short, or followed only by zeros. It treats a lost sector before intact
//! ones, or a partially written record, as damage, and the node would never start again. This module distinguishes
//! these cases from damage. A log file only grows, so lost sectors read as zeros. The first record that does not decode
//! is torn if all of its bytes within some sector are zeros, or if the file is all zeros from within the record to the
//! end. No sync ever covered a torn record, so nothing after it was acknowledged either, and the file is truncated
//! there. Anything else is damage, which [`crate::log_repair`] handles.
//!
//! A tail that is torn across two files, where the newer one exists and the older one lost its end, cannot be
//! distinguished from damage. Such a node must be replaced.
//!
//! The drawback, as in etcd, is that bit rot in a record of the newest file that contains a whole sector of zeros is
//! mistaken for a torn record. A sole node has no other copy, so [`crate::log_repair`] first checks whether the state
//! or a later record shows that the record was committed.

use super::LogTypes;
use crate::limits::RAFT_ENTRY_BYTES_MAX;
use raft_log::{ChunkId, Config, Dump, DumpApi, codeq::Span as _};
use std::{
    fs::{self, OpenOptions},
    io,
    sync::Arc,
};

/// The number of bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The size of an append record's header: record kind, log id and payload header.
pub(super) const APPEND_HEADER_BYTES: usize = 4 + 24 + 2 + 4;
pub(super) const CHECKSUM_BYTES: usize = 8;
/// The kind of a record that holds an entry.
pub(super) const APPEND_RECORD_KIND: u32 = 1;
/// An upper bound on the size of every record that is not an append.
const NON_APPEND_RECORD_BYTES_MAX: usize = 128;

/// Truncates a torn tail of the newest file. Returns whether there was one.
pub(super) fn truncate_torn_tail(config: &Arc<Config>) -> io::Result<bool> {
    let Some((file_id, intact_len)) = find_damage_in_newest_file(config)? else { return Ok(false) };
    let path = config.wal.chunk_path(file_id);
    let bytes = fs::read(&path)?;
    let intact_end_offset = usize::try_from(intact_len).map_err(io::Error::other)?;
    if !is_torn(&bytes, intact_end_offset) {
        return Ok(false);
    }

    tracing::warn!(
        path,
        at = intact_len,
        bytes = bytes.len() - intact_end_offset,
        "truncated the log's torn tail, which was never synced"
    );

    let file = OpenOptions::new().write(true).open(&path)?;
    file.set_len(intact_len)?;
    file.sync_all()?;
    Ok(true)
}

/// Returns the id of the newest file and the length of its intact prefix, if that file is the only damaged one.
fn find_damage_in_newest_file(config: &Arc<Config>) -> io::Result<Option<(ChunkId, u64)>> {
    let mut damaged = None;
    let mut last_file_id = None;
    let mut intact_len = 0;
    Dump::<LogTypes>::new(Arc::clone(config))?.write_with(|file_id, _, record| {
        if last_file_id != Some(file_id) {
            last_file_id = Some(file_id);
            intact_len = 0;
        }

        match record {
            // `segment` is the record's byte range, measured from the start of the file.
            Ok((segment, _)) => intact_len = segment.end().0,
            Err(_) => damaged = damaged.or(Some((file_id, intact_len))),
        }

        Ok(())
    })?;

    Ok(damaged.filter(|(file_id, _)| last_file_id == Some(*file_id)))
}

/// Returns whether the record that begins at `offset` is torn.
pub(super) fn is_torn(file: &[u8], offset: usize) -> bool {
    let Some(record) = file.get(offset..) else { return false };
    let read_u32 =
        |offset: usize| record.get(offset..offset + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
    let length = match read_u32(0) {
        Some(APPEND_RECORD_KIND) => {
            read_u32(APPEND_HEADER_BYTES - 4).map_or(0, |payload_len| payload_len as usize).min(RAFT_ENTRY_BYTES_MAX)
                + APPEND_HEADER_BYTES
                + CHECKSUM_BYTES
        }
        Some(_) | None => NON_APPEND_RECORD_BYTES_MAX,
    };

    let (record, following) = record.split_at(length.min(record.len()));
    // A complete record ends with a nonzero checksum. If everything from this record's checksum to the end of the file
    // is zero, the record was only partially written.
    if following.iter().all(|byte| *byte == 0) && file.ends_with(&[0; CHECKSUM_BYTES]) {
        return true;
    }

    let (first, rest) = record.split_at(record.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
    [first]
        .into_iter()
        .chain(rest.chunks(SECTOR_BYTES))
        .any(|part| !part.is_empty() && part.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        log::LogStore,
        types::{Command, Entry, LogId},
    };
    use openraft::{
        EntryPayload,
        entry::RaftEntry as _,
        impls::leader_id_adv::LeaderId,
        storage::{RaftLogStorage as _, RaftLogStorageExt as _},
    };
    use std::{os::unix::fs::FileExt as _, path::Path};
    use tempfile::TempDir;

    /// The index of the last entry. At 3 KiB each, the entries fill more than one 64 KiB file.
    const LAST_INDEX: u64 = 30;

    async fn open(dir: &Path) -> io::Result<LogStore> {
        LogStore::open(dir, 64 << 10, Box::new(|_| Ok(()))).await
    }

    fn entry(index: u64) -> Entry {
        let id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        Entry::new(id, EntryPayload::Normal(Command(vec![7; 3000].into())))
    }

    async fn last_index(log: &mut LogStore) -> Option<u64> {
        log.get_log_state().await.expect("readable").last_log_id.map(|id| id.index())
    }

    /// Writes entries to more than one file. Then overwrites the sector of the newest file that lies `bytes_before_end`
    /// bytes before its end.
    async fn write_damaged_log(dir: &Path, bytes_before_end: u64, bytes: &[u8]) {
        let mut log = open(dir).await.expect("a log");
        log.blocking_append((1..=LAST_INDEX).map(entry)).await.expect("appended");
        drop(log);

        let files = crate::store::files::list_dir(dir).expect("listable");
        let log_files = || files.iter().filter(|path| path.extension().is_some_and(|e| e == "wal"));
        assert!(log_files().count() > 1, "the entries must span several files");

        let newest = files.iter().rfind(|path| path.extension().is_some_and(|e| e == "wal")).expect("a log file");
        let file = OpenOptions::new().write(true).open(newest).expect("writable");
        let end = file.metadata().expect("a length").len();
        file.write_all_at(bytes, (end - bytes_before_end) / SECTOR_BYTES as u64 * SECTOR_BYTES as u64)
            .expect("writable");
    }

    #[tokio::test]
    async fn log_is_truncated_at_a_record_that_lost_a_sector() {
        // First zero a sector in the last record, then one in the previous record while the last stays intact.
        for (bytes_before_end, expected_last) in [(2000, LAST_INDEX - 1), (5000, LAST_INDEX - 2)] {
            let dir = TempDir::new().expect("a directory");
            write_damaged_log(dir.path(), bytes_before_end, &[0; SECTOR_BYTES]).await;
            let mut log = open(dir.path()).await.expect("the log opens despite a torn tail");
            assert_eq!(last_index(&mut log).await, Some(expected_last));
            log.blocking_append([entry(expected_last + 1)]).await.expect("appended");
            drop(log);
            assert_eq!(last_index(&mut open(dir.path()).await.expect("a log")).await, Some(expected_last + 1));
        }
    }

    #[tokio::test]
    async fn changed_byte_is_damage_and_is_never_truncated() {
        for bytes_before_end in [2000, 5000] {
            let dir = TempDir::new().expect("a directory");
            write_damaged_log(dir.path(), bytes_before_end, &[9]).await;
            assert!(open(dir.path()).await.is_err());
            assert!(open(dir.path()).await.is_err(), "a second attempt to open must fail too");
        }
    }

    #[test]
    fn partially_written_record_is_torn() {
        let mut file = vec![0; 300];
        file[10..20].fill(7);
        assert!(is_torn(&file, 10));
        file[299] = 1;
        assert!(!is_torn(&file, 10), "nonzero data follows the record");
    }

    #[test]
    fn zeroed_partial_sector_makes_a_record_torn() {
        let mut file = vec![7; 2 * SECTOR_BYTES];
        file[500..SECTOR_BYTES].fill(0);
        assert!(is_torn(&file, 500));
        file[511] = 1;
        assert!(!is_torn(&file, 500));
        file[SECTOR_BYTES..].fill(0);
        assert!(is_torn(&file, 500));
    }
}

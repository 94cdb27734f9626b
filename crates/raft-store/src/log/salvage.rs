//! Reads what is intact in damaged log files, and writes a new log that starts after the applied entries.
//!
//! A [`Salvage`] assumes the worst about bytes that do not decode: they may have held a vote, a truncation or any
//! number of entries. Only their length, or the intact records after them, can rule that out.

use super::{
    LogPayload, LogTypes, StoredLogId, StoredVote, page_cache,
    torn_tail::{APPEND_HEADER_BYTES, APPEND_RECORD_KIND, CHECKSUM_BYTES, is_torn},
};
use crate::{
    store::files,
    types::{Entry, LogId, Vote, position_after},
};
use bulkhead_service::durable::not_found_as_none;
use openraft::entry::RaftEntry as _;
use raft_log::{
    RaftLogAction, RaftLogRecord, WALRecord, api::raft_log_writer::RaftLogWriter as _, chunked_wal, codeq::Decode as _,
};
use std::{
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
};

/// No other record, and no sequence of records, has the size of a vote.
const VOTE_RECORD_BYTES: usize = 4 + 17 + CHECKSUM_BYTES;
/// The same holds for the records of a commit and of a purge. Neither is needed for safety.
const COMMIT_RECORD_BYTES: usize = 4 + 24 + CHECKSUM_BYTES;
/// The fields of an append record's header that follow from the records around it.
const KIND_FIELD: Range<usize> = 0..4;
const INDEX_FIELD: Range<usize> = 20..28;
const LENGTH_FIELD: Range<usize> = APPEND_HEADER_BYTES - 4..APPEND_HEADER_BYTES;

/// What the files of a log still prove.
#[derive(Default)]
pub(crate) struct Salvage {
    /// The first place that is damaged.
    pub damage: Option<String>,
    /// The newest intact vote.
    pub vote: Option<Vote>,
    pub may_lack_vote: bool,
    /// The intact entries that follow the applied ones without a gap.
    pub entries: Vec<Entry>,
    /// Whether the log may have had entries after [`Self::entries`].
    pub may_lack_entries: bool,
    /// The id that the log has for the last applied entry, if that is intact.
    pub applied_id: Option<LogId>,
    pub committed: Option<LogId>,
    pub highest_term: u64,
    applied_position: u64,
    purged_position: u64,
    /// The position at which the oldest file starts.
    start_position: Option<u64>,
    /// The position of the log's end, unless damage hides it.
    end_position: Option<u64>,
}

impl Salvage {
    /// Reads the log in `dir`, of which the state holds `applied_position` entries. Changes nothing.
    pub fn read(dir: &Path, applied_position: u64) -> io::Result<Self> {
        let mut salvage = Self { applied_position, may_lack_vote: true, may_lack_entries: true, ..Self::default() };
        let log_files = list_log_files(dir)?;
        if !log_files.is_empty() {
            page_cache::sync_and_evict(dir)?;
        }

        let mut expected_offset = None;
        for (number, (offset, path)) in log_files.iter().enumerate() {
            if expected_offset.is_some_and(|expected| expected != *offset) {
                salvage.record_damage(format!("the log is missing a part before {}", path.display()));
                salvage.skip_unknown_records();
            }
            expected_offset = Some(offset + path.metadata()?.len());

            match read_unless_bad_sector(path)? {
                Some(bytes) => salvage.read_file(path, &bytes, number + 1 == log_files.len()),
                None => {
                    salvage.record_damage(format!("{} cannot be read from the disk", path.display()));
                    salvage.skip_unknown_records();
                }
            }
        }

        if salvage.start_position.is_none_or(|start| start > salvage.purged_position) {
            salvage.record_damage(format!("files are missing from {}", dir.display()));
        }
        Ok(salvage)
    }

    fn read_file(&mut self, path: &Path, bytes: &[u8], is_newest: bool) {
        let mut offset = 0;
        while offset < bytes.len() {
            let error = match decode(&bytes[offset..]) {
                Ok((record, length)) => {
                    self.replay(record);
                    offset += length;
                    continue;
                }
                Err(error) => error,
            };

            // An unsynced tail is no damage. If records follow it, its entries must not have been committed.
            let suffix = find_intact_suffix(bytes, offset);
            let is_unsynced = match suffix {
                Some(start) => {
                    let committed = self.applied_position.max(committed_position(&bytes[start..]));
                    self.end_position.is_some_and(|end| end >= committed) && is_torn(bytes, offset)
                }
                None => error.kind() == io::ErrorKind::UnexpectedEof || is_torn(bytes, offset),
            };
            if is_newest && is_unsynced {
                return;
            }

            self.record_damage(format!("{} is damaged at byte {offset}", path.display()));
            offset += self.skip_damage(&bytes[offset..], suffix.unwrap_or(bytes.len()) - offset);
        }
    }

    /// Accounts for the damage at the start of `bytes`, which ends within `length` bytes. Returns its length.
    fn skip_damage(&mut self, bytes: &[u8], length: usize) -> usize {
        if let Some(index) = self.end_position
            && let Some(entry_length) = length_of_damaged_entry(bytes, length, index)
        {
            self.move_end(index + 1);
            return entry_length;
        }

        match length {
            COMMIT_RECORD_BYTES => {}
            VOTE_RECORD_BYTES => self.may_lack_vote = true,
            _ => self.skip_unknown_records(),
        }
        length
    }

    fn record_damage(&mut self, description: String) {
        self.damage.get_or_insert(description);
    }

    fn skip_unknown_records(&mut self) {
        self.may_lack_vote = true;
        self.may_lack_entries = true;
        self.applied_id = None;
        self.end_position = None;
    }

    fn replay(&mut self, record: RaftLogRecord<LogTypes>) {
        let position = |id: Option<&StoredLogId>| position_after(id.map(|id| &id.0));
        match record {
            WALRecord::Checkpoint(state) => {
                self.set_vote(state.vote().map(|vote| vote.0));
                self.committed = state.committed().map(|id| id.0);
                self.purged_position = position(state.purged());
                self.start_position.get_or_insert(position(state.last()));
                self.move_end(position(state.last()));
                state.purged().into_iter().chain(state.last()).for_each(|id| self.observe(id.0));
            }
            WALRecord::Action(RaftLogAction::SaveVote(vote)) => self.set_vote(Some(vote.0)),
            WALRecord::Action(RaftLogAction::Commit(id)) => self.committed = Some(id.0),
            WALRecord::Action(RaftLogAction::Append(StoredLogId(id), payload)) => {
                self.move_end(id.index);
                if id.index >= self.applied_position && !self.may_lack_entries {
                    self.entries.push(Entry::new(id, payload.0));
                }
                self.move_end(id.index + 1);
                self.observe(id);
            }
            WALRecord::Action(RaftLogAction::TruncateAfter(id)) => {
                self.move_end(position(id.as_ref()).min(self.end_position.unwrap_or(u64::MAX)));
            }
            WALRecord::Action(RaftLogAction::PurgeUpto(id)) => {
                self.purged_position = self.purged_position.max(position(Some(&id)));
                if self.end_position.is_some_and(|end| end < self.purged_position) {
                    self.move_end(self.purged_position);
                }
                self.observe(id.0);
            }
        }
    }

    fn set_vote(&mut self, vote: Option<Vote>) {
        self.vote = vote;
        self.may_lack_vote = false;
        self.highest_term = self.highest_term.max(vote.map_or(0, |vote| vote.leader_id.term));
    }

    fn observe(&mut self, id: LogId) {
        self.highest_term = self.highest_term.max(id.leader_id.term);
        if id.index + 1 == self.applied_position {
            self.applied_id = Some(id);
        }
    }

    /// A log that ends within the applied entries has lost nothing so far, whatever came before.
    fn move_end(&mut self, position: u64) {
        let unapplied = usize::try_from(position.saturating_sub(self.applied_position)).unwrap_or(usize::MAX);
        self.entries.truncate(unapplied);
        self.may_lack_entries = unapplied > 0 && (self.may_lack_entries || unapplied > self.entries.len());
        self.end_position = Some(position);
        if position < self.applied_position {
            self.applied_id = None;
        }
    }

    /// Writes a log with the vote and the entries to the new directory `dir`, and syncs it.
    pub fn write(self, dir: &Path, applied: LogId, file_bytes_max: usize) -> io::Result<()> {
        fs::create_dir(dir)?;
        let mut log = super::open(dir, file_bytes_max)?;
        if let Some(vote) = self.vote {
            log.save_vote(StoredVote(vote))?;
        }
        log.purge(StoredLogId(applied))?;

        let committed = self.committed.filter(|id| self.entries.iter().any(|entry| entry.log_id == *id));
        log.append(self.entries.into_iter().map(|entry| (StoredLogId(entry.log_id), LogPayload(entry.payload))))?;
        log.commit(StoredLogId(committed.unwrap_or(applied)))?;
        log.flush(true, None)?;
        log.wait_worker_idle()?;
        drop(log);
        files::sync_tree(dir)
    }
}

/// A record of the newest file that does not decode, although intact records follow it. Opening the log could take it
/// for the log's end, and truncate the log there.
pub(crate) struct GapBeforeEnd {
    /// Whether a power failure could explain it.
    pub may_be_torn: bool,
}

pub(crate) fn find_gap_before_end(dir: &Path) -> io::Result<Option<GapBeforeEnd>> {
    let Some((_, path)) = list_log_files(dir)?.pop() else { return Ok(None) };
    let Some(bytes) = read_unless_bad_sector(&path)? else { return Ok(None) };
    let mut offset = 0;
    while let Ok((_, length)) = decode(&bytes[offset..]) {
        offset += length;
    }
    Ok(find_intact_suffix(&bytes, offset).map(|_| GapBeforeEnd { may_be_torn: is_torn(&bytes, offset) }))
}

/// Returns the files of the log, oldest first, each with its offset in the log.
fn list_log_files(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let with_offset = |path: PathBuf| {
        let offset = chunked_wal::Config::parse_chunk_file_name(path.file_name()?.to_str()?).ok()?;
        Some((offset, path))
    };
    Ok(not_found_as_none(files::list_dir(dir))?.into_iter().flatten().filter_map(with_offset).collect())
}

fn read_unless_bad_sector(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::IO) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the record at the start of `bytes`, and its length.
fn decode(bytes: &[u8]) -> io::Result<(RaftLogRecord<LogTypes>, usize)> {
    let mut rest = bytes;
    let record = RaftLogRecord::<LogTypes>::decode(&mut rest)?;
    Ok((record, bytes.len() - rest.len()))
}

/// Returns the number of entries that intact records show to be committed. A sole node has synced all of those.
fn committed_position(mut records: &[u8]) -> u64 {
    let mut position = 0;
    while let Ok((record, length)) = decode(records) {
        if let WALRecord::Action(RaftLogAction::Commit(id)) = record {
            position = position_after(Some(&id.0));
        }
        records = &records[length..];
    }
    position
}

/// Returns the offset after `damage_offset` from which all records up to the end of the file are intact. Shorter runs
/// are ignored, because a command may contain bytes that look like a record.
fn find_intact_suffix(file: &[u8], damage_offset: usize) -> Option<usize> {
    let mut start = damage_offset + 1;
    let mut offset = start;
    while offset < file.len() {
        match decode(&file[offset..]) {
            Ok((_, length)) => offset += length,
            Err(_) => {
                offset += 1;
                start = offset;
            }
        }
    }
    (start < file.len()).then_some(start)
}

/// Returns the length of the damaged record at the start of `bytes`, if it is the entry `index` and nothing else. The
/// damage ends within `length_max` bytes.
fn length_of_damaged_entry(bytes: &[u8], length_max: usize, index: u64) -> Option<usize> {
    const OVERHEAD_BYTES: usize = APPEND_HEADER_BYTES + CHECKSUM_BYTES;
    let payload_bytes_max = u32::try_from(length_max.checked_sub(OVERHEAD_BYTES)?).ok()?;
    let length = u32::from_be_bytes(bytes[LENGTH_FIELD].try_into().ok()?) as usize + OVERHEAD_BYTES;
    let ends_at_record = length == length_max || length < length_max && decode(&bytes[length..]).is_ok();
    if bytes[INDEX_FIELD] == index.to_be_bytes() && ends_at_record {
        return Some(length);
    }

    // If the damage is in the header, the checksum matches once the header is restored.
    let mut record = bytes[..length_max].to_vec();
    record[KIND_FIELD].copy_from_slice(&APPEND_RECORD_KIND.to_be_bytes());
    record[INDEX_FIELD].copy_from_slice(&index.to_be_bytes());
    record[LENGTH_FIELD].copy_from_slice(&payload_bytes_max.to_be_bytes());
    decode(&record).is_ok().then_some(length_max)
}

//! A journal: JSON lines in a directory of files, each named after its start time.
//!
//! A file is never appended to after an error or a restart, so a torn line cannot corrupt another line.

use bulkhead_cell_limits::journals::JOURNAL_FILE_TARGET_BYTES;
use bulkhead_model::Timestamp;
use bulkhead_service::durable::not_found_as_none;
use parking_lot::Mutex;
use serde::Serialize;
use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::Arc,
};

/// The name of an empty file that is created when entries are first deleted to free space.
const TRIMMED_MARKER: &str = "trimmed";

pub struct Journal {
    /// The journal's name, which is used as a label in metrics.
    name: &'static str,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The file that entries are appended to, and its length.
    open_file: Option<(Arc<File>, u64)>,
    /// The start time of the newest file. `None` until the directory has been read.
    newest_started_at: Option<Timestamp>,
    unsynced_files: Vec<Arc<File>>,
    /// Whether a file was created since the last sync.
    needs_dir_sync: bool,
    /// The last write error. Entries are dropped until the next sync has reported it.
    write_error: Option<io::Error>,
}

/// A file of a journal. All of its entries were written at or before the start time of the next file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalFile {
    pub started_at: Timestamp,
    pub path: PathBuf,
}

impl Journal {
    pub fn new(name: &'static str, dir: PathBuf) -> Self {
        Self { name, dir, state: Mutex::default() }
    }

    /// Appends an entry. A write error is not returned here, because the request has already finished. Instead, the
    /// lost bytes are counted and the next [`Journal::sync`] returns the error.
    pub fn append(&self, now: Timestamp, entry: &impl Serialize) {
        self.append_all(now, [entry]);
    }

    /// Like [`Journal::append`], but appends all entries of one request in a single write.
    pub fn append_all(&self, now: Timestamp, entries: impl IntoIterator<Item: Serialize>) {
        let mut lines = Vec::with_capacity(512);
        for entry in entries {
            serde_json::to_writer(&mut lines, &entry).expect("journal entries are serializable");
            lines.push(b'\n');
        }

        if lines.is_empty() {
            return;
        }

        let mut state = self.state.lock();
        if state.write_error.is_none() {
            state.write_error = self.write(&mut state, now, &lines).err();
        }
        if state.write_error.is_some() {
            self.record_lost_bytes(lines.len() as u64);
        }
    }

    fn write(&self, state: &mut State, now: Timestamp, lines: &[u8]) -> io::Result<()> {
        let (file, len) = match state.open_file.take().filter(|(_, len)| *len < JOURNAL_FILE_TARGET_BYTES) {
            Some(open_file) => open_file,
            None => (self.create_file(state, now)?, 0),
        };

        (&*file).write_all(lines)?;
        if !state.unsynced_files.last().is_some_and(|last| Arc::ptr_eq(last, &file)) {
            state.unsynced_files.push(Arc::clone(&file));
        }

        state.open_file = Some((file, len + lines.len() as u64));
        Ok(())
    }

    fn create_file(&self, state: &mut State, now: Timestamp) -> io::Result<Arc<File>> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        if state.newest_started_at.is_none() {
            state.newest_started_at = self.files()?.last().map(|file| file.started_at);
        }

        let started_at =
            state.newest_started_at.map_or(now, |newest_started_at| now.max(Timestamp(newest_started_at.0 + 1)));
        state.newest_started_at = Some(started_at);
        state.needs_dir_sync = true;
        Ok(Arc::new(File::create_new(self.dir.join(format!("{}.jsonl", started_at.0)))?))
    }

    /// Counts the bytes of dropped entries.
    pub fn record_lost_bytes(&self, bytes: u64) {
        metrics::counter!("bulkhead_journal_lost_bytes_total", "journal" => self.name).increment(bytes);
    }

    /// Makes all entries durable. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if the sync fails, or if an entry could not be written since the last call. The journal then continues in
    /// a new file.
    pub fn sync(&self) -> io::Result<()> {
        let (files, needs_dir_sync) = {
            let mut state = self.state.lock();
            (std::mem::take(&mut state.unsynced_files), std::mem::take(&mut state.needs_dir_sync))
        };

        let sync_result = files.iter().try_for_each(|file| file.sync_data());
        let sync_result =
            sync_result.and_then(|()| if needs_dir_sync { File::open(&self.dir)?.sync_all() } else { Ok(()) });
        let mut state = self.state.lock();
        if sync_result.is_err() {
            state.open_file = None;
            state.unsynced_files = Vec::new();
        }
        state.write_error.take().map_or(sync_result, Err)
    }

    /// Closes the open file, and returns all files that will receive no more entries.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn close_and_list_files(&self) -> io::Result<Vec<JournalFile>> {
        // List the files before closing the open one, so that a file created in between is left for the next call.
        let files = self.files()?;
        self.state.lock().open_file = None;
        Ok(files)
    }

    /// All files, the oldest first.
    pub fn files(&self) -> io::Result<Vec<JournalFile>> {
        let mut files = Vec::new();
        for entry in not_found_as_none(fs::read_dir(&self.dir))?.into_iter().flatten() {
            let path = entry?.path();
            let started_at = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jsonl")?.parse().ok());
            files.extend(started_at.map(|started_at| JournalFile { started_at: Timestamp(started_at), path }));
        }
        files.sort();
        Ok(files)
    }

    /// Deletes the oldest files until the rest total at most `bytes_max`, and deletes empty files that errors left
    /// behind. Always keeps the newest file. Returns the number of bytes deleted.
    pub fn trim(&self, bytes_max: u64) -> io::Result<u64> {
        let mut total_bytes = 0;
        let mut deleted_bytes = 0;
        for (newer_file_count, file) in self.files()?.iter().rev().enumerate() {
            let len = not_found_as_none(fs::metadata(&file.path))?.map_or(0, |metadata| metadata.len());
            total_bytes += len;
            if newer_file_count > 0 && (total_bytes > bytes_max || len == 0) {
                file.remove()?;
                deleted_bytes += len;
            }
        }

        if deleted_bytes > 0 {
            File::create(self.dir.join(TRIMMED_MARKER))?;
        }
        Ok(deleted_bytes)
    }

    /// Whether entries were ever deleted to free space.
    pub fn was_trimmed(&self) -> io::Result<bool> {
        self.dir.join(TRIMMED_MARKER).try_exists()
    }
}

impl JournalFile {
    /// Returns the file's complete lines, or nothing if the file has been deleted.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&self) -> io::Result<String> {
        let mut bytes = not_found_as_none(fs::read(&self.path))?.unwrap_or_default();
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        Ok(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// # Errors
    /// Fails if the file exists and cannot be removed.
    pub fn remove(&self) -> io::Result<()> {
        not_found_as_none(fs::remove_file(&self.path)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(journal: &Journal) -> String {
        journal.files().expect("readable").iter().map(|file| file.read().expect("readable")).collect()
    }

    #[test]
    fn entries_survive_torn_line_and_clock_jump_and_trim_drops_oldest() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("900.jsonl"), "1\n{\"to").expect("writable");
        let journal = Journal::new("test", dir.path().into());
        journal.append(Timestamp(5), &2);
        assert_eq!(journal.close_and_list_files().expect("readable").len(), 2);
        journal.append(Timestamp(1_000), &3);
        assert_eq!(lines(&journal), "1\n2\n3\n");
        assert_eq!(journal.trim(4).expect("writable"), 6);
        assert_eq!(lines(&journal), "2\n3\n");
    }

    #[test]
    fn append_all_writes_one_line_per_entry_and_no_file_when_empty() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::new("test", dir.path().into());
        journal.append_all(Timestamp(1), [0; 0]);
        assert_eq!(journal.files().expect("readable"), []);
        journal.append_all(Timestamp(2), [1, 2, 3]);
        assert_eq!(lines(&journal), "1\n2\n3\n");
    }

    #[test]
    fn write_failure_is_reported_and_journal_continues() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("journal");
        fs::write(&path, "no directory").expect("writable");

        let journal = Journal::new("test", path.clone());
        journal.append(Timestamp(1), &1);
        assert!(journal.sync().is_err());
        fs::remove_file(path).expect("writable");
        journal.append(Timestamp(2), &2);
        assert_eq!((journal.sync().is_ok(), lines(&journal).as_str()), (true, "2\n"));
    }
}

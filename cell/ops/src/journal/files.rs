//! A journal: lines of JSON in a directory of files, each named after the time at which it was begun.
//!
//! No file is written to after an error or a restart, so a torn line never spoils another.

use bulkhead_cell_limits::journals::JOURNAL_FILE_BYTES;
use bulkhead_model::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;
use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::Arc,
};

/// An empty file that exists once entries were deleted to make room.
const TRIMMED: &str = "trimmed";

pub struct Journal {
    /// The label in metrics.
    name: &'static str,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The file that takes entries, and its length.
    open: Option<(Arc<File>, u64)>,
    /// When the newest file was begun; `None` until the directory was read.
    newest: Option<Timestamp>,
    unsynced: Vec<Arc<File>>,
    /// A file was created since the last sync.
    has_new_name: bool,
    /// Entries are dropped until the next sync has reported this.
    error: Option<io::Error>,
}

/// A file of a journal. Its entries are not later than the beginning of the next.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalFile {
    pub begun: Timestamp,
    pub path: PathBuf,
}

impl Journal {
    pub fn new(name: &'static str, dir: PathBuf) -> Self {
        Self { name, dir, state: Mutex::default() }
    }

    /// Appends an entry. A failure does not fail the request, which has ended: it is counted, and [`Journal::sync`] returns it.
    pub fn append(&self, now: Timestamp, entry: &impl Serialize) {
        self.append_all(now, [entry]);
    }

    /// Appends the entries of one request with one write, and otherwise as [`Journal::append`] does.
    pub fn append_all(&self, now: Timestamp, entries: impl IntoIterator<Item: Serialize>) {
        let mut lines = Vec::with_capacity(512);
        for entry in entries {
            serde_json::to_writer(&mut lines, &entry).expect("entries are plain data");
            lines.push(b'\n');
        }
        if lines.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        if state.error.is_none() {
            state.error = self.write(&mut state, now, &lines).err();
        }
        if state.error.is_some() {
            self.count_lost(lines.len() as u64);
        }
    }

    fn write(&self, state: &mut State, now: Timestamp, lines: &[u8]) -> io::Result<()> {
        let (file, len) = match state.open.take().filter(|(_, len)| *len < JOURNAL_FILE_BYTES) {
            Some(open) => open,
            None => (self.begin(state, now)?, 0),
        };
        (&*file).write_all(lines)?;
        if !state.unsynced.last().is_some_and(|last| Arc::ptr_eq(last, &file)) {
            state.unsynced.push(Arc::clone(&file));
        }
        state.open = Some((file, len + lines.len() as u64));
        Ok(())
    }

    fn begin(&self, state: &mut State, now: Timestamp) -> io::Result<Arc<File>> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        if state.newest.is_none() {
            state.newest = self.files()?.last().map(|file| file.begun);
        }
        let begun = state.newest.map_or(now, |newest| now.max(Timestamp(newest.0 + 1)));
        state.newest = Some(begun);
        state.has_new_name = true;
        Ok(Arc::new(File::create_new(self.dir.join(format!("{}.jsonl", begun.0)))?))
    }

    /// Counts entries that nobody will see.
    pub fn count_lost(&self, bytes: u64) {
        metrics::counter!("bulkhead_journal_lost_bytes_total", "journal" => self.name).increment(bytes);
    }

    /// Makes all entries durable. Blocks.
    ///
    /// # Errors
    /// When that fails, or an entry could not be written since the last call. The journal goes on in a new file.
    pub fn sync(&self) -> io::Result<()> {
        let (files, has_new_name) = {
            let mut state = self.state.lock();
            (std::mem::take(&mut state.unsynced), std::mem::take(&mut state.has_new_name))
        };
        let synced = files.iter().try_for_each(|file| file.sync_data());
        let synced = synced.and_then(|()| if has_new_name { File::open(&self.dir)?.sync_all() } else { Ok(()) });
        let mut state = self.state.lock();
        if synced.is_err() {
            state.open = None;
            state.unsynced = Vec::new();
        }
        state.error.take().map_or(synced, Err)
    }

    /// Ends the open file, and returns all files that take no more entries.
    ///
    /// # Errors
    /// When the directory cannot be read. The same holds for the functions below.
    pub fn seal(&self) -> io::Result<Vec<JournalFile>> {
        // In this order: a file that is begun in between waits for the next time.
        let files = self.files()?;
        self.state.lock().open = None;
        Ok(files)
    }

    /// All files, the oldest first.
    pub fn files(&self) -> io::Result<Vec<JournalFile>> {
        let mut files = Vec::new();
        for entry in unless_gone(fs::read_dir(&self.dir))?.into_iter().flatten() {
            let path = entry?.path();
            let begun = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jsonl")?.parse().ok());
            files.extend(begun.map(|begun| JournalFile { begun: Timestamp(begun), path }));
        }
        files.sort();
        Ok(files)
    }

    /// Deletes the oldest files until the others have at most `bytes_max`, and empty ones that errors have left. Keeps the newest. Returns the deleted bytes.
    pub fn trim(&self, bytes_max: u64) -> io::Result<u64> {
        let mut sum = 0;
        let mut deleted = 0;
        for (age, file) in self.files()?.iter().rev().enumerate() {
            let len = unless_gone(fs::metadata(&file.path))?.map_or(0, |found| found.len());
            sum += len;
            if age > 0 && (sum > bytes_max || len == 0) {
                file.remove()?;
                deleted += len;
            }
        }
        if deleted > 0 {
            File::create(self.dir.join(TRIMMED))?;
        }
        Ok(deleted)
    }

    /// Whether entries were ever deleted to make room.
    pub fn was_trimmed(&self) -> io::Result<bool> {
        self.dir.join(TRIMMED).try_exists()
    }
}

impl JournalFile {
    /// Its complete lines; none if it was deleted meanwhile.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn read(&self) -> io::Result<String> {
        let mut bytes = unless_gone(fs::read(&self.path))?.unwrap_or_default();
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        Ok(String::from_utf8(bytes).unwrap_or_else(|damaged| String::from_utf8_lossy(damaged.as_bytes()).into_owned()))
    }

    /// # Errors
    /// When the file stays.
    pub fn remove(&self) -> io::Result<()> {
        unless_gone(fs::remove_file(&self.path)).map(drop)
    }
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(journal: &Journal) -> String {
        journal.files().expect("readable").iter().map(|file| file.read().expect("readable")).collect()
    }

    #[test]
    fn entries_survive_a_torn_line_and_a_clock_that_goes_back_and_the_oldest_make_room() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("900.jsonl"), "1\n{\"to").expect("writable");
        let journal = Journal::new("test", dir.path().into());
        journal.append(Timestamp(5), &2);
        assert_eq!(journal.seal().expect("readable").len(), 2);
        journal.append(Timestamp(1_000), &3);
        assert_eq!(lines(&journal), "1\n2\n3\n");
        assert_eq!(journal.trim(4).expect("writable"), 6);
        assert_eq!(lines(&journal), "2\n3\n");
    }

    #[test]
    fn each_entry_of_a_request_has_its_line_and_no_entries_begin_no_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::new("test", dir.path().into());
        journal.append_all(Timestamp(1), [0; 0]);
        assert_eq!(journal.files().expect("readable"), []);
        journal.append_all(Timestamp(2), [1, 2, 3]);
        assert_eq!(lines(&journal), "1\n2\n3\n");
    }

    #[test]
    fn an_entry_that_cannot_be_written_is_reported_and_the_journal_goes_on() {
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

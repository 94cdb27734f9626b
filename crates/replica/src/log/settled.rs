//! Makes sure that what is read from the log's files is on the disk.
//!
//! After a failed `fdatasync` Linux marks the pages as clean and keeps them. The next process would read entries that are on no disk. Another sync would
//! succeed without writing them, and later entries would follow a gap. So every file is synced, which also makes durable what a killed process left unsynced,
//! and then dropped from the page cache. Later reads come from the disk.

use crate::{limits::LOG_CACHE_DROPS, store::files};
use rustix::fs::Advice;
use std::{fs::File, io, path::Path};

/// Syncs the log files in `dir` and drops them from the page cache. Must run before anything reads them.
///
/// # Errors
/// When a sync fails. It is not repeated: the next start reads what the disk has.
pub(super) fn settle(dir: &Path) -> io::Result<()> {
    for path in files::children(dir)? {
        if path.extension().is_some_and(|extension| extension == "wal") {
            let file = File::open(&path)?;
            file.sync_all()?;
            // Drops only clean pages, hence the sync.
            for _ in 0..LOG_CACHE_DROPS {
                rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
            }
        }
    }
    files::sync(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::{Errno, ReadWriteFlags, preadv2};
    use std::{fs, io::IoSliceMut};

    /// The type of a tmpfs, whose files are only in the page cache.
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;

    /// Whether the first bytes of a file are in the page cache.
    fn is_cached(path: &Path) -> bool {
        let file = File::open(path).expect("readable");
        match preadv2(&file, &mut [IoSliceMut::new(&mut [0; 512])], 0, ReadWriteFlags::NOWAIT) {
            Ok(_) => true,
            Err(Errno::AGAIN) => false,
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn a_log_is_read_from_its_disk_and_not_from_the_page_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        if rustix::fs::statfs(dir.path()).expect("a file system").f_type == TMPFS {
            // `eprintln!` would be captured by the test harness.
            let skipped = format!("SKIPPED: {} is a tmpfs, which has no disk\n", dir.path().display());
            std::io::Write::write_all(&mut std::io::stderr(), skipped.as_bytes()).expect("writable");
            return;
        }
        let path = dir.path().join("r-0.wal");
        fs::write(&path, vec![7; 1 << 20]).expect("written");
        assert!(is_cached(&path), "just written");
        settle(dir.path()).expect("settled");
        assert!(!is_cached(&path));
        assert_eq!(fs::read(&path).expect("readable"), vec![7; 1 << 20]);
    }
}

//! Ensures that data read from the log's files is on the disk.
//!
//! After a failed `fdatasync` Linux marks the pages as clean and keeps them. The next process would read entries that
//! are not on the disk. Another sync would succeed without writing them, and later entries would follow a gap. So every
//! file is synced, which also makes the unsynced writes of a killed process durable, and then dropped from the page
//! cache. Later reads come from the disk.

use crate::{limits::PAGE_CACHE_DROP_ATTEMPTS, store::files};
use rustix::fs::Advice;
use std::{fs::File, io, path::Path};

/// Syncs the log files in `dir` and drops them from the page cache. Must run before anything reads them.
///
/// # Errors
/// Fails if a sync fails. The sync is not retried: the next start reads the data that reached the disk.
pub(super) fn sync_and_evict(dir: &Path) -> io::Result<()> {
    for path in files::list_dir(dir)? {
        if path.extension().is_some_and(|extension| extension == "wal") {
            let file = File::open(&path)?;
            file.sync_all()?;
            // `DontNeed` drops only clean pages, which is why the file is synced first.
            for _ in 0..PAGE_CACHE_DROP_ATTEMPTS {
                rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
            }
        }
    }

    files::sync(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// The file system type of tmpfs, whose files exist only in the page cache.
    const TMPFS: rustix::fs::FsWord = 0x0102_1994;

    /// Returns the bytes that this thread has read from disks.
    fn disk_bytes_read() -> u64 {
        let counters = fs::read_to_string("/proc/thread-self/io").expect("I/O accounting");
        let bytes = counters.lines().find_map(|line| line.strip_prefix("read_bytes: "));
        bytes.expect("a counter").parse().expect("a number")
    }

    #[test]
    fn log_is_read_from_disk_and_not_from_page_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        if rustix::fs::statfs(dir.path()).expect("a file system").f_type == TMPFS {
            // `eprintln!` would be captured by the test harness.
            let skipped = format!("SKIPPED: {} is a tmpfs, which has no disk\n", dir.path().display());
            std::io::Write::write_all(&mut std::io::stderr(), skipped.as_bytes()).expect("writable");
            return;
        }

        let path = dir.path().join("r-0.wal");
        fs::write(&path, vec![7; 1 << 20]).expect("written");
        sync_and_evict(dir.path()).expect("synced and evicted");

        let bytes_before = disk_bytes_read();
        assert_eq!(fs::read(&path).expect("readable"), vec![7; 1 << 20]);
        assert!(disk_bytes_read() - bytes_before >= 1 << 20);
    }
}

//! The lock file of a chunk directory. It keeps other processes out, and shows whether the path still leads to the
//! directory that was opened.

use bulkhead_service::directory;
use rustix::fs::FlockOperation;
use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
};

pub(super) const LOCK: &str = "lock";

pub(super) struct DirectoryLock {
    file: File,
    /// Device and inode of the file. No other file can get them while it is open.
    identity: (u64, u64),
    pub is_read_only: bool,
    /// The directory, open for `fsync`.
    pub entries: parking_lot::Mutex<File>,
}

impl DirectoryLock {
    /// Creates `dir` when it is absent, and locks it.
    pub fn take(dir: &Path) -> io::Result<Self> {
        directory::make(dir)?;
        let writable = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK));
        let is_read_only = writable.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem);
        let file = if is_read_only { File::open(dir.join(LOCK)) } else { writable }?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let status = file.metadata()?;
        Ok(Self { file, identity: (status.dev(), status.ino()), is_read_only, entries: File::open(dir)?.into() })
    }

    pub fn is_in(&self, dir: &Path) -> io::Result<bool> {
        match dir.join(LOCK).metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            status => status.map(|status| (status.dev(), status.ino()) == self.identity),
        }
    }

    /// Writes one byte through to the medium. Nothing reads the file's content.
    pub fn touch(&self) -> io::Result<()> {
        if self.is_read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        self.file.write_all_at(b"\n", 0)?;
        self.file.sync_data()
    }
}

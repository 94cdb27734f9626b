//! The lock file of a chunk directory. It keeps other processes out, and its inode shows whether the path still refers
//! to the directory that was opened.

use bulkhead_service::durable_dir;
use rustix::fs::FlockOperation;
use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
};

pub(super) const LOCK_FILE: &str = "lock";

pub(super) struct DirectoryLock {
    file: File,
    /// The device and inode of the lock file. No other file can reuse them while it is open.
    device_and_inode: (u64, u64),
    pub is_read_only: bool,
    /// An open handle to the directory, which is used to `fsync` it.
    pub dir_handle: parking_lot::Mutex<File>,
}

impl DirectoryLock {
    /// Creates `dir` when it is absent, and locks it.
    pub fn acquire(dir: &Path) -> io::Result<Self> {
        durable_dir::create_durably(dir)?;
        let open_result = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK_FILE));
        let is_read_only = open_result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem);
        let file = if is_read_only { File::open(dir.join(LOCK_FILE)) } else { open_result }?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let metadata = file.metadata()?;
        Ok(Self {
            file,
            device_and_inode: (metadata.dev(), metadata.ino()),
            is_read_only,
            dir_handle: File::open(dir)?.into(),
        })
    }

    pub fn is_lock_file_of(&self, dir: &Path) -> io::Result<bool> {
        match dir.join(LOCK_FILE).metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            metadata => metadata.map(|metadata| (metadata.dev(), metadata.ino()) == self.device_and_inode),
        }
    }

    /// Writes and syncs one byte, to test that the disk accepts writes. The file's content is never read.
    pub fn probe_write(&self) -> io::Result<()> {
        if self.is_read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        self.file.write_all_at(b"\n", 0)?;
        self.file.sync_data()
    }
}

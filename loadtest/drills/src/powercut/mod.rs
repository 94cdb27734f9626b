//! A file system for tests that simulates power cuts: unsynced data is lost.
//!
//! The model is as strict as POSIX allows and not stricter than a journaling file system:
//! - Bytes and length of a file are durable after `fsync` or `fdatasync` of that file.
//! - A name (created, linked, renamed, removed) is durable only after `fsync` of its directory. ext4 and XFS also save the name of a new
//!   file that is synced, but code must not rely on it.
//! - A rename is atomic, also between directories.
//! - The changes of one directory take effect in order. Directories and files are independent of each other.
//! - Of unsynced changes a cut leaves, by the seed and separately for each file and directory: nothing, everything, a prefix with a torn
//!   last write, or any sectors of 512 bytes, each in one of its earlier states. A length may survive without its bytes, which then read as
//!   zeros.
//!
//! For a cut the processes are killed and the volume is unmounted, cut and mounted again. Locks, `O_DIRECT`, holes, hard links and open
//! files without a name work as usual; shared memory maps do not. Knows nothing of clusters.

mod image;
mod mount;
mod names;
#[cfg(test)]
mod tests;
mod volume;

pub use mount::{Mount, works_here};
pub use volume::Volume;

/// The root directory's inode number in FUSE.
pub const ROOT: Ino = 1;

/// Inode number of a file or directory. Never reused.
pub type Ino = u64;

/// What a power cut lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Losses {
    /// Files with unsynced changes.
    pub dirty_files: u64,
    /// Unsynced bytes before the cut.
    pub unsynced_bytes: u64,
    /// Unsynced bytes that were lost.
    pub lost_bytes: u64,
    /// Unsynced changes of names before the cut.
    pub unsynced_names: u64,
    /// Unsynced changes of names that were lost.
    pub lost_names: u64,
}

impl std::ops::AddAssign for Losses {
    fn add_assign(&mut self, other: Self) {
        self.dirty_files += other.dirty_files;
        self.unsynced_bytes += other.unsynced_bytes;
        self.lost_bytes += other.lost_bytes;
        self.unsynced_names += other.unsynced_names;
        self.lost_names += other.lost_names;
    }
}

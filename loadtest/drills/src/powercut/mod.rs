//! A FUSE file system for tests that simulates power cuts, in which unsynced data is lost.
//!
//! The model is as strict as POSIX allows, but no stricter than a journaling file system:
//! - A file's bytes and length are durable after `fsync` or `fdatasync` of that file.
//! - A change of a directory entry (create, link, rename, remove) is durable only after `fsync` of its directory. ext4
//!   and XFS also persist the entry of a new file when the file is synced, but code must not rely on that.
//! - A rename is atomic, even between directories.
//! - The changes of one directory take effect in order. Directories and files are independent of each other.
//! - The seed decides, separately for each file and directory, which unsynced changes survive a cut: none, all, a
//!   prefix with a torn last write, or arbitrary 512-byte sectors, each in one of its earlier states. A new length may
//!   survive without its bytes, which then read as zeros.
//!
//! To simulate a cut, the processes are killed, and the volume is unmounted, loses its unsynced changes and is mounted
//! again. Locks, `O_DIRECT`, holes, hard links and unlinked open files work as usual; shared memory maps do not. This
//! module does not depend on clusters.

mod directory_tree;
mod mount;
mod simulated_file;
#[cfg(test)]
mod tests;
mod volume;

pub use mount::{Mount, check_supported};
pub use volume::Volume;

/// The root directory's inode number in FUSE.
pub const ROOT_INODE: InodeNumber = 1;

/// Inode number of a file or directory. Never reused.
pub type InodeNumber = u64;

/// How much data was unsynced at a power cut, and how much of it was lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PowerCutLosses {
    /// Files with unsynced changes.
    pub dirty_files: u64,
    /// Unsynced bytes before the cut.
    pub unsynced_bytes: u64,
    /// Unsynced bytes that were lost.
    pub lost_bytes: u64,
    /// Unsynced changes of directory entries before the cut.
    pub unsynced_dir_changes: u64,
    /// Unsynced changes of directory entries that were lost.
    pub lost_dir_changes: u64,
}

impl std::ops::AddAssign for PowerCutLosses {
    fn add_assign(&mut self, other: Self) {
        self.dirty_files += other.dirty_files;
        self.unsynced_bytes += other.unsynced_bytes;
        self.lost_bytes += other.lost_bytes;
        self.unsynced_dir_changes += other.unsynced_dir_changes;
        self.lost_dir_changes += other.lost_dir_changes;
    }
}

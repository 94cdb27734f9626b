//! Atomic changes of files and directories: synced copies, renames and replacements.
//!
//! Nothing here is visible under its final name before its bytes are on stable storage.

use bulkhead_service::durable;
pub use bulkhead_service::durable::sync_and_rename;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// The paths in a directory, sorted.
pub fn list_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Syncs a file's contents or a directory's entries.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs `dir` and every file and directory below it.
pub fn sync_tree(dir: &Path) -> io::Result<()> {
    for path in list_dir(dir)? {
        if path.is_dir() {
            sync_tree(&path)?;
        } else {
            sync(&path)?;
        }
    }
    sync(dir)
}

/// Replaces a small file atomically.
pub fn replace_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    durable::replace(path, durable::DEFAULT_MODE, bytes)
}

/// Copies a RocksDB directory. Hard-links the immutable files, copies the others, and syncs all of them.
pub fn link_or_copy_database(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }

    fs::create_dir_all(to)?;
    for path in list_dir(from)? {
        let Some(name) = path.file_name() else { continue };
        let target = to.join(name);
        let is_immutable = path.extension().is_some_and(|extension| extension == "sst" || extension == "blob");
        if is_immutable {
            fs::hard_link(&path, &target)?;
        } else {
            fs::copy(&path, &target)?;
        }
    }

    sync_tree(to)?;
    sync(parent(to)?)
}

/// Deletes a file or a directory, if it exists.
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// The free space of the file system that holds `dir`.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::Error::other(format!("{} has no parent", path.display())))
}

/// A directory that is deleted on drop, if `mark_for_deletion` was called.
#[derive(Debug)]
pub struct DeletableDir {
    pub path: PathBuf,
    should_delete: std::sync::atomic::AtomicBool,
}

impl DeletableDir {
    /// A directory that is kept, unless `mark_for_deletion` is called.
    pub fn new(path: PathBuf) -> Self {
        Self { path, should_delete: std::sync::atomic::AtomicBool::new(false) }
    }

    /// Marks the directory to be deleted on drop.
    pub fn mark_for_deletion(&self) {
        self.should_delete.store(true, std::sync::atomic::Ordering::Release);
    }

    /// Keeps the directory on drop.
    pub fn cancel_deletion(&self) {
        self.should_delete.store(false, std::sync::atomic::Ordering::Release);
    }
}

impl Drop for DeletableDir {
    fn drop(&mut self) {
        if !*self.should_delete.get_mut() {
            return;
        }
        if let Err(error) = fs::remove_dir_all(&self.path) {
            // Only log the error, because the next start finds the directory and deletes it.
            tracing::warn!(dir = %self.path.display(), %error, "a directory that is no longer needed was not deleted");
        }
    }
}

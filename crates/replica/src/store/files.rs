//! Atomic changes of files and directories: synced copies, renames and replacements.
//!
//! Nothing here is visible under its final name before its bytes are on stable storage.

use bulkhead_service::durable;
pub use bulkhead_service::durable::publish;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// The paths in a directory, sorted.
pub fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    found.sort();
    Ok(found)
}

/// Syncs a file, or the names in a directory.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs every file and directory below `dir`, and `dir`.
pub fn sync_tree(dir: &Path) -> io::Result<()> {
    for path in children(dir)? {
        if path.is_dir() {
            sync_tree(&path)?;
        } else {
            sync(&path)?;
        }
    }
    sync(dir)
}

/// Replaces a small file atomically.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    durable::replace(path, durable::ORDINARY, bytes)
}

/// Copies a database: immutable files are linked, the others copied, everything synced.
pub fn link(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir_all(to)?;
    for path in children(from)? {
        let Some(name) = path.file_name() else { continue };
        let target = to.join(name);
        let immutable = path.extension().is_some_and(|extension| extension == "sst" || extension == "blob");
        if immutable {
            fs::hard_link(&path, &target)?;
        } else {
            fs::copy(&path, &target)?;
        }
    }
    sync_tree(to)?;
    sync(parent(to)?)
}

/// Deletes a file or a directory, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// The free space of the file system that holds `dir`.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::Error::other(format!("{} has no parent", path.display())))
}

/// A directory that is deleted on drop, if `doom` was called.
#[derive(Debug)]
pub struct DeleteOnDrop {
    pub dir: PathBuf,
    doomed: std::sync::atomic::AtomicBool,
}

impl DeleteOnDrop {
    /// A directory that is kept, unless `doom` is called.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, doomed: std::sync::atomic::AtomicBool::new(false) }
    }

    /// Marks the directory to be deleted on drop.
    pub fn doom(&self) {
        self.doomed.store(true, std::sync::atomic::Ordering::Release);
    }

    /// Removes that mark.
    pub fn spare(&self) {
        self.doomed.store(false, std::sync::atomic::Ordering::Release);
    }
}

impl Drop for DeleteOnDrop {
    fn drop(&mut self) {
        if !*self.doomed.get_mut() {
            return;
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            // The next start finds and deletes it.
            tracing::warn!(dir = %self.dir.display(), %error, "a directory that is no longer needed was not deleted");
        }
    }
}

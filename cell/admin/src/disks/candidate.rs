//! Checks a new disk before the node writes to it.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Component, PathBuf},
};

/// A disk that an operator wants a node to use.
pub(super) struct CandidateDisk {
    pub mount: PathBuf,
    /// The node's directory on the disk: `mount` or a subdirectory.
    pub dir: PathBuf,
    /// If set, the disk need not be a separate file system.
    pub allow_shared_device: bool,
    /// If set, `dir` need not be empty.
    pub may_reuse_dir: bool,
    /// Whether the disk was used by the node that this node replaces. If so, `mount` need not be empty either.
    pub is_from_predecessor: bool,
}

impl CandidateDisk {
    /// Checks that the disk can be used. `used_dirs` lists the directories of the node's working disks.
    ///
    /// # Errors
    /// Fails with the reason if the disk must not be used.
    pub fn check(&self, used_dirs: &[PathBuf]) -> io::Result<()> {
        let reject = |reason: &str| Err(io::Error::other(reason));
        if !self.mount.is_absolute() || self.mount.components().any(|part| part == Component::ParentDir) {
            return reject("the path must be absolute, without `..`");
        }

        if !self.is_from_predecessor
            && let Some(file) = self.find_unexpected_file()?
        {
            let file = file.display();
            return reject(&format!("it is not empty ({file}), and may belong to another node or program"));
        }

        let device = self.mount.metadata()?.dev();
        if !self.allow_shared_device && device == self.mount.join("..").metadata()?.dev() {
            return reject(
                "no file system is mounted there. Mount the disk, or add --shared-device to use a directory",
            );
        }

        let mount = self.mount.canonicalize()?;
        for used_dir in used_dirs {
            if mount.starts_with(used_dir.canonicalize()?)
                || (!self.allow_shared_device && used_dir.metadata()?.dev() == device)
            {
                return reject(&format!("the node already uses this disk for {}", used_dir.display()));
            }
        }

        Ok(())
    }

    fn find_unexpected_file(&self) -> io::Result<Option<PathBuf>> {
        for entry in fs::read_dir(&self.mount)? {
            let entry = entry?;
            if entry.path() == self.dir && entry.file_type()?.is_dir() {
                if !self.may_reuse_dir
                    && let Some(first_entry) = fs::read_dir(&self.dir)?.next()
                {
                    return Ok(Some(first_entry?.path()));
                }
            } else if entry.file_name() != "lost+found" {
                return Ok(Some(entry.path()));
            }
        }

        Ok(None)
    }
}

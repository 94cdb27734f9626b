//! Checks a new disk before the node writes to it.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Component, PathBuf},
};

/// A disk that an operator wants a node to use.
pub(super) struct Candidate {
    pub mount: PathBuf,
    /// The node's directory on the disk: `mount` or a subdirectory.
    pub dir: PathBuf,
    /// The disk need not be a file system of its own.
    pub shared_device: bool,
    /// `dir` need not be empty.
    pub reuse: bool,
    /// The disk has the label of this node's predecessor, so `mount` need not be empty either.
    pub is_adopted: bool,
}

impl Candidate {
    /// `in_service` lists the directories of the node's working disks.
    ///
    /// # Errors
    /// The reason why the disk must not be used.
    pub fn check(&self, in_service: &[PathBuf]) -> io::Result<()> {
        let refuse = |why: &str| Err(io::Error::other(why));
        if !self.mount.is_absolute() || self.mount.components().any(|part| part == Component::ParentDir) {
            return refuse("the path must be absolute, without `..`");
        }
        if !self.is_adopted
            && let Some(file) = self.foreign_file()?
        {
            let file = file.display();
            return refuse(&format!("it is not empty ({file}), and may belong to another node or program"));
        }
        let device = self.mount.metadata()?.dev();
        if !self.shared_device && device == self.mount.join("..").metadata()?.dev() {
            return refuse(
                "no file system is mounted there. Mount the disk, or add --shared-device to use a directory",
            );
        }
        let mount = self.mount.canonicalize()?;
        for used in in_service {
            if mount.starts_with(used.canonicalize()?) || (!self.shared_device && used.metadata()?.dev() == device) {
                return refuse(&format!("the node already uses this disk for {}", used.display()));
            }
        }
        Ok(())
    }

    fn foreign_file(&self) -> io::Result<Option<PathBuf>> {
        for entry in fs::read_dir(&self.mount)? {
            let entry = entry?;
            if entry.path() == self.dir && entry.file_type()?.is_dir() {
                if !self.reuse
                    && let Some(inner) = fs::read_dir(&self.dir)?.next()
                {
                    return Ok(Some(inner?.path()));
                }
            } else if entry.file_name() != "lost+found" {
                return Ok(Some(entry.path()));
            }
        }
        Ok(None)
    }
}

//! Creates file system directories so that they survive a power failure.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// Creates a directory and its parents, and syncs their directory entries. Existing directories are synced too, because
/// the process that created them may have exited before syncing them.
///
/// # Errors
/// Fails if a directory cannot be created or synced.
pub fn create_durably(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let absolute: PathBuf = std::path::absolute(dir)?;
    for ancestor in absolute.ancestors().skip(1) {
        match File::open(ancestor) {
            Ok(handle) => handle.sync_all()?,
            // Stop at a directory that this process may not read. The process cannot have created it, so it need not be
            // synced.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            Err(error) => return Err(error),
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creation_includes_parents_and_is_idempotent() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("a/b/c");
        create_durably(&dir).expect("the directory is created");
        create_durably(&dir).expect("an existing directory is not an error");
        assert!(dir.is_dir());
        fs::write(dir.join("file"), "").expect("written");
        assert!(create_durably(&dir.join("file")).is_err(), "the path is a file, not a directory");
    }
}

//! Writes files so that a power failure leaves either the old content or the complete new content.
//!
//! Outside the chunk store, which has its own disk interface, only this module renames files. `tidy.rs` checks that.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file whose permissions the umask decides.
pub const ORDINARY: u32 = 0o666;

/// Creates or replaces a file. The new content is on stable storage when this returns.
///
/// # Errors
/// When the file cannot be written or synced. The path then has the old content or the new one.
pub fn replace(path: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, mode, |file| file.write_all(bytes))
}

/// Like [`replace`], with a function that writes the content and may change the file's owner and permissions.
///
/// # Errors
/// As for [`replace`].
pub fn replace_with(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let temporary = beside(path, "tmp");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    let written = write(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&temporary, path));
    // The first error is the one to report, and the next write truncates a temporary file that is left.
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_parent(path)
}

/// Like [`replace`], but fails if the file exists. Concurrent writers of one path must pass different values of `writer`.
///
/// # Errors
/// When the file exists, or cannot be written or synced.
pub fn create(path: &Path, bytes: &[u8], writer: u64) -> io::Result<()> {
    let temporary = path.with_extension(format!("{writer:016x}.partial"));
    let mut file = File::create_new(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::hard_link(&temporary, path));
    written.and(fs::remove_file(&temporary))?;
    sync_parent(path)
}

/// Syncs a complete file or directory and gives it its final name. The caller syncs the files inside a directory.
///
/// # Errors
/// When it cannot be synced or renamed.
pub fn publish(temporary: &Path, path: &Path) -> io::Result<()> {
    File::open(temporary)?.sync_all()?;
    fs::rename(temporary, path)?;
    sync_parent(path)
}

/// Replaces a file without syncing. The file survives a crash of the process, but may be empty after a power failure.
///
/// # Errors
/// When the file cannot be written.
pub fn replace_unsynced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = beside(path, "tmp");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path)
}

fn beside(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{extension}"));
    name.into()
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn names(dir: &Path) -> usize {
        fs::read_dir(dir).expect("readable").count()
    }

    #[test]
    fn a_failed_replacement_leaves_the_old_content_and_no_other_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("table.bin");
        replace(&path, PRIVATE, b"old").expect("written");
        assert_eq!(path.metadata().expect("it exists").permissions().mode() & 0o777, PRIVATE);

        let failed = replace_with(&path, PRIVATE, |file| file.write_all(b"ne").and(Err(io::Error::other("full"))));
        assert_eq!(failed.expect_err("the write failed").to_string(), "full");
        assert_eq!((fs::read(&path).expect("readable"), names(dir.path())), (b"old".to_vec(), 1));
    }

    #[test]
    fn create_never_replaces_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.index");
        create(&path, b"first", 1).expect("written");
        assert_eq!(create(&path, b"second", 2).expect_err("it exists").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!((fs::read(&path).expect("readable"), names(dir.path())), (b"first".to_vec(), 1));
    }
}

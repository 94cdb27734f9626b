//! Writes files so that a power failure leaves either the old content or the complete new content.
//!
//! Outside the chunk store, which has its own disk interface, only this module renames files. A test in
//! `tests/repository/src/tidy.rs` enforces this.

use rustix::io::Errno;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// The mode of a file that only its owner may read.
pub const PRIVATE_MODE: u32 = 0o600;
/// The mode of a file whose permissions the umask decides.
pub const DEFAULT_MODE: u32 = 0o666;

/// Converts the error of a missing file to `None`.
///
/// # Errors
/// Returns every other error.
pub fn not_found_as_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Creates or replaces a file. The new content is on stable storage when this returns.
///
/// # Errors
/// Fails if the file cannot be written or synced. The path then has either the old content or the new content.
pub fn replace(path: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, mode, |file| file.write_all(bytes))
}

/// Like [`replace`], with a function that writes the content and may change the file's owner and permissions.
///
/// # Errors
/// Fails in the same cases as [`replace`].
pub fn replace_with(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let temporary = with_added_extension(path, "tmp");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    let write_result = write(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&temporary, path));
    // The original error is the one to report. If the removal fails, the next write truncates the leftover temporary
    // file.
    write_result.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_parent(path)
}

/// Like [`replace`], but fails if the file exists. Concurrent writers of one path must pass different values of
/// `writer_id`.
///
/// # Errors
/// Fails if the file exists, or cannot be written or synced.
pub fn create_new(path: &Path, bytes: &[u8], writer_id: u64) -> io::Result<()> {
    let temporary = with_added_extension(path, &format!("{writer_id:016x}.partial"));
    let mut file = File::create_new(&temporary)?;
    let write_result = file.write_all(bytes).and_then(|()| file.sync_all());

    // Some network file systems cannot rename an open file.
    drop(file);
    let write_result = write_result.and_then(|()| match fs::hard_link(&temporary, path) {
        Err(error) if is_unsupported_by_file_system(&error) => rename_without_replacing(&temporary, path),
        link_result => link_result,
    });

    write_result.and(remove_if_present(&temporary))?;
    sync_parent(path)
}

fn is_unsupported_by_file_system(error: &io::Error) -> bool {
    let codes = [Errno::PERM, Errno::ACCESS, Errno::NOTSUP, Errno::NOSYS, Errno::INVAL, Errno::MLINK, Errno::XDEV];
    Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
}

/// Renames without replacing an existing file. Used on file systems without hard links, such as exFAT and many SMB
/// shares.
fn rename_without_replacing(temporary: &Path, path: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    match renameat_with(CWD, temporary, CWD, path, RenameFlags::NOREPLACE).map_err(io::Error::from) {
        Err(error) if is_unsupported_by_file_system(&error) => {
            abort_concurrent_writers(temporary, path).and_then(|()| fs::rename(temporary, path))
        }
        rename_result => rename_result,
    }
}

/// Makes a plain rename safe against concurrent writers of `path`, without a lock that a crash could leave behind.
/// Deletes the temporary files of other writers, and fails if `path` already exists.
///
/// Of two writers, at least one lists the directory after both temporary files were created. That writer either deletes
/// the other's file, so that the other's rename fails, or finds that the other has already created `path`.
fn abort_concurrent_writers(temporary: &Path, path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent(path))? {
        let other = path.with_file_name(entry?.file_name());
        let is_temporary = other.extension().is_some_and(|extension| extension == "partial");
        if is_temporary && other != temporary && other.with_extension("").file_stem() == path.file_name() {
            remove_if_present(&other)?;
        }
    }
    if path.try_exists()? { Err(Errno::EXIST.into()) } else { Ok(()) }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Syncs a complete file or directory and gives it its final name. The caller syncs the files inside a directory.
///
/// # Errors
/// Fails if the file or directory cannot be synced or renamed.
pub fn sync_and_rename(temporary: &Path, path: &Path) -> io::Result<()> {
    File::open(temporary)?.sync_all()?;
    fs::rename(temporary, path)?;
    sync_parent(path)
}

/// Replaces a file without syncing. The file survives a crash of the process, but may be empty after a power failure.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn replace_unsynced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = with_added_extension(path, "tmp");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path)
}

fn with_added_extension(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{extension}"));
    name.into()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn file_count(dir: &Path) -> usize {
        fs::read_dir(dir).expect("readable").count()
    }

    #[test]
    fn failed_replacement_leaves_old_content_and_no_other_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("table.bin");
        replace(&path, PRIVATE_MODE, b"old").expect("written");
        assert_eq!(path.metadata().expect("it exists").permissions().mode() & 0o777, PRIVATE_MODE);

        let result = replace_with(&path, PRIVATE_MODE, |file| file.write_all(b"ne").and(Err(io::Error::other("full"))));
        assert_eq!(result.expect_err("the write failed").to_string(), "full");
        assert_eq!((fs::read(&path).expect("readable"), file_count(dir.path())), (b"old".to_vec(), 1));
    }

    #[test]
    fn without_hard_links_only_one_writer_of_a_file_succeeds() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.index");
        let create_temporary = |name: &str| {
            fs::write(dir.path().join(name), name).expect("writable");
            dir.path().join(name)
        };

        let stalled_file = create_temporary("0.index.1.partial");
        let unrelated_file = create_temporary("0.pack.1.partial");
        abort_concurrent_writers(&stalled_file, &path).expect("the name is free");

        let winning_file = create_temporary("0.index.2.partial");
        abort_concurrent_writers(&winning_file, &path)
            .and_then(|()| fs::rename(&winning_file, &path))
            .expect("the name is still free");
        fs::rename(&stalled_file, &path).expect_err("the stalled writer's temporary file was deleted");

        let late_file = create_temporary("0.index.3.partial");
        for result in [abort_concurrent_writers(&late_file, &path), rename_without_replacing(&late_file, &path)] {
            assert_eq!(result.expect_err("the file exists").kind(), io::ErrorKind::AlreadyExists);
        }
        assert_eq!(fs::read_to_string(&path).expect("readable"), "0.index.2.partial");
        assert!(unrelated_file.exists());
    }

    #[test]
    fn create_new_never_replaces_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.index");
        create_new(&path, b"first", 1).expect("written");
        assert_eq!(create_new(&path, b"second", 2).expect_err("it exists").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!((fs::read(&path).expect("readable"), file_count(dir.path())), (b"first".to_vec(), 1));
    }
}

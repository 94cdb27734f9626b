//! Reads a local directory tree. Paths are opened one component at a time without following symbolic links, so they
//! cannot leave the tree and can exceed `PATH_MAX`.

use crate::{
    Error, ProgressMonitor, RawPath, Result, acl,
    limits::{COARSE_CTIME_RESOLUTION_MS, FINE_CTIME_RESOLUTION_MS, PATH_BYTES_MAX, SORTED_NAMES_MAX},
    manifest::{EntryKind, ManifestEntry},
};
use bulkhead_model::Timestamp;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, StatxFlags};
use std::{collections::BinaryHeap, fs::File, io, path::Path, sync::Arc};

/// The flags for opening a file to read it. `NONBLOCK` prevents the call from blocking if a FIFO has replaced the file.
pub const READ_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// An open directory tree. Each thread uses its own clone.
#[derive(Clone)]
pub struct DirectoryTree {
    root: Arc<File>,
    /// The path and handle of the most recently opened directory.
    last_directory: (Vec<u8>, Arc<File>),
}

impl DirectoryTree {
    pub fn open(path: &Path) -> Result<Self> {
        let root = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let root =
            Arc::new(File::from(root.map_err(|errno| Error::Directory { path: path.into(), source: errno.into() })?));
        Ok(Self { last_directory: (Vec::new(), root.clone()), root })
    }

    /// Opens a directory of the tree. `path` is empty or ends with a slash.
    pub fn directory(&mut self, path: &[u8]) -> Result<Arc<File>> {
        let (rest, mut directory) = match path.strip_prefix(&self.last_directory.0[..]) {
            Some(rest) => (rest, self.last_directory.1.clone()),
            None => (path, self.root.clone()),
        };

        for name in rest.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            assert_ne!(name, b"..", "paths are validated when they are parsed");
            directory = Arc::new(fs::openat(&directory, name, READ_FLAGS | OFlags::DIRECTORY, Mode::empty())?.into());
        }

        self.last_directory = (path.into(), directory.clone());
        Ok(directory)
    }

    /// Opens a regular file, and returns its current metadata.
    pub fn open_file(&mut self, path: &RawPath) -> Result<(File, ManifestEntry)> {
        let (parent, name) = path.split_parent_and_name();
        let file = File::from(fs::openat(self.directory(parent)?, name, READ_FLAGS, Mode::empty())?);
        let entry = read_entry(&file, b"", path)?
            .filter(|entry| entry.kind == EntryKind::File)
            .ok_or_else(file_type_changed_error)?;
        Ok((file, entry))
    }

    pub fn hash_file(&mut self, path: &RawPath) -> Result<String> {
        Ok(blake3::Hasher::new().update_reader(self.open_file(path)?.0)?.finalize().to_string())
    }

    /// The entries of the tree in the order of an archive manifest. Unreadable ones are reported as problems.
    pub fn walk<'m>(&self, monitor: &'m ProgressMonitor) -> impl Iterator<Item = Result<ManifestEntry>> + use<'m> {
        let top = DirectoryCursor { path: RawPath::default(), remaining_names: vec![Vec::new()], resume_after: None };
        let mut walk = Walk { tree: self.clone(), cursors: vec![top], monitor };
        std::iter::from_fn(move || walk.advance().transpose())
    }

    fn entry(&mut self, path: &RawPath) -> Result<Option<ManifestEntry>> {
        if path.0.len() > PATH_BYTES_MAX {
            return Err(rustix::io::Errno::NAMETOOLONG.into());
        }
        let (parent, name) = path.split_parent_and_name();
        read_entry(&*self.directory(parent)?, name, path)
    }

    /// Returns the first `SORTED_NAMES_MAX` names in the directory that sort after `after`, in descending order. The
    /// names of directories end with a slash.
    fn next_names(&mut self, path: &RawPath, after: &[u8]) -> Result<Vec<Vec<u8>>> {
        let directory = self.directory(&path.0)?;
        let mut smallest_names = BinaryHeap::new();
        for child in fs::Dir::read_from(&directory)? {
            let child = child?;
            let name = child.file_name().to_bytes();
            let kind = child.file_type();

            // An error is ignored here, because it recurs and is reported when the entry is visited.
            let file_type_from_stat = || {
                fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)
                    .map_or(kind, |stat| FileType::from_raw_mode(stat.st_mode))
            };

            let is_directory =
                (if kind == FileType::Unknown { file_type_from_stat() } else { kind }) == FileType::Directory;
            let sort_key = [name, if is_directory { &b"/"[..] } else { b"" }].concat();
            if !matches!(name, b"." | b"..") && sort_key[..] > *after {
                smallest_names.push(sort_key);
            }
            if smallest_names.len() > SORTED_NAMES_MAX {
                smallest_names.pop();
            }
        }

        Ok(smallest_names.into_sorted_vec().into_iter().rev().collect())
    }
}

fn file_type_changed_error() -> Error {
    io::Error::other("the file was replaced by one of another type").into()
}

/// Reads the metadata of `name` in the directory `file_or_dir`, or of `file_or_dir` itself if `name` is empty. Returns
/// `None` for sockets and devices.
pub fn read_entry(file_or_dir: &File, name: &[u8], path: &RawPath) -> Result<Option<ManifestEntry>> {
    let stat = fs::statx(file_or_dir, name, AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
    let mut entry = ManifestEntry {
        path: path.clone(),
        mode: u32::from(stat.stx_mode) & 0o7777,
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        mtime: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
        ..ManifestEntry::default()
    };

    let kind = FileType::from_raw_mode(stat.stx_mode.into());
    if (kind == FileType::Directory) != matches!(path.0.last(), None | Some(b'/')) {
        return Err(file_type_changed_error());
    }
    if kind == FileType::Directory {
        entry.kind = EntryKind::Directory;
    }
    if matches!(kind, FileType::RegularFile | FileType::Directory | FileType::Fifo) {
        acl::read(file_or_dir, name, &mut entry)?;
    }

    Ok(Some(match kind {
        FileType::RegularFile => ManifestEntry {
            size: stat.stx_size,
            inode_and_ctime: Some((stat.stx_ino, stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec)),
            hard_link_id: (stat.stx_nlink > 1)
                .then(|| (fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino)),
            ..entry
        },
        FileType::Directory => entry,
        FileType::Fifo => ManifestEntry { kind: EntryKind::Fifo, ..entry },
        FileType::Symlink => ManifestEntry {
            kind: EntryKind::Symlink,
            symlink_target: Some(RawPath(fs::readlinkat(file_or_dir, name, [])?.into_bytes())),
            ..entry
        },
        _ => return Ok(None),
    }))
}

/// Whether the metadata proves that a file is unchanged since the archive that started at `archived_at`. A ctime too
/// close to that time proves nothing, because the file could have changed again within the resolution of its ctime.
pub fn is_unchanged(old: &ManifestEntry, new: &ManifestEntry, archived_at: Timestamp) -> bool {
    let is_older_than_archive = |(_, seconds, nanos): (u64, i64, u32)| {
        let resolution_ms = if nanos == 0 { COARSE_CTIME_RESOLUTION_MS } else { FINE_CTIME_RESOLUTION_MS };
        i128::from(seconds) * 1_000 + i128::from(nanos / 1_000_000) + i128::from(resolution_ms)
            < i128::from(archived_at.0)
    };
    (old.inode_and_ctime, old.size, old.mtime) == (new.inode_and_ctime, new.size, new.mtime)
        && old.inode_and_ctime.is_some_and(is_older_than_archive)
}

struct Walk<'m> {
    tree: DirectoryTree,
    cursors: Vec<DirectoryCursor>,
    monitor: &'m ProgressMonitor,
}

struct DirectoryCursor {
    path: RawPath,
    remaining_names: Vec<Vec<u8>>,
    resume_after: Option<Vec<u8>>,
}

impl Walk<'_> {
    fn advance(&mut self) -> Result<Option<ManifestEntry>> {
        while let Some(cursor) = self.cursors.last_mut() {
            if let Some(name) = cursor.remaining_names.pop() {
                let path = RawPath([&cursor.path.0[..], &name].concat());
                match self.monitor.tolerate_file_error(&path, self.tree.entry(&path))? {
                    Some(Some(entry)) => {
                        if entry.kind == EntryKind::Directory {
                            self.cursors.push(DirectoryCursor {
                                path,
                                remaining_names: Vec::new(),
                                resume_after: Some(Vec::new()),
                            });
                        }
                        return Ok(Some(entry));
                    }
                    Some(None) => {
                        self.monitor.print_message(&format!("{path}: skipped, because it is a socket or a device"))
                    }
                    None => {}
                }
            } else if let Some(after) = cursor.resume_after.take() {
                cursor.remaining_names = self
                    .monitor
                    .tolerate_file_error(&cursor.path, self.tree.next_names(&cursor.path, &after))?
                    .unwrap_or_default();
                cursor.resume_after = cursor
                    .remaining_names
                    .first()
                    .filter(|_| cursor.remaining_names.len() == SORTED_NAMES_MAX)
                    .cloned();
            } else {
                self.cursors.pop();
            }
        }

        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_read_in_several_passes_is_walked_in_order() -> Result<()> {
        let top = tempfile::tempdir()?;
        let paths = ["a-", "a.b/", "a/", "a/x", "a/y", "a/z", "a0", "b", "c", "d/"];
        for path in paths {
            let full_path = top.path().join(path);
            if path.ends_with('/') { std::fs::create_dir(full_path) } else { std::fs::write(full_path, "") }?;
        }

        let monitor = ProgressMonitor::new(|problem| panic!("{problem}"));
        let walked_paths =
            DirectoryTree::open(top.path())?.walk(&monitor).skip(1).map(|entry| Ok(entry?.path.to_string()));
        assert_eq!(walked_paths.collect::<Result<Vec<_>>>()?, paths);
        Ok(())
    }

    #[test]
    fn file_written_just_before_archiving_is_read_again() {
        for (nanos, archived_at, expected) in
            [(1, 9_010, false), (1, 9_100, true), (0, 10_900, false), (0, 11_100, true)]
        {
            let file = ManifestEntry { inode_and_ctime: Some((1, 9, nanos)), ..ManifestEntry::default() };
            assert_eq!(is_unchanged(&file, &file, Timestamp(archived_at)), expected, "{nanos} {archived_at}");
        }
    }
}

//! Reads a local directory tree. Paths are opened one component at a time without following symbolic links, so they cannot leave the tree and can exceed
//! `PATH_MAX`.

use crate::{
    Error, Monitor, RawPath, Result, acl,
    limits::{COARSE_TICK_MS, FINE_TICK_MS, PATH_BYTES_MAX, SORTED_NAMES_MAX},
    manifest::{Entry, Kind},
};
use bulkhead_model::Timestamp;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, StatxFlags};
use std::{collections::BinaryHeap, fs::File, io, path::Path, sync::Arc};

/// `NONBLOCK` prevents a wait if a FIFO has replaced the file.
pub const READ: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// Each thread uses its own clone.
#[derive(Clone)]
pub struct Tree {
    root: Arc<File>,
    /// The directory that was used last.
    current: (Vec<u8>, Arc<File>),
}

impl Tree {
    pub fn open(path: &Path) -> Result<Self> {
        let root = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let root =
            Arc::new(File::from(root.map_err(|errno| Error::Directory { path: path.into(), source: errno.into() })?));
        Ok(Self { current: (Vec::new(), root.clone()), root })
    }

    /// `path` is empty or ends with a slash.
    pub fn directory(&mut self, path: &[u8]) -> Result<Arc<File>> {
        let (rest, mut directory) = match path.strip_prefix(&self.current.0[..]) {
            Some(rest) => (rest, self.current.1.clone()),
            None => (path, self.root.clone()),
        };
        for name in rest.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            assert_ne!(name, b"..", "paths are validated when they are parsed");
            directory = Arc::new(fs::openat(&directory, name, READ | OFlags::DIRECTORY, Mode::empty())?.into());
        }
        self.current = (path.into(), directory.clone());
        Ok(directory)
    }

    /// Opens a regular file, and returns its current metadata.
    pub fn file(&mut self, path: &RawPath) -> Result<(File, Entry)> {
        let (parent, name) = path.split();
        let file = File::from(fs::openat(self.directory(parent)?, name, READ, Mode::empty())?);
        let entry = describe(&file, b"", path)?.filter(|entry| entry.kind == Kind::File).ok_or_else(replaced)?;
        Ok((file, entry))
    }

    pub fn hash(&mut self, path: &RawPath) -> Result<String> {
        Ok(blake3::Hasher::new().update_reader(self.file(path)?.0)?.finalize().to_string())
    }

    /// The entries of the tree in the order of an archive manifest. Unreadable ones are reported as problems.
    pub fn walk<'m>(&self, monitor: &'m Monitor) -> impl Iterator<Item = Result<Entry>> + use<'m> {
        let top = Level { path: RawPath::default(), names: vec![Vec::new()], more_after: None };
        let mut walk = Walk { tree: self.clone(), levels: vec![top], monitor };
        std::iter::from_fn(move || walk.advance().transpose())
    }

    fn entry(&mut self, path: &RawPath) -> Result<Option<Entry>> {
        if path.0.len() > PATH_BYTES_MAX {
            return Err(rustix::io::Errno::NAMETOOLONG.into());
        }
        let (parent, name) = path.split();
        describe(&*self.directory(parent)?, name, path)
    }

    /// The first names that sort after `after`, in reverse order. The names of directories end with a slash.
    fn names(&mut self, path: &RawPath, after: &[u8]) -> Result<Vec<Vec<u8>>> {
        let directory = self.directory(&path.0)?;
        let mut first = BinaryHeap::new();
        for child in fs::Dir::read_from(&directory)? {
            let child = child?;
            let name = child.file_name().to_bytes();
            let kind = child.file_type();
            // An error recurs, and is reported, when the entry is visited.
            let stat = || {
                fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)
                    .map_or(kind, |stat| FileType::from_raw_mode(stat.st_mode))
            };
            let is_directory = (if kind == FileType::Unknown { stat() } else { kind }) == FileType::Directory;
            let sorted = [name, if is_directory { &b"/"[..] } else { b"" }].concat();
            if !matches!(name, b"." | b"..") && sorted[..] > *after {
                first.push(sorted);
            }
            if first.len() > SORTED_NAMES_MAX {
                first.pop();
            }
        }
        Ok(first.into_sorted_vec().into_iter().rev().collect())
    }
}

fn replaced() -> Error {
    io::Error::other("the file was replaced by one of another type").into()
}

/// The metadata of `name` in a directory, or of the open file itself if `name` is empty. `None` for sockets and devices.
pub fn describe(at: &File, name: &[u8], path: &RawPath) -> Result<Option<Entry>> {
    let stat = fs::statx(at, name, AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
    let mut common = Entry {
        path: path.clone(),
        mode: u32::from(stat.stx_mode) & 0o7777,
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        mtime: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
        ..Entry::default()
    };
    let kind = FileType::from_raw_mode(stat.stx_mode.into());
    if (kind == FileType::Directory) != matches!(path.0.last(), None | Some(b'/')) {
        return Err(replaced());
    }
    if kind == FileType::Directory {
        common.kind = Kind::Directory;
    }
    if matches!(kind, FileType::RegularFile | FileType::Directory | FileType::Fifo) {
        acl::read(at, name, &mut common)?;
    }
    Ok(Some(match kind {
        FileType::RegularFile => Entry {
            size: stat.stx_size,
            stamp: Some((stat.stx_ino, stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec)),
            link: (stat.stx_nlink > 1).then(|| (fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino)),
            ..common
        },
        FileType::Directory => common,
        FileType::Fifo => Entry { kind: Kind::Fifo, ..common },
        FileType::Symlink => {
            Entry { kind: Kind::Symlink, target: Some(RawPath(fs::readlinkat(at, name, [])?.into_bytes())), ..common }
        }
        _ => return Ok(None),
    }))
}

/// Whether the metadata shows that a file still has the contents that were read at `archived` or later. Pure.
pub fn is_unchanged(old: &Entry, new: &Entry, archived: Timestamp) -> bool {
    let was_settled = |(_, seconds, nanos): (u64, i64, u32)| {
        let tick = if nanos == 0 { COARSE_TICK_MS } else { FINE_TICK_MS };
        i128::from(seconds) * 1_000 + i128::from(nanos / 1_000_000) + i128::from(tick) < i128::from(archived.0)
    };
    (old.stamp, old.size, old.mtime) == (new.stamp, new.size, new.mtime) && old.stamp.is_some_and(was_settled)
}

struct Walk<'m> {
    tree: Tree,
    levels: Vec<Level>,
    monitor: &'m Monitor,
}

struct Level {
    path: RawPath,
    names: Vec<Vec<u8>>,
    more_after: Option<Vec<u8>>,
}

impl Walk<'_> {
    fn advance(&mut self) -> Result<Option<Entry>> {
        while let Some(level) = self.levels.last_mut() {
            if let Some(name) = level.names.pop() {
                let path = RawPath([&level.path.0[..], &name].concat());
                match self.monitor.tolerate(&path, self.tree.entry(&path))? {
                    Some(Some(entry)) => {
                        if entry.kind == Kind::Directory {
                            self.levels.push(Level { path, names: Vec::new(), more_after: Some(Vec::new()) });
                        }
                        return Ok(Some(entry));
                    }
                    Some(None) => self.monitor.note(&format!("{path}: skipped, because it is a socket or a device")),
                    None => {}
                }
            } else if let Some(after) = level.more_after.take() {
                level.names =
                    self.monitor.tolerate(&level.path, self.tree.names(&level.path, &after))?.unwrap_or_default();
                level.more_after = level.names.first().filter(|_| level.names.len() == SORTED_NAMES_MAX).cloned();
            } else {
                self.levels.pop();
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_takes_several_passes_is_walked_in_order() -> Result<()> {
        let top = tempfile::tempdir()?;
        let paths = ["a-", "a.b/", "a/", "a/x", "a/y", "a/z", "a0", "b", "c", "d/"];
        for path in paths {
            let full = top.path().join(path);
            if path.ends_with('/') { std::fs::create_dir(full) } else { std::fs::write(full, "") }?;
        }
        let monitor = Monitor::new(|problem| panic!("{problem}"));
        let walked = Tree::open(top.path())?.walk(&monitor).skip(1).map(|entry| Ok(entry?.path.to_string()));
        assert_eq!(walked.collect::<Result<Vec<_>>>()?, paths);
        Ok(())
    }

    #[test]
    fn a_file_that_was_written_just_before_it_was_archived_is_read_again() {
        for (nanos, archived, expected) in [(1, 9_010, false), (1, 9_100, true), (0, 10_900, false), (0, 11_100, true)]
        {
            let file = Entry { stamp: Some((1, 9, nanos)), ..Entry::default() };
            assert_eq!(is_unchanged(&file, &file, Timestamp(archived)), expected, "{nanos} {archived}");
        }
    }
}

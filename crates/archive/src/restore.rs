//! Restores an archive into a directory.
//!
//! Nothing outside the target is written: [`Tree`] follows no symbolic links, and existing files, which may have hard links elsewhere, are replaced and never
//! modified. A file gets its name only after its hash has been verified.
//!
//! Each batch has three steps. Directories are created in order, files are written in parallel, and then hard links and directories are completed in order.

use crate::{
    Archive, Error, RawPath, Result,
    limits::HOLE_BYTES,
    manifest::{Entry, Kind, Totals},
    metadata::Metadata,
    pipeline::{batches, in_order},
    tree::{READ, Tree},
};
use bulkhead_pieces::is_zeros;
use bytes::Bytes;
use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags},
    io::Errno,
};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::{ffi::OsStrExt as _, fs::FileExt as _},
    path::{Component, Path, PathBuf},
};
use tempfile::TempDir;

/// Restores `paths` and everything below them, or the whole archive if there are none. Returns the totals of the restored files.
pub fn restore(archive: &Archive<'_>, target: &Path, paths: &[PathBuf], overwrite: bool) -> Result<Totals> {
    let paths: Vec<_> =
        if paths.is_empty() { vec![RawPath::default()] } else { paths.iter().map(|path| normalise(path)).collect() };
    let is_selected = |path: &RawPath| paths.iter().any(|wanted| wanted.contains(path) || path.contains(wanted));
    let selected = || {
        archive.entries().map(|all| all.filter(|entry| entry.as_ref().map_or(true, |entry| is_selected(&entry.path))))
    };
    // This pass also validates the whole archive manifest before anything is written.
    let monitor = &archive.bucket.monitor;
    let mut missing = paths.clone();
    for entry in selected()? {
        let entry = entry?;
        monitor.total.add(entry.size);
        missing.retain(|path| path.0 != entry.path.trimmed());
    }
    archive.report_gaps(is_selected)?;
    if let Some(path) = missing.first() {
        return Err(Error::Usage(format!(
            "the archive does not contain \"{path}\"; `bulkhead archive list --files` shows its paths"
        )));
    }
    let is_new = prepare_target(target, overwrite)?;
    let tree = Tree::open(target)?;
    let links = tempfile::tempdir().map_err(Error::Scratch)?;
    let restore = Restore { archive, links, overwrite, metadata: Metadata::new(archive) };
    let mut ahead = tree.clone();
    let mut behind = tree.clone();
    let mut totals = Totals::default();
    let mut open = Vec::new();
    // An existing target keeps its own mode and owner.
    let entries = selected()?.skip(usize::from(!is_new));
    let jobs = entries.map(|entry| restore.plan(&mut ahead, entry?)).filter_map(Result::transpose);
    in_order(
        batches(jobs, |(entry, _)| entry.size),
        |batch| restore.write_all(tree.clone(), batch),
        |batch| {
            for (entry, step) in batch {
                restore.close(&mut behind, &mut open, Some(&entry.path))?;
                if entry.kind == Kind::Directory {
                    open.push(entry);
                } else if monitor.tolerate(&entry.path, restore.link(&mut behind, &entry, step))?.is_some() {
                    totals.add(&entry);
                }
            }
            Ok(())
        },
    )?;
    restore.close(&mut behind, &mut open, None)?;
    Ok(totals)
}

fn normalise(path: &Path) -> RawPath {
    let relative: PathBuf =
        path.components().filter(|part| !matches!(part, Component::CurDir | Component::RootDir)).collect();
    RawPath(relative.as_os_str().as_bytes().into())
}

/// Returns whether the directory had to be created.
fn prepare_target(target: &Path, overwrite: bool) -> Result<bool> {
    match target.read_dir().map(|mut children| children.next().is_some()) {
        Ok(true) if !overwrite => {
            return Err(Error::Conflict(format!(
                "{} is not empty; choose another directory, or specify --overwrite to replace files or to continue a restore",
                target.display()
            )));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => std::fs::create_dir_all(target).map(|()| true),
        other => other.map(|_| false),
    }
    .map_err(|source| Error::Directory { path: target.into(), source })
}

/// The work that remains for an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Write,
    Link,
    Done,
}

struct Restore<'a> {
    archive: &'a Archive<'a>,
    /// Has a file for each group of hard links, which contains the path of a member once one is restored.
    links: TempDir,
    overwrite: bool,
    metadata: Metadata<'a>,
}

impl Restore<'_> {
    fn plan(&self, tree: &mut Tree, entry: Entry) -> Result<Option<(Entry, Step)>> {
        if entry.kind == Kind::Directory {
            let made = self.archive.bucket.monitor.tolerate(&entry.path, make_directory(tree, &entry))?;
            return Ok(made.map(|()| (entry, Step::Done)));
        }
        match self.group(&entry).map(File::create_new) {
            None | Some(Ok(_)) => Ok(Some((entry, Step::Write))),
            Some(Err(error)) if error.kind() == io::ErrorKind::AlreadyExists => Ok(Some((entry, Step::Link))),
            Some(Err(error)) => Err(Error::Scratch(error)),
        }
    }

    fn group(&self, entry: &Entry) -> Option<PathBuf> {
        let identity = format!("{:?}", (entry.link?, &entry.blake3, entry.mode, entry.uid, entry.gid));
        Some(self.links.path().join(blake3::hash(identity.as_bytes()).to_string()))
    }

    /// Returns the entries that did not fail.
    fn write_all(&self, mut tree: Tree, mut batch: Vec<(Entry, Step)>) -> Result<Vec<(Entry, Step)>> {
        let monitor = &self.archive.bucket.monitor;
        let mut written = Vec::new();
        for (entry, step) in &mut batch {
            if self.overwrite && self.is_present(&mut tree, entry) {
                monitor.done.add(entry.size);
                *step = Step::Done;
            }
        }
        let fetched =
            self.archive.prefetch(batch.iter().filter(|(_, step)| *step == Step::Write).map(|(entry, _)| entry))?;
        for (entry, step) in batch {
            if step != Step::Write || monitor.tolerate(&entry.path, self.write(&mut tree, &entry, &fetched))?.is_some()
            {
                written.push((entry, step));
            }
        }
        Ok(written)
    }

    /// A file that cannot be compared is restored again.
    fn is_present(&self, tree: &mut Tree, entry: &Entry) -> bool {
        (entry.kind, entry.link) == (Kind::File, None)
            && tree
                .file(&entry.path)
                .is_ok_and(|(_, found)| found.size == entry.size && self.metadata.matches(&found, entry))
            && tree.hash(&entry.path).is_ok_and(|hash| hash == entry.blake3)
    }

    fn write(&self, tree: &mut Tree, entry: &Entry, fetched: &BTreeMap<String, Bytes>) -> Result<()> {
        self.replace(tree, &entry.path, |parent, name| {
            if let Some(target) = &entry.target {
                fs::symlinkat(&target.0[..], parent, name)?;
                return self.metadata.restore_symlink(parent, name, entry);
            }
            if entry.kind == Kind::Fifo {
                fs::mknodat(parent, name, FileType::Fifo, Mode::RUSR, 0)?;
                return self.metadata.restore(&fs::openat(parent, name, READ, Mode::empty())?.into(), entry);
            }
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?);
            let mut offset = 0;
            self.archive.read(entry, fetched, &mut |bytes| {
                for block in bytes.chunks(HOLE_BYTES) {
                    let end = offset + block.len() as u64;
                    if end == entry.size || !is_zeros(block) {
                        file.write_all_at(block, offset)?;
                    }
                    offset = end;
                }
                Ok(())
            })?;
            self.metadata.restore(&file, entry)
        })
    }

    /// Calls `make` with a temporary name in the parent directory, and renames the result.
    fn replace(&self, tree: &mut Tree, path: &RawPath, make: impl FnOnce(&File, &str) -> Result<()>) -> Result<()> {
        let (parent, name) = path.split();
        // A repeated restore uses the same names, and so removes the files that an interruption left.
        let hash = blake3::hash(&[self.archive.summary.sha256.as_bytes(), name].concat());
        let parent = tree.directory(parent)?;
        let temporary = format!(".bulkhead-{}", &hash.to_hex()[..24]);
        let remove = || match fs::unlinkat(&parent, &temporary, AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            other => other,
        };
        if self.overwrite {
            remove()?;
        }
        let made = make(&parent, &temporary).and_then(|()| Ok(fs::renameat(&parent, &temporary, &parent, name)?));
        if made.is_err() {
            remove()?;
        }
        made
    }

    /// Links a file to an earlier member of its group, or records it as the first member.
    fn link(&self, tree: &mut Tree, entry: &Entry, step: Step) -> Result<()> {
        let Some(group) = self.group(entry) else { return Ok(()) };
        let first = RawPath(std::fs::read(&group).map_err(Error::Scratch)?);
        if first.0.is_empty() {
            if step == Step::Link {
                self.write(tree, entry, &BTreeMap::new())?;
            }
            return std::fs::write(group, &entry.path.0).map_err(Error::Scratch);
        }
        let directory = tree.directory(first.split().0)?;
        let source = first.split().1;
        self.archive.bucket.monitor.done.add(entry.size);
        self.replace(tree, &entry.path, |parent, name| {
            Ok(fs::linkat(directory, source, parent, name, AtFlags::empty())?)
        })
    }

    /// Sets the metadata of the open directories that do not contain the next path.
    fn close(&self, tree: &mut Tree, open: &mut Vec<Entry>, next: Option<&RawPath>) -> Result<()> {
        while let Some(entry) = open.pop_if(|entry| !next.is_some_and(|next| entry.path.contains(next))) {
            let set = tree.directory(&entry.path.0).and_then(|directory| self.metadata.restore(&directory, &entry));
            self.archive.bucket.monitor.tolerate(&entry.path, set)?;
        }
        Ok(())
    }
}

/// The directory stays writable for its owner until its contents are complete.
fn make_directory(tree: &mut Tree, entry: &Entry) -> Result<()> {
    let (parent, name) = entry.path.split();
    let parent = tree.directory(parent)?;
    if name.is_empty() {
        return Ok(fs::fchmod(parent, Mode::RWXU)?);
    }
    match fs::mkdirat(&parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => {}
        made => return Ok(made?),
    }
    let mode = fs::statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode;
    if FileType::from_raw_mode(mode) != FileType::Directory {
        return Err(io::Error::other(
            "a file or symbolic link has the name of this directory; remove it and restore again",
        )
        .into());
    }
    Ok(fs::fchmod(tree.directory(&entry.path.0)?, Mode::from_raw_mode(mode & entry.mode) | Mode::RWXU)?)
}

//! Restores an archive into a directory.
//!
//! Nothing outside the target is written: [`DirectoryTree`] follows no symbolic links, and existing files, which may
//! have hard links elsewhere, are replaced and never modified. A file is renamed to its final name only after its hash
//! has been verified.
//!
//! Each batch has three steps. First, directories are created in order. Then files are written in parallel. Finally,
//! hard links are created and the metadata of directories is restored, in order.

use crate::{
    Archive, Error, RawPath, Result,
    limits::SPARSE_BLOCK_BYTES,
    manifest::{EntryKind, FileTotals, ManifestEntry},
    metadata::MetadataRestorer,
    pipeline::{batches, process_in_order},
    tree::{DirectoryTree, READ_FLAGS},
};
use bulkhead_pieces::is_all_zeros;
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

/// Restores `paths` and everything below them, or the whole archive if there are none. Returns the totals of the
/// restored files.
pub fn restore(archive: &Archive<'_>, target: &Path, paths: &[PathBuf], overwrite: bool) -> Result<FileTotals> {
    let paths: Vec<_> =
        if paths.is_empty() { vec![RawPath::default()] } else { paths.iter().map(|path| normalise(path)).collect() };
    let is_selected =
        |path: &RawPath| paths.iter().any(|requested| requested.contains(path) || path.contains(requested));
    let selected_entries = || {
        archive
            .entries()
            .map(|entries| entries.filter(|entry| entry.as_ref().map_or(true, |entry| is_selected(&entry.path))))
    };

    // This pass also validates the whole archive manifest before anything is written.
    let monitor = &archive.bucket.monitor;
    let mut missing_paths = paths.clone();
    for entry in selected_entries()? {
        let entry = entry?;
        monitor.total_bytes.add(entry.size);
        missing_paths.retain(|path| path.0 != entry.path.without_trailing_slash());
    }

    archive.report_archiving_problems(is_selected)?;
    if let Some(path) = missing_paths.first() {
        return Err(Error::Usage(format!(
            "the archive does not contain \"{path}\"; `bulkhead archive list --files` shows its paths"
        )));
    }

    let is_target_new = prepare_target(target, overwrite)?;
    let tree = DirectoryTree::open(target)?;
    let hard_link_groups_dir = tempfile::tempdir().map_err(Error::TempFile)?;
    let restorer =
        Restorer { archive, hard_link_groups_dir, overwrite, metadata_restorer: MetadataRestorer::new(archive) };
    let mut preparing_tree = tree.clone();
    let mut finishing_tree = tree.clone();
    let mut totals = FileTotals::default();
    let mut unfinished_directories = Vec::new();

    // Skip the top directory's entry if the target already existed, so that it keeps its own mode and owner.
    let entries = selected_entries()?.skip(usize::from(!is_target_new));
    let prepared_entries =
        entries.map(|entry| restorer.prepare_entry(&mut preparing_tree, entry?)).filter_map(Result::transpose);
    process_in_order(
        batches(prepared_entries, |(entry, _)| entry.size),
        |batch| restorer.write_batch(tree.clone(), batch),
        |batch| {
            for (entry, remaining_work) in batch {
                restorer.finish_directories(&mut finishing_tree, &mut unfinished_directories, Some(&entry.path))?;
                if entry.kind == EntryKind::Directory {
                    unfinished_directories.push(entry);
                } else if monitor
                    .tolerate_file_error(
                        &entry.path,
                        restorer.restore_hard_link(&mut finishing_tree, &entry, remaining_work),
                    )?
                    .is_some()
                {
                    totals.add(&entry);
                }
            }

            Ok(())
        },
    )?;

    restorer.finish_directories(&mut finishing_tree, &mut unfinished_directories, None)?;
    Ok(totals)
}

fn normalise(path: &Path) -> RawPath {
    let relative: PathBuf =
        path.components().filter(|part| !matches!(part, Component::CurDir | Component::RootDir)).collect();
    RawPath(relative.as_os_str().as_bytes().into())
}

/// Creates the target directory if necessary, and returns whether it did. Fails if the directory is not empty, unless
/// `overwrite` is set.
fn prepare_target(target: &Path, overwrite: bool) -> Result<bool> {
    match target.read_dir().map(|mut children| children.next().is_some()) {
        Ok(true) if !overwrite => {
            return Err(Error::Conflict(format!(
                "{} is not empty; choose another directory, or specify --overwrite to replace files or to continue a \
                 restore",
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
enum RemainingWork {
    Write,
    Link,
    Done,
}

struct Restorer<'a> {
    archive: &'a Archive<'a>,
    /// A temporary directory with one file for each group of hard links. Once a member of the group has been restored,
    /// the file contains its path.
    hard_link_groups_dir: TempDir,
    overwrite: bool,
    metadata_restorer: MetadataRestorer<'a>,
}

impl Restorer<'_> {
    fn prepare_entry(
        &self,
        tree: &mut DirectoryTree,
        entry: ManifestEntry,
    ) -> Result<Option<(ManifestEntry, RemainingWork)>> {
        if entry.kind == EntryKind::Directory {
            let result = self.archive.bucket.monitor.tolerate_file_error(&entry.path, make_directory(tree, &entry))?;
            return Ok(result.map(|()| (entry, RemainingWork::Done)));
        }

        match self.hard_link_group_file(&entry).map(File::create_new) {
            None | Some(Ok(_)) => Ok(Some((entry, RemainingWork::Write))),
            Some(Err(error)) if error.kind() == io::ErrorKind::AlreadyExists => Ok(Some((entry, RemainingWork::Link))),
            Some(Err(error)) => Err(Error::TempFile(error)),
        }
    }

    fn hard_link_group_file(&self, entry: &ManifestEntry) -> Option<PathBuf> {
        let identity = format!("{:?}", (entry.hard_link_id?, &entry.blake3, entry.mode, entry.uid, entry.gid));
        Some(self.hard_link_groups_dir.path().join(blake3::hash(identity.as_bytes()).to_string()))
    }

    /// Writes the files of a batch, and returns the entries that did not fail.
    fn write_batch(
        &self,
        mut tree: DirectoryTree,
        mut batch: Vec<(ManifestEntry, RemainingWork)>,
    ) -> Result<Vec<(ManifestEntry, RemainingWork)>> {
        let monitor = &self.archive.bucket.monitor;
        let mut written = Vec::new();
        for (entry, remaining_work) in &mut batch {
            if self.overwrite && self.is_already_restored(&mut tree, entry) {
                monitor.processed_bytes.add(entry.size);
                *remaining_work = RemainingWork::Done;
            }
        }

        let prefetched = self.archive.prefetch(
            batch.iter().filter(|(_, remaining_work)| *remaining_work == RemainingWork::Write).map(|(entry, _)| entry),
        )?;
        for (entry, remaining_work) in batch {
            if remaining_work != RemainingWork::Write
                || monitor.tolerate_file_error(&entry.path, self.write(&mut tree, &entry, &prefetched))?.is_some()
            {
                written.push((entry, remaining_work));
            }
        }

        Ok(written)
    }

    /// Whether the file already exists with the right contents and metadata. A file that cannot be compared is restored
    /// again.
    fn is_already_restored(&self, tree: &mut DirectoryTree, entry: &ManifestEntry) -> bool {
        (entry.kind, entry.hard_link_id) == (EntryKind::File, None)
            && tree.open_file(&entry.path).is_ok_and(|(_, existing)| {
                existing.size == entry.size && self.metadata_restorer.matches(&existing, entry)
            })
            && tree.hash_file(&entry.path).is_ok_and(|hash| hash == entry.blake3)
    }

    fn write(
        &self,
        tree: &mut DirectoryTree,
        entry: &ManifestEntry,
        prefetched: &BTreeMap<String, Bytes>,
    ) -> Result<()> {
        self.replace_atomically(tree, &entry.path, |parent, name| {
            if let Some(target) = &entry.symlink_target {
                fs::symlinkat(&target.0[..], parent, name)?;
                return self.metadata_restorer.restore_symlink(parent, name, entry);
            }

            if entry.kind == EntryKind::Fifo {
                fs::mknodat(parent, name, FileType::Fifo, Mode::RUSR, 0)?;
                return self
                    .metadata_restorer
                    .restore(&fs::openat(parent, name, READ_FLAGS, Mode::empty())?.into(), entry);
            }

            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?);
            let mut offset = 0;
            self.archive.read_file(entry, prefetched, &mut |bytes| {
                for block in bytes.chunks(SPARSE_BLOCK_BYTES) {
                    let end = offset + block.len() as u64;
                    if end == entry.size || !is_all_zeros(block) {
                        file.write_all_at(block, offset)?;
                    }
                    offset = end;
                }
                Ok(())
            })?;

            self.metadata_restorer.restore(&file, entry)
        })
    }

    /// Calls `create` with a temporary name in the parent directory, and renames the result.
    fn replace_atomically(
        &self,
        tree: &mut DirectoryTree,
        path: &RawPath,
        create: impl FnOnce(&File, &str) -> Result<()>,
    ) -> Result<()> {
        let (parent, name) = path.split_parent_and_name();
        // Derive the temporary name from the archive and the file name, so that a repeated restore finds and removes
        // the files that an interrupted one left.
        let hash = blake3::hash(&[self.archive.summary.sha256.as_bytes(), name].concat());
        let parent = tree.directory(parent)?;
        let temporary_name = format!(".bulkhead-{}", &hash.to_hex()[..24]);
        let remove = || match fs::unlinkat(&parent, &temporary_name, AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            other => other,
        };

        if self.overwrite {
            remove()?;
        }

        let result =
            create(&parent, &temporary_name).and_then(|()| Ok(fs::renameat(&parent, &temporary_name, &parent, name)?));
        if result.is_err() {
            remove()?;
        }
        result
    }

    /// If the file has several hard links, links it to the first of them that was restored, or records that it is the
    /// first.
    fn restore_hard_link(
        &self,
        tree: &mut DirectoryTree,
        entry: &ManifestEntry,
        remaining_work: RemainingWork,
    ) -> Result<()> {
        let Some(group_file) = self.hard_link_group_file(entry) else { return Ok(()) };
        let first_member = RawPath(std::fs::read(&group_file).map_err(Error::TempFile)?);
        if first_member.0.is_empty() {
            if remaining_work == RemainingWork::Link {
                self.write(tree, entry, &BTreeMap::new())?;
            }
            return std::fs::write(group_file, &entry.path.0).map_err(Error::TempFile);
        }

        let directory = tree.directory(first_member.split_parent_and_name().0)?;
        let source = first_member.split_parent_and_name().1;
        self.archive.bucket.monitor.processed_bytes.add(entry.size);
        self.replace_atomically(tree, &entry.path, |parent, name| {
            Ok(fs::linkat(directory, source, parent, name, AtFlags::empty())?)
        })
    }

    /// Restores the metadata of the directories that are complete, meaning those in `unfinished_directories` that do
    /// not contain `next_path`.
    fn finish_directories(
        &self,
        tree: &mut DirectoryTree,
        unfinished_directories: &mut Vec<ManifestEntry>,
        next_path: Option<&RawPath>,
    ) -> Result<()> {
        while let Some(entry) =
            unfinished_directories.pop_if(|entry| !next_path.is_some_and(|next| entry.path.contains(next)))
        {
            let result =
                tree.directory(&entry.path.0).and_then(|directory| self.metadata_restorer.restore(&directory, &entry));
            self.archive.bucket.monitor.tolerate_file_error(&entry.path, result)?;
        }
        Ok(())
    }
}

/// Creates a directory. It stays writable for its owner until its contents are complete.
fn make_directory(tree: &mut DirectoryTree, entry: &ManifestEntry) -> Result<()> {
    let (parent, name) = entry.path.split_parent_and_name();
    let parent = tree.directory(parent)?;
    if name.is_empty() {
        return Ok(fs::fchmod(parent, Mode::RWXU)?);
    }

    match fs::mkdirat(&parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => {}
        result => return Ok(result?),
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

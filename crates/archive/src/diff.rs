//! Compares an archive with another archive or with a directory. Downloads no files.

use crate::{
    Archive, RawPath, Result,
    manifest::{EntryKind, ManifestEntry, join_by_path},
    tree::{DirectoryTree, is_unchanged},
};
use serde::Serialize;
use std::path::Path;

#[derive(Debug, Serialize)]
pub struct Change {
    pub path: RawPath,
    /// `added`, `removed`, `modified` or `metadata`.
    pub change: &'static str,
}

type ReportFn<'r> = &'r mut dyn FnMut(Change) -> Result<()>;

pub fn diff_archives(old: &Archive<'_>, new: &Archive<'_>, report: ReportFn<'_>) -> Result<()> {
    join_by_path(old.entries()?, new.entries()?)
        .try_for_each(|pair| classify_change(pair?).map_or(Ok(()), &mut *report))
}

pub fn diff_directory(archive: &Archive<'_>, directory: &Path, report: ReportFn<'_>) -> Result<()> {
    let mut tree = DirectoryTree::open(directory)?;
    let monitor = &archive.bucket.monitor;
    for pair in join_by_path(archive.entries()?, tree.walk(monitor)) {
        let mut pair = pair?;
        if let (Some(old), Some(new)) = &mut pair
            && (new.kind, new.size) == (EntryKind::File, old.size)
        {
            let hash = if is_unchanged(old, new, archive.manifest.header.started_at) {
                Ok(old.blake3.clone())
            } else {
                tree.hash_file(&new.path)
            };
            let Some(hash) = monitor.tolerate_file_error(&new.path, hash)? else { continue };
            new.blake3 = hash;
        }

        classify_change(pair).map_or(Ok(()), &mut *report)?;
    }

    Ok(())
}

fn classify_change(pair: (Option<ManifestEntry>, Option<ManifestEntry>)) -> Option<Change> {
    // A directory's mtime is ignored, because it only reflects changes to its entries.
    let metadata = |entry: &ManifestEntry| {
        let mtime = (entry.kind != EntryKind::Directory).then_some(entry.mtime);
        (entry.mode, entry.uid, entry.gid, mtime, entry.acl.clone(), entry.default_acl.clone())
    };

    let (entry, change) = match pair {
        (None, new) => (new?, "added"),
        (Some(old), None) => (old, "removed"),
        (Some(old), Some(new))
            if (old.kind, &old.blake3, &old.symlink_target) != (new.kind, &new.blake3, &new.symlink_target) =>
        {
            (new, "modified")
        }
        (Some(old), Some(new)) if metadata(&old) != metadata(&new) && !new.path.0.is_empty() => (new, "metadata"),
        (Some(_), Some(_)) => return None,
    };

    Some(Change { path: entry.path, change })
}

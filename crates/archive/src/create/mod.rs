//! Creates an archive: reserves its name, compares the directory with the previous archive, stores the files in
//! batches, and writes the archive manifest last.

pub(crate) mod claim;
mod files;
mod matcher;
mod spool;
mod upload;

use crate::{
    Archive, BucketClient, Error, RawPath, Result,
    archive::ManifestMetadata,
    dedup,
    limits::PREVIOUS_CANDIDATES_MAX,
    manifest::{FileTotals, join_by_path},
    names::{ArchiveName, MANIFEST_SUFFIX},
    pipeline::{batches, process_in_order},
    tree::DirectoryTree,
};
use files::{BatchItem, FileUploader};
use matcher::AccountPieceLookup;
use serde::Serialize;
use spool::ManifestSpool;
use std::{collections::BTreeSet, os::unix::ffi::OsStringExt as _, path::Path};

#[derive(Debug, Serialize)]
pub struct CreateReport {
    #[serde(flatten)]
    pub totals: FileTotals,
    /// Files with the same contents as in the previous archive.
    pub unchanged_files: u64,
    pub sent_bytes: u64,
    pub previous: Option<String>,
    pub resumed: bool,
}

/// Creates an archive of a directory. Files that change or cannot be read are reported as problems. Any other failure
/// leaves the archive unfinished.
pub fn create(bucket: &BucketClient, directory: &Path, name: &str, previous: Option<&str>) -> Result<CreateReport> {
    let name = ArchiveName::new(name)?;
    let tree = DirectoryTree::open(directory)?;
    let monitor = &bucket.monitor;
    let absolute_path = std::path::absolute(directory)?.components().collect::<std::path::PathBuf>();
    let directory = RawPath(absolute_path.into_os_string().into_vec());

    match dedup::is_enabled(bucket) {
        Ok(false) => monitor.print_message(
            "Changed files are sent and stored in full until you run `bulkhead dedup enable` on this bucket.",
        ),
        Err(error) if !error.has_code(&["AccessDenied"]) => return Err(error),
        Ok(true) | Err(_) => {}
    }

    let previous = match previous {
        Some(previous) => Some(Archive::open(bucket, previous)?),
        None => find_previous(bucket, &name, &directory)?,
    };

    monitor.total_bytes.add(previous.as_ref().map_or(0, |archive| archive.summary.totals.bytes));
    let mut spool = ManifestSpool::new()?;
    let mut unchanged_files = 0;
    let claim = claim::acquire(bucket, &name, directory)?;
    let account_pieces = AccountPieceLookup::new(bucket, &name.manifest_key())?;

    let file_store = FileUploader {
        bucket,
        claim: &claim,
        account_pieces: &account_pieces,
        previous_archive: previous.as_ref().map(|archive| &archive.manifest),
    };

    let old_entries = previous.as_ref().map(Archive::entries).transpose()?.into_iter().flatten();
    let items = join_by_path(old_entries, tree.walk(monitor))
        .filter_map(|pair| pair.map(|(old, new)| Some(BatchItem::new(old, new?))).transpose());
    let size = |item: &BatchItem| if file_store.is_unchanged(item) { 0 } else { item.new.size };
    process_in_order(
        batches(items, size),
        |batch| file_store.store(tree.clone(), batch),
        |batch| {
            batch.into_iter().try_for_each(|item| {
                unchanged_files += u64::from(item.old_file().is_some_and(|old| old.blake3 == item.new.blake3));
                spool.add(item.new, item.old)
            })
        },
    )?;

    if claim.is_resumed {
        match claim::abort_uploads(bucket, &claim) {
            Err(error) if error.has_code(&["AccessDenied"]) => {
                monitor.print_message(&format!("Warning: uploads of the interrupted run may remain: {error}"));
            }
            result => result?,
        }
    }

    let totals = spool.publish(&file_store)?;
    let previous = file_store.previous_archive.map(|head| bucket.url(&head.name.0));
    Ok(CreateReport {
        totals,
        unchanged_files,
        sent_bytes: monitor.sent_bytes.get(),
        previous,
        resumed: claim.is_resumed,
    })
}

/// Finds the latest finished archive with the same parent prefix as `name`, preferring one of the same directory.
fn find_previous<'b>(bucket: &'b BucketClient, name: &ArchiveName, directory: &RawPath) -> Result<Option<Archive<'b>>> {
    let parent = name.0.trim_end_matches(|c| c != '/');
    let mut recent_archives = BTreeSet::new();
    let mut best = None::<ManifestMetadata>;
    for object in bucket.list_objects_request(parent).query("delimiter", "/").paginate() {
        let Some(object) = skip_if_unreadable(bucket, parent, object)? else { break };
        recent_archives
            .extend(object.key.strip_suffix(MANIFEST_SUFFIX).map(|name| (object.last_modified, name.to_owned())));
        if recent_archives.len() > PREVIOUS_CANDIDATES_MAX {
            recent_archives.pop_first();
        }
    }

    let rank = |head: &ManifestMetadata| (head.header.directory == *directory, head.header.started_at);
    let mut matched_at = None;
    for (modified_at, name) in recent_archives.into_iter().rev() {
        // After a match, continue only through archives with the same modification time, because the listing does not
        // show which of those is newest.
        if matched_at.as_ref().is_some_and(|time| *time != modified_at) {
            break;
        }
        let head =
            skip_if_unreadable(bucket, &name, ManifestMetadata::find(bucket, &ArchiveName(name.clone())))?.flatten();
        best = best.into_iter().chain(head.filter(|head| head.header.summary.is_some())).max_by_key(rank);
        matched_at = best.as_ref().is_some_and(|head| rank(head).0).then_some(modified_at);
    }

    best.map_or(Ok(None), |head| skip_if_unreadable(bucket, &head.name.0.clone(), Archive::load(bucket, head)))
}

/// Skips an unreadable old archive with a message, because it must not prevent the creation of a new one.
fn skip_if_unreadable<T>(bucket: &BucketClient, name: &str, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.affects_only_one_file() || matches!(error, Error::InvalidManifest(_)) => {
            bucket.monitor.print_message(&format!(
                "Skipped {} in the search for the previous archive: {error}",
                bucket.url(name)
            ));
            Ok(None)
        }
        other => other.map(Some),
    }
}

//! Creates an archive: reserves its name, compares the directory with the previous archive, stores the files in
//! batches, and writes the archive manifest last.

mod files;
mod matcher;
pub(crate) mod reservation;
mod spool;
mod upload;

use crate::{
    Archive, BucketClient, Error, RawPath, Result,
    archive::ManifestMetadata,
    dedup,
    limits::PREVIOUS_CANDIDATES_MAX,
    manifest::{FileTotals, join_by_path},
    names::{ARCHIVE_MANIFEST_SUFFIX, ArchiveName},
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
        None => find_previous_archive(bucket, &name, &directory)?,
    };

    monitor.total_bytes.add(previous.as_ref().map_or(0, |archive| archive.summary.totals.bytes));
    let mut spool = ManifestSpool::new()?;
    let mut unchanged_files = 0;
    let reservation = reservation::acquire(bucket, &name, directory)?;
    let account_pieces = AccountPieceLookup::new(bucket, &name.manifest_key())?;

    let uploader = FileUploader {
        bucket,
        reservation: &reservation,
        account_pieces: &account_pieces,
        previous_archive: previous.as_ref().map(|archive| &archive.manifest),
    };

    let old_entries = previous.as_ref().map(Archive::entries).transpose()?.into_iter().flatten();
    let items = join_by_path(old_entries, tree.walk(monitor))
        .filter_map(|pair| pair.map(|(old, new)| Some(BatchItem::new(old, new?))).transpose());
    let bytes_to_upload = |item: &BatchItem| if uploader.is_unchanged(item) { 0 } else { item.new_entry.size };
    process_in_order(
        batches(items, bytes_to_upload),
        |batch| uploader.store(tree.clone(), batch),
        |batch| {
            batch.into_iter().try_for_each(|item| {
                unchanged_files += u64::from(item.old_file().is_some_and(|old| old.blake3 == item.new_entry.blake3));
                spool.add(item.new_entry, item.old_entry)
            })
        },
    )?;

    if reservation.is_resumed {
        match reservation::abort_leftover_uploads(bucket, &reservation) {
            Err(error) if error.has_code(&["AccessDenied"]) => {
                monitor.print_message(&format!("Warning: uploads of the interrupted run may remain: {error}"));
            }
            result => result?,
        }
    }

    let totals = spool.publish(&uploader)?;
    let previous = uploader.previous_archive.map(|metadata| bucket.url(&metadata.name.0));
    Ok(CreateReport {
        totals,
        unchanged_files,
        sent_bytes: monitor.sent_bytes.get(),
        previous,
        resumed: reservation.is_resumed,
    })
}

/// Finds the latest finished archive with the same parent prefix as `name`, preferring one of the same directory.
fn find_previous_archive<'b>(
    bucket: &'b BucketClient,
    name: &ArchiveName,
    directory: &RawPath,
) -> Result<Option<Archive<'b>>> {
    let parent = name.0.trim_end_matches(|c| c != '/');
    let mut recent_archives = BTreeSet::new();
    let mut best_candidate = None::<ManifestMetadata>;
    for object in bucket.list_objects_request(parent).query("delimiter", "/").all_entries() {
        let Some(object) = skip_if_unreadable(bucket, parent, object)? else { break };
        recent_archives.extend(
            object.key.strip_suffix(ARCHIVE_MANIFEST_SUFFIX).map(|name| (object.last_modified, name.to_owned())),
        );
        if recent_archives.len() > PREVIOUS_CANDIDATES_MAX {
            recent_archives.pop_first();
        }
    }

    let rank = |metadata: &ManifestMetadata| (metadata.header.directory == *directory, metadata.header.started_at);
    let mut same_directory_modified_at = None;
    for (modified_at, name) in recent_archives.into_iter().rev() {
        // Once an archive of the same directory is found, continue only through archives with the same modification
        // time, because the listing does not show which of those is newest.
        if same_directory_modified_at.as_ref().is_some_and(|time| *time != modified_at) {
            break;
        }
        let metadata =
            skip_if_unreadable(bucket, &name, ManifestMetadata::find(bucket, &ArchiveName(name.clone())))?.flatten();
        best_candidate = best_candidate
            .into_iter()
            .chain(metadata.filter(|metadata| metadata.header.summary.is_some()))
            .max_by_key(rank);
        same_directory_modified_at =
            best_candidate.as_ref().is_some_and(|metadata| rank(metadata).0).then_some(modified_at);
    }

    best_candidate.map_or(Ok(None), |metadata| {
        skip_if_unreadable(bucket, &metadata.name.0.clone(), Archive::load(bucket, metadata))
    })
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

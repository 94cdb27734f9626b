//! Deletes an archive. Every deletion is conditional on an ETag and specifies no version. It therefore removes neither
//! objects whose contents have been replaced nor versions that Object Lock protects.
//!
//! The archive manifest is deleted last, so that an interrupted deletion can be run again.

use crate::{
    Archive, BucketClient, Error, RawPath, Result,
    archive::ManifestMetadata,
    bucket::{header, md5},
    create::reservation,
    manifest::ManifestEntry,
    names::ArchiveName,
    pipeline::{batches, process_in_order},
};
use bulkhead_s3_client::responses::{ListingEntry, S3Error};
use http::Method;
use quick_xml::escape::escape;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Serialize)]
pub struct DeleteReport {
    /// Whether the bucket is versioned and therefore keeps the deleted objects as noncurrent versions.
    pub versions_remain: bool,
    /// Whether objects that did not belong to the archive remain under its prefix.
    pub other_objects_remain: bool,
}

/// The objects that a deletion may remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteScope {
    /// The objects that the archive manifest lists.
    ListedFiles,
    /// Everything under the prefix of an unfinished archive.
    UnfinishedArchive,
    /// Everything under the prefix, without reading the archive manifest.
    EntirePrefix,
}

pub fn delete(bucket: &BucketClient, name: &str, scope: DeleteScope) -> Result<DeleteReport> {
    let archive_name = ArchiveName::new(name)?;
    let etag = match scope {
        DeleteScope::ListedFiles => delete_listed_files(&Archive::open(bucket, name)?)?,
        DeleteScope::UnfinishedArchive => {
            let metadata = ManifestMetadata::get(bucket, name)?;
            if metadata.header.summary.is_some() {
                let url = bucket.url(&archive_name.0);
                return Err(Error::Conflict(format!("the archive {url} is finished; to delete it, omit --unfinished")));
            }
            delete_all_under_prefix(bucket, &archive_name, metadata.header.directory, &metadata.etag)?
        }
        DeleteScope::EntirePrefix => {
            let etag = bucket
                .fetch_etag(&archive_name.manifest_key())?
                .ok_or_else(|| Error::NoSuchArchive(bucket.url(name)))?;
            delete_all_under_prefix(bucket, &archive_name, RawPath::default(), &etag)?
        }
    };

    let versions_remain =
        match bucket.request(Method::DELETE, &archive_name.manifest_key()).if_current_etag_is(Some(&etag)).send() {
            Err(error) if error.has_code(&["NoSuchKey"]) => false,
            response => header(&response?, "x-amz-delete-marker") == Some("true"),
        };
    Ok(DeleteReport { versions_remain, other_objects_remain: !bucket.is_prefix_empty(&archive_name.prefix())? })
}

/// Deletes the objects that the archive manifest lists. Returns the ETag of the manifest.
fn delete_listed_files(archive: &Archive<'_>) -> Result<String> {
    archive.entries()?.try_for_each(|entry| entry.map(drop))?;
    archive.bucket.monitor.total_bytes.add(archive.summary.totals.bytes);

    // Delete the first file before any other, because older builds detect an interrupted deletion by checking whether
    // that file exists.
    let mut files = archive.files()?;
    files.by_ref().take(1).try_for_each(|first| delete_files(archive, &[first?]))?;
    process_in_order(batches(files, |_| 0), |batch| delete_files(archive, &batch), Ok)?;
    Ok(archive.manifest.etag.clone())
}

/// Deletes the files' objects. An object with another ETag is deleted too if it still has the file's contents.
fn delete_files(archive: &Archive<'_>, files: &[ManifestEntry]) -> Result<()> {
    let bucket = archive.bucket;
    let object_key = |file: &ManifestEntry| archive.manifest.name.object_key(&file.path);
    let replaced_keys = delete_if_etags_match(bucket, files.iter().map(|file| (object_key(file), file.etag.clone())))?;

    for file in files {
        let key = object_key(file);
        if !replaced_keys.contains(&key) {
            bucket.monitor.processed_bytes.add(file.size);
        } else if let Some(etag) = etag_if_unchanged(archive, file, &key)? {
            delete_if_etags_match(bucket, [(key, etag)])?;
        }
    }

    Ok(())
}

/// The current ETag of a file's object, if the object still has the file's contents.
fn etag_if_unchanged(archive: &Archive<'_>, file: &ManifestEntry, key: &str) -> Result<Option<String>> {
    let verify_contents = |etag| archive.read_file(file, &BTreeMap::new(), &mut |_| Ok(())).map(|()| etag);
    match archive.bucket.fetch_etag(key).and_then(verify_contents) {
        Err(Error::ContentMismatch | Error::Rejected { status: 404 | 416, .. }) => Ok(None),
        other => other,
    }
}

/// Deletes all objects under the archive's prefix. Returns the ETag of the name reservation (a header-only manifest)
/// that has replaced the archive manifest.
fn delete_all_under_prefix(
    bucket: &BucketClient,
    name: &ArchiveName,
    directory: RawPath,
    etag: &str,
) -> Result<String> {
    // Take over the reservation first, so that a `create` that is still running cannot finish an archive whose files
    // were deleted.
    let reservation = reservation::write_reservation(bucket, name, directory, Some(etag))?;
    reservation::abort_leftover_uploads(bucket, &reservation)?;

    let delete_batch = |objects: Vec<ListingEntry>| {
        bucket.monitor.processed_bytes.add(objects.iter().map(|object| object.size).sum());
        delete_if_etags_match(bucket, objects.into_iter().map(|object| (object.key, object.e_tag))).map(drop)
    };
    process_in_order(batches(bucket.list_objects_request(&name.prefix()).all_entries(), |_| 0), delete_batch, Ok)?;
    Ok(reservation.etag)
}

#[derive(Deserialize)]
struct DeleteResult {
    #[serde(rename = "Error", default)]
    errors: Vec<S3Error>,
}

/// Deletes the objects with these keys and ETags in one request. Returns the keys of those that have another ETag.
fn delete_if_etags_match(
    bucket: &BucketClient,
    objects: impl IntoIterator<Item = (String, String)>,
) -> Result<BTreeSet<String>> {
    let element =
        |(key, etag): (String, String)| format!("<Object><Key>{}</Key><ETag>\"{etag}\"</ETag></Object>", escape(&key));
    let body = format!("<Delete><Quiet>true</Quiet>{}</Delete>", objects.into_iter().map(element).collect::<String>());
    let request = bucket.request(Method::POST, "").query("delete", "").content_md5(md5(body.as_bytes())).body(body);
    let DeleteResult { errors } = request.send_and_parse_xml("DeleteResult")?;

    let mut replaced_keys = BTreeSet::new();
    for S3Error { key, code, message, .. } in errors {
        if code == "PreconditionFailed" {
            replaced_keys.insert(key);
        } else if code != "NoSuchKey" {
            return Err(Error::Conflict(format!(
                "cannot delete {} ({code}: {message}); the archive may be partly deleted, so run the command again",
                bucket.url(&key)
            )));
        }
    }

    Ok(replaced_keys)
}

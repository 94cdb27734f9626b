//! Deletes an archive. Every deletion is conditional on an ETag and specifies no version, so objects with other
//! contents and locked versions remain.
//!
//! The archive manifest is deleted last, so that an interrupted deletion can be run again.

use crate::{
    Archive, BucketClient, Error, RawPath, Result,
    archive::ManifestMetadata,
    bucket::{header, md5},
    create::claim,
    manifest::ManifestEntry,
    names::ArchiveName,
    pipeline::{batches, process_in_order},
};
use bulkhead_s3_client::responses::{ListingEntry as Listed, S3Error};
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
    Listed,
    /// Everything under the prefix of an unfinished archive.
    Unfinished,
    /// Everything under the prefix, without reading the archive manifest.
    Forced,
}

pub fn delete(bucket: &BucketClient, name: &str, scope: DeleteScope) -> Result<DeleteReport> {
    let archive_name = ArchiveName::new(name)?;
    let etag = match scope {
        DeleteScope::Listed => remove_listed(&Archive::open(bucket, name)?)?,
        DeleteScope::Unfinished => {
            let head = ManifestMetadata::get(bucket, name)?;
            if head.header.summary.is_some() {
                let url = bucket.url(&archive_name.0);
                return Err(Error::Conflict(format!("the archive {url} is finished; to delete it, omit --unfinished")));
            }
            remove_prefix(bucket, &archive_name, head.header.directory, &head.etag)?
        }
        DeleteScope::Forced => {
            let etag = bucket
                .fetch_etag(&archive_name.manifest_key())?
                .ok_or_else(|| Error::NoSuchArchive(bucket.url(name)))?;
            remove_prefix(bucket, &archive_name, RawPath::default(), &etag)?
        }
    };

    let versions_remain =
        match bucket.request(Method::DELETE, &archive_name.manifest_key()).require_etag(Some(&etag)).send() {
            Err(error) if error.has_code(&["NoSuchKey"]) => false,
            response => header(&response?, "x-amz-delete-marker") == Some("true"),
        };
    Ok(DeleteReport { versions_remain, other_objects_remain: !bucket.is_prefix_empty(&archive_name.prefix())? })
}

/// Deletes the objects that the archive manifest lists. Returns the ETag of the manifest.
fn remove_listed(archive: &Archive<'_>) -> Result<String> {
    archive.entries()?.try_for_each(|entry| entry.map(drop))?;
    archive.bucket.monitor.total_bytes.add(archive.summary.totals.bytes);

    // Delete the first file before any other, because released builds detect an interrupted deletion by checking
    // whether that file exists.
    let mut files = archive.files()?;
    files.by_ref().take(1).try_for_each(|first| remove_files(archive, &[first?]))?;
    process_in_order(batches(files, |_| 0), |batch| remove_files(archive, &batch), Ok)?;
    Ok(archive.manifest.etag.clone())
}

/// Deletes the files' objects. An object with another ETag is deleted too if it still has the file's contents.
fn remove_files(archive: &Archive<'_>, files: &[ManifestEntry]) -> Result<()> {
    let bucket = archive.bucket;
    let object_key = |file: &ManifestEntry| archive.manifest.name.object_key(&file.path);
    let replaced_keys = remove(bucket, files.iter().map(|file| (object_key(file), file.etag.clone())))?;

    for file in files {
        let key = object_key(file);
        if !replaced_keys.contains(&key) {
            bucket.monitor.done_bytes.add(file.size);
        } else if let Some(etag) = etag_if_unchanged(archive, file, &key)? {
            remove(bucket, [(key, etag)])?;
        }
    }

    Ok(())
}

/// The current ETag of a file's object, if the object still has the file's contents.
fn etag_if_unchanged(archive: &Archive<'_>, file: &ManifestEntry, key: &str) -> Result<Option<String>> {
    let compare = |etag| archive.read_file(file, &BTreeMap::new(), &mut |_| Ok(())).map(|()| etag);
    match archive.bucket.fetch_etag(key).and_then(compare) {
        Err(Error::ContentMismatch | Error::Rejected { status: 404 | 416, .. }) => Ok(None),
        other => other,
    }
}

/// Deletes all objects under the archive's prefix. Returns the ETag of the claim (a header-only manifest) that has
/// replaced the archive manifest.
fn remove_prefix(bucket: &BucketClient, name: &ArchiveName, directory: RawPath, etag: &str) -> Result<String> {
    // Take over the claim first, so that a `create` that is still running cannot finish an archive whose files were
    // deleted.
    let claim = claim::write_claim(bucket, name, directory, Some(etag))?;
    claim::abort_uploads(bucket, &claim)?;

    let remove_batch = |objects: Vec<Listed>| {
        bucket.monitor.done_bytes.add(objects.iter().map(|object| object.size).sum());
        remove(bucket, objects.into_iter().map(|object| (object.key, object.e_tag))).map(drop)
    };
    process_in_order(batches(bucket.list_objects_request(&name.prefix()).paginate(), |_| 0), remove_batch, Ok)?;
    Ok(claim.etag)
}

#[derive(Deserialize)]
struct DeleteResult {
    #[serde(rename = "Error", default)]
    errors: Vec<S3Error>,
}

/// Deletes the objects with these keys and ETags in one request. Returns the keys of those that have another ETag.
fn remove(bucket: &BucketClient, objects: impl IntoIterator<Item = (String, String)>) -> Result<BTreeSet<String>> {
    let element =
        |(key, etag): (String, String)| format!("<Object><Key>{}</Key><ETag>\"{etag}\"</ETag></Object>", escape(&key));
    let body = format!("<Delete><Quiet>true</Quiet>{}</Delete>", objects.into_iter().map(element).collect::<String>());
    let call = bucket.request(Method::POST, "").query("delete", "").content_md5(md5(body.as_bytes())).body(body);
    let DeleteResult { errors } = call.send_and_parse_xml("DeleteResult")?;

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

//! Reserves the name of an archive while `bulkhead archive create` runs.
//!
//! The reservation is an archive manifest that has only a header. A command that resumes the archive replaces the
//! reservation with its own. The finished manifest is written with `If-Match` on the reservation's ETag, so if several
//! commands use the same name, only the latest can finish.

use crate::{
    BucketClient, Error, RawPath, Result,
    archive::ManifestMetadata,
    bucket::{etag, md5},
    manifest::{self, FORMAT_VERSION, ManifestHeader},
    names::{ARCHIVE_MANIFEST_SUFFIX, ArchiveName},
};
use http::Method;

pub struct NameReservation {
    pub name: ArchiveName,
    pub header: ManifestHeader,
    pub etag: String,
    pub is_resumed: bool,
}

/// Reserves a name that is unused, or that belongs to an unfinished archive of the same directory.
pub fn acquire(bucket: &BucketClient, name: &ArchiveName, directory: RawPath) -> Result<NameReservation> {
    let metadata = ManifestMetadata::find(bucket, name)?;
    let url = bucket.url(&name.0);
    let conflict = match metadata.as_ref().map(|metadata| &metadata.header) {
        Some(header) if header.summary.is_some() => format!("the archive {url} already exists"),
        Some(header) if header.directory != directory => {
            format!("{url} is an unfinished archive of {}", header.directory)
        }
        None if !bucket.is_prefix_empty(&name.prefix())? => format!("{url}/ already contains objects"),
        Some(_) | None => {
            return write_reservation(bucket, name, directory, metadata.as_ref().map(|metadata| &*metadata.etag));
        }
    };

    Err(Error::Conflict(format!("{conflict}; choose another name")))
}

/// Writes a new reservation. `replaced_etag` is the ETag of the existing archive manifest, if there is one.
pub fn write_reservation(
    bucket: &BucketClient,
    name: &ArchiveName,
    directory: RawPath,
    replaced_etag: Option<&str>,
) -> Result<NameReservation> {
    if replaced_etag.is_some() {
        reject_nested_archive(bucket, name)?;
    }

    let id = format!("{:032x}", bucket.env.rng.u128());
    let started_at = bucket.env.clock.wall_time();
    let header =
        ManifestHeader { format_version: FORMAT_VERSION, id, started_at, directory, has_acls: true, summary: None };
    let key = name.manifest_key();
    let body = manifest::encode_line(&header);
    let put = bucket.request(Method::PUT, &key).if_current_etag_is(replaced_etag).content_md5(md5(&body)).body(body);
    let etag = confirm_write(bucket, name, &header, put.send().and_then(|response| etag(&response)))?;
    Ok(NameReservation { name: name.clone(), header, etag, is_resumed: replaced_etag.is_some() })
}

/// Fails if another archive exists under this archive's prefix. Without a finished manifest, this archive's objects
/// could not be distinguished from those of the nested archive.
fn reject_nested_archive(bucket: &BucketClient, name: &ArchiveName) -> Result<()> {
    for object in bucket.list_objects_request(&name.prefix()).all_entries() {
        if let Some(inner_name) = object?.key.strip_suffix(ARCHIVE_MANIFEST_SUFFIX) {
            return Err(Error::Conflict(format!(
                "the archive {} contains the archive {}; delete the inner archive first",
                bucket.url(&name.0),
                bucket.url(inner_name)
            )));
        }
    }

    Ok(())
}

/// Aborts the multipart uploads that interrupted commands left, which would otherwise count against the quota forever.
pub fn abort_leftover_uploads(bucket: &BucketClient, reservation: &NameReservation) -> Result<()> {
    let manifest_key = reservation.name.manifest_key();
    let manifest_uploads = bucket
        .list_uploads_request(&manifest_key)
        .all_entries()
        .filter(|upload| !upload.as_ref().is_ok_and(|upload| upload.key != manifest_key));

    for upload in bucket.list_uploads_request(&reservation.name.prefix()).all_entries().chain(manifest_uploads) {
        let upload = upload?;
        // Check that this command still holds the reservation, so that the uploads of a newer command are not aborted.
        check_still_held(bucket, &reservation.name, &reservation.header)?;
        bucket.abort_upload(&upload.key, &upload.upload_id)?;
    }

    Ok(())
}

/// Returns the ETag that a conditional write of the manifest produced. If a write succeeded but its response was lost,
/// the retry fails its condition. After such a failure, this therefore checks whether the manifest already has
/// `header`.
pub fn confirm_write(
    bucket: &BucketClient,
    name: &ArchiveName,
    header: &ManifestHeader,
    write_result: Result<String>,
) -> Result<String> {
    match write_result {
        Err(error) if error.has_code(&["PreconditionFailed", "NoSuchKey"]) => check_still_held(bucket, name, header),
        other => other,
    }
}

/// Checks that the archive manifest still has this header, and returns its ETag. A different header means that another
/// command has taken over the name.
pub fn check_still_held(bucket: &BucketClient, name: &ArchiveName, header: &ManifestHeader) -> Result<String> {
    let matching_metadata = ManifestMetadata::find(bucket, name)?
        .filter(|metadata| manifest::encode_line(&metadata.header) == manifest::encode_line(header));
    matching_metadata.map(|metadata| metadata.etag).ok_or_else(|| {
        Error::Conflict(format!(
            "another command has taken over or deleted {}; check it with `bulkhead archive list`",
            bucket.url(&name.0)
        ))
    })
}

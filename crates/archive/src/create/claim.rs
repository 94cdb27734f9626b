//! Reserves the name of an archive while `bulkhead archive create` runs.
//!
//! The reservation, called a claim, is an archive manifest that has only a header. A run that resumes the archive
//! replaces the claim with its own. The finished manifest is written with `If-Match` on the claim's ETag, so if several
//! runs use the same name, only the latest can finish.

use crate::{
    BucketClient, Error, RawPath, Result,
    archive::ManifestMetadata,
    bucket::{etag, md5},
    manifest::{self, FORMAT, ManifestHeader},
    names::{ArchiveName, MANIFEST_SUFFIX},
};
use http::Method;

pub struct Claim {
    pub name: ArchiveName,
    pub header: ManifestHeader,
    pub etag: String,
    pub is_resumed: bool,
}

/// Claims an unused name, or an unfinished archive of the same directory.
pub fn acquire(bucket: &BucketClient, name: &ArchiveName, directory: RawPath) -> Result<Claim> {
    let head = ManifestMetadata::find(bucket, name)?;
    let url = bucket.url(&name.0);
    let conflict = match head.as_ref().map(|head| &head.header) {
        Some(header) if header.summary.is_some() => format!("the archive {url} already exists"),
        Some(header) if header.directory != directory => {
            format!("{url} is an unfinished archive of {}", header.directory)
        }
        None if !bucket.is_prefix_empty(&name.prefix())? => format!("{url}/ already contains objects"),
        Some(_) | None => return write_claim(bucket, name, directory, head.as_ref().map(|head| &*head.etag)),
    };

    Err(Error::Conflict(format!("{conflict}; choose another name")))
}

/// Writes a new claim. `replaced_etag` is the ETag of the existing archive manifest, if there is one.
pub fn write_claim(
    bucket: &BucketClient,
    name: &ArchiveName,
    directory: RawPath,
    replaced_etag: Option<&str>,
) -> Result<Claim> {
    if replaced_etag.is_some() {
        reject_nested(bucket, name)?;
    }

    let id = format!("{:032x}", bucket.env.rng.u128());
    let started_at = bucket.env.clock.wall_time();
    let header = ManifestHeader { bulkhead_archive: FORMAT, id, started_at, directory, has_acls: true, summary: None };
    let key = name.manifest_key();
    let body = manifest::encode_line(&header);
    let put = bucket.request(Method::PUT, &key).require_etag(replaced_etag).content_md5(md5(&body)).body(body);
    let etag = confirm_write(bucket, name, &header, put.send().and_then(|response| etag(&response)))?;
    Ok(Claim { name: name.clone(), header, etag, is_resumed: replaced_etag.is_some() })
}

/// Fails if another archive exists under this archive's prefix. Without a finished manifest, this archive's objects
/// could not be distinguished from those of the nested archive.
fn reject_nested(bucket: &BucketClient, name: &ArchiveName) -> Result<()> {
    for object in bucket.list_objects_request(&name.prefix()).paginate() {
        if let Some(inner_name) = object?.key.strip_suffix(MANIFEST_SUFFIX) {
            return Err(Error::Conflict(format!(
                "the archive {} contains the archive {}; delete the inner archive first",
                bucket.url(&name.0),
                bucket.url(inner_name)
            )));
        }
    }

    Ok(())
}

/// Aborts the multipart uploads that earlier runs left, which would otherwise count against the quota forever.
pub fn abort_uploads(bucket: &BucketClient, claim: &Claim) -> Result<()> {
    let manifest_key = claim.name.manifest_key();
    let manifest_uploads = bucket
        .list_uploads_request(&manifest_key)
        .paginate()
        .filter(|upload| !upload.as_ref().is_ok_and(|upload| upload.key != manifest_key));

    for upload in bucket.list_uploads_request(&claim.name.prefix()).paginate().chain(manifest_uploads) {
        let upload = upload?;
        // Check that this run still holds the claim, so that the uploads of a newer run are not aborted.
        require_header(bucket, &claim.name, &claim.header)?;
        bucket.abort_upload(&upload.key, &upload.upload_id)?;
    }

    Ok(())
}

/// Returns the ETag that a conditional write of the manifest produced. A retry of a successful write also fails its
/// condition, so after such a failure this checks whether the manifest already has `header`.
pub fn confirm_write(
    bucket: &BucketClient,
    name: &ArchiveName,
    header: &ManifestHeader,
    write_result: Result<String>,
) -> Result<String> {
    match write_result {
        Err(error) if error.has_code(&["PreconditionFailed", "NoSuchKey"]) => require_header(bucket, name, header),
        other => other,
    }
}

/// Returns the ETag of the archive manifest. Fails unless the manifest has this header.
pub fn require_header(bucket: &BucketClient, name: &ArchiveName, header: &ManifestHeader) -> Result<String> {
    let matching_head = ManifestMetadata::find(bucket, name)?
        .filter(|head| manifest::encode_line(&head.header) == manifest::encode_line(header));
    matching_head.map(|head| head.etag).ok_or_else(|| {
        Error::Conflict(format!(
            "another command has taken over or deleted {}; check it with `bulkhead archive list`",
            bucket.url(&name.0)
        ))
    })
}

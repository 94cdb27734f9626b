//! Reserves the name of an archive.
//!
//! A claim is an archive manifest with only a header. A run that resumes the archive replaces the claim, and the finished archive manifest replaces it with
//! `If-Match`. Of several runs with one name, only the latest can therefore finish.

use crate::{
    Bucket, Error, RawPath, Result,
    archive::Head,
    bucket::{etag, md5},
    manifest::{self, FORMAT, Header},
    names::{MANIFEST_SUFFIX, Name},
};
use http::Method;

pub struct Claim {
    pub name: Name,
    pub header: Header,
    pub etag: String,
    pub is_resumed: bool,
}

/// Claims an unused name, or an unfinished archive of the same directory.
pub fn begin(bucket: &Bucket, name: &Name, directory: RawPath) -> Result<Claim> {
    let head = Head::find(bucket, name)?;
    let url = bucket.url(&name.0);
    let conflict = match head.as_ref().map(|head| &head.header) {
        Some(header) if header.summary.is_some() => format!("the archive {url} already exists"),
        Some(header) if header.directory != directory => {
            format!("{url} is an unfinished archive of {}", header.directory)
        }
        None if !bucket.is_empty(&name.prefix())? => format!("{url}/ already contains objects"),
        Some(_) | None => return take(bucket, name, directory, head.as_ref().map(|head| &*head.etag)),
    };
    Err(Error::Conflict(format!("{conflict}; choose another name")))
}

/// `replaces` is the ETag of the existing archive manifest, if there is one.
pub fn take(bucket: &Bucket, name: &Name, directory: RawPath, replaces: Option<&str>) -> Result<Claim> {
    if replaces.is_some() {
        refuse_nested(bucket, name)?;
    }
    let id = format!("{:032x}", bucket.env.rng.u128());
    let started = bucket.env.clock.wall();
    let header = Header { bulkhead_archive: FORMAT, id, started, directory, has_acls: true, summary: None };
    let key = name.manifest();
    let body = manifest::line(&header);
    let put = bucket.call(Method::PUT, &key).expecting(replaces).content_md5(md5(&body)).body(body);
    let etag = confirm(bucket, name, &header, put.send().and_then(|response| etag(&response)))?;
    Ok(Claim { name: name.clone(), header, etag, is_resumed: replaces.is_some() })
}

/// Without the list of an archive's objects, they cannot be told from those of an archive below it.
fn refuse_nested(bucket: &Bucket, name: &Name) -> Result<()> {
    for object in bucket.listing(&name.prefix()).items() {
        if let Some(inner) = object?.key.strip_suffix(MANIFEST_SUFFIX) {
            return Err(Error::Conflict(format!(
                "the archive {} contains the archive {}; delete the inner archive first",
                bucket.url(&name.0),
                bucket.url(inner)
            )));
        }
    }
    Ok(())
}

/// Aborts the multipart uploads that earlier runs left, which would otherwise count against the quota forever.
pub fn abort_uploads(bucket: &Bucket, claim: &Claim) -> Result<()> {
    let manifest = claim.name.manifest();
    let of_manifest =
        bucket.uploads(&manifest).items().filter(|upload| !upload.as_ref().is_ok_and(|upload| upload.key != manifest));
    for upload in bucket.uploads(&claim.name.prefix()).items().chain(of_manifest) {
        let upload = upload?;
        // The uploads of a later run are not leftovers.
        require(bucket, &claim.name, &claim.header)?;
        bucket.abort(&upload.key, &upload.upload_id)?;
    }
    Ok(())
}

/// Returns the ETag of a conditional write of `header`. The condition also fails if the write is a retry of one that succeeded.
pub fn confirm(bucket: &Bucket, name: &Name, header: &Header, written: Result<String>) -> Result<String> {
    match written {
        Err(error) if error.is(&["PreconditionFailed", "NoSuchKey"]) => require(bucket, name, header),
        other => other,
    }
}

/// Fails unless the archive manifest has this header.
pub fn require(bucket: &Bucket, name: &Name, header: &Header) -> Result<String> {
    let own = Head::find(bucket, name)?.filter(|head| manifest::line(&head.header) == manifest::line(header));
    own.map(|head| head.etag).ok_or_else(|| {
        Error::Conflict(format!(
            "another command has taken over or deleted {}; check it with `bulkhead archive list`",
            bucket.url(&name.0)
        ))
    })
}

//! Copies one object, and checks its bytes before the version appears in the destination.
//!
//! The destination checks a single upload against the source's ETag. For a multipart upload, the ETags of the parts are
//! checked before it is completed. If the ETag is not derived from the bytes, the object is read twice instead, and the
//! destination checks the second read against the digests of the first.

use super::{
    multipart,
    pass::Pass,
    source_bucket::{Presence, is_gone},
    target_bucket::TargetBucket,
    transfer::SourceObject,
    version::{NULL_ID, header, parse_etag, parse_http_date},
};
use crate::{Error, Result, client::Call, limits, retries::Retries};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_s3_client::QUERY_ENCODE_SET;
use http::{HeaderMap, Method};
use md5::{Digest as _, Md5};
use percent_encoding::utf8_percent_encode;

const CHECKSUM_ALGORITHMS: [&str; 10] =
    ["crc32", "crc32c", "crc64nvme", "sha1", "sha256", "sha512", "md5", "xxhash64", "xxhash3", "xxhash128"];
const ENCRYPTION_HEADER: &str = "x-amz-server-side-encryption";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Copied,
    /// The version was deleted or replaced in the source.
    Vanished,
    /// The bytes do not match the ETag, or the first read. Nothing was stored.
    Mismatch {
        is_encrypted: bool,
    },
}

/// Returns [`Outcome::Copied`] or [`Outcome::Vanished`].
pub async fn copy_object(pass: &Pass, target: &TargetBucket, object: SourceObject<'_>) -> Result<Outcome> {
    let invalid_response = |reason| Error::invalid_response("reading the object from the source", reason);
    let (md5, part_count) = parse_etag(&object.object.etag).ok_or_else(|| invalid_response("invalid ETag"))?;
    let mut trusts_etag = true;

    for _ in 0..limits::INCONSISTENT_ATTEMPTS_MAX {
        let result = if part_count.is_some() || object.object.size > limits::PART_BYTES_MAX {
            Box::pin(multipart::copy(pass, target, object, trusts_etag)).await
        } else {
            copy_whole(pass, target, object, trusts_etag.then_some(md5)).await
        };

        match result.or_else(|error| if is_gone(&error) { Ok(Outcome::Vanished) } else { Err(error) }) {
            // Old releases of MinIO gave random ETags that end in `-1` to unencrypted objects too.
            Ok(Outcome::Mismatch { is_encrypted }) => trusts_etag &= !is_encrypted && part_count != Some(1),
            Ok(Outcome::Vanished) if !has_vanished(pass, object).await? => {}
            // The response to the completion was lost, or reported an error after its status.
            Err(error) if error.code() == Some("NoSuchUpload") => {}
            Err(error) if error.status().is_some_and(|status| status.is_success()) => {}
            result => return result,
        }
    }

    Err(invalid_response("it repeatedly did not match its ETag or checksum, or its upload was lost"))
}

/// A proxy or a faulty source can make a version that still exists look deleted or replaced.
async fn has_vanished(pass: &Pass, object: SourceObject<'_>) -> Result<bool> {
    let Presence::Object(headers) = pass.source.find(object.key, Some(&object.version.id)).await? else {
        return Ok(true);
    };

    // Only `null` can be replaced by another write.
    let etag = header(&headers, "etag").map(|etag| etag.trim_matches('"'));
    let is_other_write = etag.is_some_and(|etag| parse_etag(etag).is_some() && etag != object.object.etag);
    let date = header(&headers, "last-modified").and_then(parse_http_date);
    let is_newer = date.is_some_and(|date| date.unix_seconds() > object.version.modified_at.unix_seconds());
    Ok(object.version.id == NULL_ID && (is_other_write || is_newer))
}

/// Copies with one GET and one PUT, if `md5` is given.
async fn copy_whole(
    pass: &Pass,
    target: &TargetBucket,
    object: SourceObject<'_>,
    md5: Option<[u8; 16]>,
) -> Result<Outcome> {
    let size = object.object.size;
    let expected_md5 = match md5 {
        Some(md5) => md5,
        None => {
            let mut hash = Md5::new();
            pass.transfers.read(&pass.source, object, 0..size, |bytes| hash.update(bytes)).await?;
            hash.finalize().into()
        }
    };

    let get = object.get(&pass.source).header("x-amz-checksum-mode", "ENABLED");
    let put = target.import(Method::PUT, object.key, object.version).header("content-md5", BASE64.encode(expected_md5));
    let attempt = || async {
        let (headers, download) = pass.transfers.open(&get, &(0..size), size).await?;
        if md5.is_some() && uses_kms(&headers) {
            return Ok(Outcome::Mismatch { is_encrypted: true });
        }

        let Some(mut put) = add_attributes(pass, put.clone(), object, &headers).await? else {
            return Ok(Outcome::Vanished);
        };
        // MinIO keeps the checksum of the parts when it copies a multipart object into a single part.
        if let Some((algorithm, value)) = find_checksum(&headers).filter(|(_, value)| !value.contains('-')) {
            put = put.header(&format!("x-amz-checksum-{algorithm}"), value);
        }

        match download.forward(&put).await {
            Err(error) if is_bad_digest(&error) => Ok(Outcome::Mismatch { is_encrypted: is_encrypted(&headers) }),
            result => result.map(|_| Outcome::Copied),
        }
    };

    let _permit = pass.transfers.admit().await;
    let mut retries = Retries::new(pass.source.source.env());
    loop {
        match attempt().await {
            Err(error) => retries.pause_or_fail(error).await?,
            outcome => return outcome,
        }
    }
}

/// Adds the headers of the source's response, and the tags. Returns `None` if the version has vanished.
pub async fn add_attributes<'c>(
    pass: &Pass,
    mut call: Call<'c>,
    object: SourceObject<'_>,
    headers: &HeaderMap,
) -> Result<Option<Call<'c>>> {
    if header(headers, "etag").map(|etag| etag.trim_matches('"')) != Some(&object.object.etag) {
        return Ok(None);
    }

    let mut version = object.version.clone();
    version.set_response_headers(headers);
    if let Some(reason) = version.skip_reason {
        return Err(Error::Usage(format!("cannot be imported, because {reason}")));
    }

    let mut details = version.object.unwrap_or_default();
    for (name, value) in details.headers {
        call = call.header(&name, value);
    }

    // The tags have changed since the listing, or a policy for this key hid them.
    if header(headers, "x-amz-tagging-count").is_some_and(|count| count.parse() != Ok(details.tags.len())) {
        let Some(tags) = pass.source.read_tags(object.key, &version.id).await? else { return Ok(None) };
        details.tags = tags;
    }

    let encode = |text| utf8_percent_encode(text, QUERY_ENCODE_SET);
    let tags: Vec<_> = details.tags.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect();
    Ok(Some(if tags.is_empty() { call } else { call.header("x-amz-tagging", tags.join("&")) }))
}

/// Returns the algorithm and the value of the additional checksum in a response.
pub fn find_checksum(headers: &HeaderMap) -> Option<(&'static str, &str)> {
    headers.iter().find_map(|(name, value)| {
        let name = name.as_str().strip_prefix("x-amz-checksum-")?;
        Some((CHECKSUM_ALGORITHMS.into_iter().find(|algorithm| *algorithm == name)?, value.to_str().ok()?))
    })
}

pub fn is_encrypted(headers: &HeaderMap) -> bool {
    headers.contains_key(ENCRYPTION_HEADER)
}

/// With SSE-KMS, ETags are not digests of the bytes.
pub fn uses_kms(headers: &HeaderMap) -> bool {
    header(headers, ENCRYPTION_HEADER).is_some_and(|algorithm| algorithm.starts_with("aws:kms"))
}

pub fn is_bad_digest(error: &Error) -> bool {
    error.code() == Some("BadDigest")
}

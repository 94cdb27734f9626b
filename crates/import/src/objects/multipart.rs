//! Copies an object in parts, and completes the upload only after its bytes have been checked.

use super::{
    copy::{Outcome, add_attributes, find_checksum, is_bad_digest, is_encrypted, uses_kms},
    parts,
    pass::Pass,
    source_bucket::Presence,
    target_bucket::TargetBucket,
    transfer::SourceObject,
    version::{header, parse_etag, unquote_etag},
};
use crate::{Result, limits, retries::Retries};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_s3_client::responses::parse_xml;
use bulkhead_service::client::full_body;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use md5::{Digest as _, Md5};
use serde::{Deserialize, de::IgnoredAny};
use std::ops::Range;

pub const LOST_PARTS_MESSAGE: &str =
    "was copied with other part boundaries, and without a checksum of its parts, because the source does not tell them";

type Digest = [u8; 16];

struct Upload<'u> {
    pass: &'u Pass,
    target: &'u TargetBucket,
    object: SourceObject<'u>,
    id: String,
    ranges: Vec<Range<u64>>,
    /// The algorithm and value of the source's additional checksum.
    checksum: Option<(&'static str, &'u str)>,
    /// Whether the bytes must reproduce the source's ETag.
    checks_etag: bool,
    /// Whether the parts are hashed in a first read, because the destination's ETags of the parts prove nothing.
    reads_twice: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreatedUpload {
    upload_id: String,
}

pub async fn copy(pass: &Pass, target: &TargetBucket, object: SourceObject<'_>, trusts_etag: bool) -> Result<Outcome> {
    let SourceObject { key, version, object: details } = object;
    let part_count = parse_etag(&details.etag).and_then(|(_, count)| count);
    let source_ranges = match part_count {
        Some(count) => parts::find(&pass.source, object, count).await?,
        None => None,
    };

    // This comes second, so that it notices if the parts are those of a newer write.
    let Presence::Object(headers) = pass.source.find(key, Some(&version.id)).await? else {
        return Ok(Outcome::Vanished);
    };
    let create = target.request(Method::POST, key).query("uploads", "");
    let Some(mut create) = add_attributes(pass, create, object, &headers).await? else { return Ok(Outcome::Vanished) };

    let keeps_parts = source_ranges.is_some();
    let checksum = find_checksum(&headers)
        .filter(|(algorithm, value)| if value.contains('-') { keeps_parts } else { algorithm.starts_with("crc") });
    if let Some((algorithm, value)) = checksum {
        create = create.header("x-amz-checksum-algorithm", algorithm.to_ascii_uppercase());
        create = create.header("x-amz-checksum-type", if value.contains('-') { "COMPOSITE" } else { "FULL_OBJECT" });
    }

    let response = create.send().await?;
    let created = parse_xml::<CreatedUpload>(response.body());
    let id = created.ok_or_else(|| create.invalid_response("the upload has no id"))?.upload_id;

    let ranges = source_ranges.unwrap_or_else(|| parts::divide(details.size));
    let checks_etag = trusts_etag && !uses_kms(&headers) && (keeps_parts || part_count.is_none());
    let reads_twice = !checks_etag || !keeps_parts || uses_kms(response.headers());
    let upload = Upload { pass, target, object, id, ranges, checksum, checks_etag, reads_twice };

    let result = match upload.run().await {
        Ok(true) => {
            if part_count.is_some() && !keeps_parts {
                pass.findings().skipped(pass.subject(key, version), LOST_PARTS_MESSAGE);
            }
            return Ok(Outcome::Copied);
        }
        Err(error) if !is_bad_digest(&error) => Err(error),
        Ok(false) | Err(_) => Ok(Outcome::Mismatch { is_encrypted: is_encrypted(&headers) }),
    };

    // If this fails too, the next pass aborts the upload.
    let aborted = target.abort_upload(key, &upload.id).await;
    result.and_then(|outcome| aborted.map(|()| outcome))
}

impl Upload<'_> {
    /// Returns false if the bytes do not match the source's ETag.
    async fn run(&self) -> Result<bool> {
        let etag = self.object.object.etag.to_ascii_lowercase();
        let mut digests = Vec::new();
        if self.reads_twice {
            let whole_digest;
            (digests, whole_digest) = self.hash_parts().await?;
            if self.checks_etag && etag != multipart_etag(&digests) && etag != hex::encode(whole_digest) {
                return Ok(false);
            }
        }

        let uploads =
            stream::iter(0..self.ranges.len()).map(|index| self.copy_part(index, digests.get(index).copied()));
        let mut parts: Vec<_> = uploads.buffer_unordered(limits::KEY_PARALLEL_MAX).try_collect().boxed().await?;
        parts.sort_unstable();

        let part_digests: Vec<_> = parts.iter().map(|(_, digest)| *digest).collect();
        if !self.reads_twice && etag != multipart_etag(&part_digests) {
            return Ok(false);
        }

        self.complete(&part_digests).await?;
        Ok(true)
    }

    /// Returns the MD5 of each part, and that of the whole object if the ETag may be that.
    async fn hash_parts(&self) -> Result<(Vec<Digest>, Digest)> {
        let mut whole = Md5::new();
        let needs_whole = self.checks_etag && !self.object.object.etag.contains('-');
        let mut digests = Vec::new();

        for range in &self.ranges {
            let mut part = Md5::new();
            let consume = |bytes: &[u8]| {
                part.update(bytes);
                if needs_whole {
                    whole.update(bytes);
                }
            };
            self.pass.transfers.read(&self.pass.source, self.object, range.clone(), consume).await?;
            digests.push(part.finalize().into());
        }

        Ok((digests, whole.finalize().into()))
    }

    /// Returns `index` and the part's ETag in the destination.
    async fn copy_part(&self, index: usize, md5: Option<Digest>) -> Result<(usize, Digest)> {
        let Self { pass, target, object, .. } = self;
        let range = &self.ranges[index];
        let get = object.get(&pass.source);
        let put = target.request(Method::PUT, object.key).query("uploadId", &self.id);
        let put = put.query("partNumber", &(index + 1).to_string());
        let put = md5.iter().fold(put, |put, md5| put.header("content-md5", BASE64.encode(md5)));

        let attempt = || async {
            if range.is_empty() {
                return put.with_timeout(put.upload(full_body(Vec::new()), 0)).await;
            }
            let (_, download) = pass.transfers.open(&get, range, object.object.size).await?;
            download.forward(&put).await
        };

        let _permit = pass.transfers.admit().await;
        let mut retries = Retries::new(pass.source.source.env());
        let response = loop {
            match attempt().await {
                Ok(response) => break response,
                Err(error) => retries.pause_or_fail(error).await?,
            }
        };

        let etag = header(response.headers(), "etag").and_then(|etag| parse_etag(&unquote_etag(etag)));
        Ok((index, etag.ok_or_else(|| put.invalid_response("the part has no ETag"))?.0))
    }

    async fn complete(&self, part_etags: &[Digest]) -> Result<()> {
        let format_part = |(etag, number): (&Digest, u32)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", hex::encode(etag))
        };
        let parts: String = part_etags.iter().zip(1..).map(format_part).collect();

        let mut call =
            self.target.import(Method::POST, self.object.key, self.object.version).query("uploadId", &self.id);
        if let Some((algorithm, value)) = self.checksum {
            call = call.header(&format!("x-amz-checksum-{algorithm}"), value);
        }

        let call = call.body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"));
        call.xml::<IgnoredAny>("CompleteMultipartUploadResult").await.map(drop)
    }
}

fn multipart_etag(part_digests: &[Digest]) -> String {
    format!("{}-{}", hex::encode(Md5::digest(part_digests.as_flattened())), part_digests.len())
}

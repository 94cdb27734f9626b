//! Handles the S3 HeadBucket call.

use super::shared::{DEFAULT_REGION, require_bucket};
use crate::{context::RequestContext, error::Error, reply::Reply};
use bulkhead_model::headers;
use http::{HeaderName, StatusCode};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let bucket = require_bucket(cx).await?;
    let region = bucket.location.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let reply = Reply::empty(StatusCode::OK).with_header(HeaderName::from_static("x-amz-bucket-region"), region);
    let Some((usage, sizes)) = bucket.usage else { return Ok(reply) };

    // S3 has no headers for bucket usage. The `x-rgw-` headers are the ones that Ceph RGW sends; the other two are
    // Bulkhead's own.
    Ok(reply
        .with_header(HeaderName::from_static("x-rgw-bytes-used"), usage.bytes.to_string())
        .with_header(HeaderName::from_static("x-rgw-object-count"), usage.objects.to_string())
        .with_header(HeaderName::from_static(headers::LOGICAL_BYTES), sizes.logical_bytes.to_string())
        .with_header(HeaderName::from_static(headers::STORED_BYTES), sizes.stored_bytes.to_string()))
}

//! Handles the S3 AbortMultipartUpload call.

use crate::{context::RequestContext, error::Error, reply::Reply};
use bulkhead_cell_ops::{abort_multipart_upload, upload_id};
use http::StatusCode;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let upload_id = upload_id::parse(cx.head.query.get("uploadId").unwrap_or_default())?;
    let request = abort_multipart_upload::Request { bucket: cx.bucket(), key: cx.key(), upload_id };
    abort_multipart_upload::run(cx.node(), &cx.caller()?, request).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

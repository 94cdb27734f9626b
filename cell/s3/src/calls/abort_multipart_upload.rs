//! AbortMultipartUpload

use crate::{answer::Answer, context::Context, error::Error};
use bulkhead_cell_ops::{abort_multipart_upload, upload_id};
use http::StatusCode;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let upload = upload_id::parse(cx.head.query.get("uploadId").unwrap_or_default())?;
    let asked = abort_multipart_upload::Request { bucket: cx.bucket(), key: cx.key(), upload };
    abort_multipart_upload::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(Answer::empty(StatusCode::NO_CONTENT))
}

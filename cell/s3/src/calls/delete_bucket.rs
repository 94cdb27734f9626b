//! DeleteBucket

use crate::{answer::Answer, context::Context, error::Error};
use bulkhead_cell_ops::delete_bucket;
use http::StatusCode;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    delete_bucket::run(cx.cell(), &cx.caller()?, delete_bucket::Request { bucket: cx.bucket() }).await?;
    Ok(Answer::empty(StatusCode::NO_CONTENT))
}

//! Handles the S3 DeleteBucket call.

use crate::{context::RequestContext, error::Error, reply::Reply};
use bulkhead_cell_ops::delete_bucket;
use http::StatusCode;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    delete_bucket::run(cx.node(), &cx.caller()?, delete_bucket::Request { bucket: cx.bucket() }).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

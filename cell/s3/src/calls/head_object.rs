//! Handles the S3 HeadObject call.

use super::object_reads::{ReadResult, empty_content, parse_read_request};
use crate::{context::RequestContext, error::Error, reply::Reply};
use bulkhead_cell_ops::head_object;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let head_object::Response { metadata, range, len, .. } =
        head_object::run(cx.node(), &cx.caller()?, parse_read_request(cx)?).await?;
    ReadResult { metadata, range, len, content: empty_content() }.into_reply(&cx.head)
}

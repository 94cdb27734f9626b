//! Handles the S3 GetObject call.

use super::object_reads::{ReadResult, parse_read_request};
use crate::{
    context::RequestContext,
    error::Error,
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_ops::get_object;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let get_object::Response { metadata, range, len, body } =
        get_object::run(cx.node(), &cx.caller()?, parse_read_request(cx)?).await?;
    ReadResult { metadata, range, len, content: ReplyContent::Stream(body) }.into_reply(&cx.head)
}

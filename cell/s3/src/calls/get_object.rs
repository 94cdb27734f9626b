//! Handles the S3 GetObject call.

use super::read::{ReadResult, parse_read_request};
use crate::{
    context::Context,
    error::Error,
    reply::{Content, Reply},
};
use bulkhead_cell_ops::get_object;

pub async fn handle(cx: &mut Context) -> Result<Reply, Error> {
    let get_object::Response { head, range, len, body } =
        get_object::run(cx.cell(), &cx.caller()?, parse_read_request(cx)?).await?;
    ReadResult { object: head, range, len, content: Content::Stream(body) }.into_reply(&cx.head)
}

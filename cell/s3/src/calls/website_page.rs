//! Serves an object as a page of a website.

use super::object_reads::{ReadResult, empty_content, parse_read_request};
use crate::{
    context::RequestContext,
    error::Error,
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_ops::{get_object, head_object};
use http::Method;

/// Whether the object to serve was chosen by the client or by the website configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageChosenBy {
    /// The client requested the object. Its range and conditional headers apply.
    Client,
    /// The website configuration serves this object, such as an error document, in place of the requested one. The
    /// client's range and conditional headers do not apply.
    WebsiteConfig,
}

pub async fn serve_object(cx: &RequestContext, key: String, chosen_by: PageChosenBy) -> Result<Reply, Error> {
    let request = match chosen_by {
        PageChosenBy::Client => get_object::Request { key, ..parse_read_request(cx)? },
        PageChosenBy::WebsiteConfig => get_object::Request { bucket: cx.bucket(), key, ..Default::default() },
    };

    let node = cx.node();
    let caller = cx.caller()?;
    let read_result = if cx.head.method == Method::HEAD {
        let head_object::Response { metadata, range, len, .. } = head_object::run(node, &caller, request).await?;
        ReadResult { metadata, range, len, content: empty_content() }
    } else {
        let get_object::Response { metadata, range, len, body } = get_object::run(node, &caller, request).await?;
        ReadResult { metadata, range, len, content: ReplyContent::Stream(body) }
    };

    read_result.into_reply(&cx.head)
}

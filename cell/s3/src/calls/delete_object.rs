//! Handles the S3 DeleteObject call.

use super::{
    locks,
    shared::{parse_version_id, parse_write_condition},
};
use crate::{
    context::RequestContext,
    error::Error,
    head::invalid_header,
    headers::{DELETE_MARKER_HEADER, VERSION_ID_HEADER},
    reply::Reply,
};
use bulkhead_cell_index::{
    command::{DeleteObject, DeleteResult},
    date::parse_http_date,
};
use bulkhead_cell_ops::{delete_object, version_id};
use http::StatusCode;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    const MODIFIED_TIME_HEADER: &str = "x-amz-if-match-last-modified-time";
    let head = &cx.head;
    let if_match_modified_at = head
        .header_text(MODIFIED_TIME_HEADER)?
        .map(|text| parse_http_date(text).ok_or_else(|| invalid_header(MODIFIED_TIME_HEADER)))
        .transpose()?;

    let object = DeleteObject {
        key: cx.key(),
        version: parse_version_id(head.query.get("versionId"))?,
        condition: parse_write_condition(head)?,
        if_match_modified_at,
        if_match_size: head.parse_header("x-amz-if-match-size")?,
    };

    let request = delete_object::Request {
        bucket: cx.bucket(),
        object,
        bypass_governance: locks::requests_governance_bypass(head)?,
    };
    let DeleteResult { version, is_delete_marker } = delete_object::run(cx.node(), &cx.caller()?, request).await?;
    let mut reply = Reply::empty(StatusCode::NO_CONTENT);
    if is_delete_marker {
        reply = reply.with_header(DELETE_MARKER_HEADER, "true");
    }

    Ok(match version {
        Some(version) => reply.with_header(VERSION_ID_HEADER, version_id::format(version)),
        None => reply,
    })
}

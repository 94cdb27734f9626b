//! DeleteObject

use super::{
    locks,
    shared::{version, write_condition},
};
use crate::{
    answer::Answer,
    context::Context,
    error::Error,
    head::invalid,
    headers::{DELETE_MARKER, VERSION_ID},
};
use bulkhead_cell_index::{
    command::{DeleteObject, Deleted},
    date::parse_http,
};
use bulkhead_cell_ops::{delete_object, version_id};
use http::StatusCode;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    const MODIFIED: &str = "x-amz-if-match-last-modified-time";
    let head = &cx.head;
    let modified = head.text(MODIFIED)?.map(|text| parse_http(text).ok_or_else(|| invalid(MODIFIED))).transpose()?;
    let object = DeleteObject {
        key: cx.key(),
        version: version(head.query.get("versionId"))?,
        condition: write_condition(head)?,
        modified,
        len: head.parsed("x-amz-if-match-size")?,
    };
    let asked = delete_object::Request { bucket: cx.bucket(), object, bypass: locks::bypass(head)? };
    let Deleted { version, is_marker } = delete_object::run(cx.cell(), &cx.caller()?, asked).await?;
    let mut answer = Answer::empty(StatusCode::NO_CONTENT);
    if is_marker {
        answer = answer.with(DELETE_MARKER, "true");
    }
    Ok(match version {
        Some(version) => answer.with(VERSION_ID, version_id::show(version)),
        None => answer,
    })
}

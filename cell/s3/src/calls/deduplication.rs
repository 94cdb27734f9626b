//! Reads and sets whether a bucket deduplicates new objects. These calls are a Bulkhead extension of S3.

use super::shared::{bucket_settings, change_bucket};
use crate::{
    context::RequestContext,
    error::Error,
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::command::BucketChange;
use bulkhead_s3::Call;

const ROOT_ELEMENT: &str = "DeduplicationConfiguration";

/// GetBucketDeduplication.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    Ok(Reply::xml(write(bucket_settings(cx, Call::GetBucketDeduplication).await?.is_deduplication_enabled)))
}

/// PutBucketDeduplication. Existing objects do not change.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let enabled = read(&cx.buffered_body)?;
    change_bucket(cx, Call::PutBucketDeduplication, BucketChange::Deduplication { enabled }).await
}

pub(super) fn read(document: &[u8]) -> Result<bool, Error> {
    let configuration = Element::parse(document, ROOT_ELEMENT)?;
    configuration.reject_unknown_children(&["Status"])?;
    match configuration.child_text("Status")?.map(str::trim) {
        Some("Enabled") => Ok(true),
        Some("Disabled") => Ok(false),
        Some(_) | None => Err(malformed_xml("Status must be Enabled or Disabled")),
    }
}

pub(super) fn write(enabled: bool) -> String {
    XmlWriter::document(ROOT_ELEMENT, |xml| xml.text("Status", if enabled { "Enabled" } else { "Disabled" }))
}

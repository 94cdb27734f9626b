//! Reads and sets whether a bucket deduplicates new objects. These calls are a Bulkhead extension of S3.

use super::shared::{bucket_settings, change_bucket};
use crate::{
    context::Context,
    error::Error,
    reply::Reply,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::command::BucketChange;
use bulkhead_s3::Call;

const ROOT: &str = "DeduplicationConfiguration";

/// GetBucketDeduplication.
pub async fn get(cx: &mut Context) -> Result<Reply, Error> {
    Ok(Reply::document(write(bucket_settings(cx, Call::GetBucketDeduplication).await?.deduplicates)))
}

/// PutBucketDeduplication. Existing objects do not change.
pub async fn put(cx: &mut Context) -> Result<Reply, Error> {
    let enabled = read(&cx.document)?;
    change_bucket(cx, Call::PutBucketDeduplication, BucketChange::Deduplication { enabled }).await
}

pub(super) fn read(document: &[u8]) -> Result<bool, Error> {
    let configuration = Element::parse(document, ROOT)?;
    configuration.allow_only(&["Status"])?;
    match configuration.get("Status")?.map(str::trim) {
        Some("Enabled") => Ok(true),
        Some("Disabled") => Ok(false),
        Some(_) | None => Err(malformed("Status must be Enabled or Disabled")),
    }
}

pub(super) fn write(enabled: bool) -> String {
    Xml::document(ROOT, |xml| xml.text("Status", if enabled { "Enabled" } else { "Disabled" }))
}

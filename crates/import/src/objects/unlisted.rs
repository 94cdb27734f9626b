//! Finds the history of a key that the source's listing does not contain.

use super::{
    listing::{Listing, Side},
    source_bucket::{Presence, SourceBucket},
    version::{NULL_ID, Version, header, parse_http_date, unquote_etag},
};
use crate::{Error, Result, hidden_keys::HiddenVersion};
use bulkhead_model::{Timestamp, api::import::ObjectDetails};
use http::HeaderMap;

/// Returns the versions of a key, oldest first, or `None` if the key exists but its history is unknown.
///
/// MinIO lists most hidden keys if the prefix is exactly the key. The exceptions are names that `xl.meta` starts with,
/// such as `a/x`. Their history comes from `scanned`, the result of the scan of the drives.
pub async fn find_history(source: &SourceBucket, key: &str, scanned: &[HiddenVersion]) -> Result<Option<Vec<Version>>> {
    let listed = Listing::new(Side::Source(source, key)).take(key).await?;
    if listed.as_ref().is_none_or(|versions| !versions.is_empty()) {
        return Ok(listed);
    }

    let mut versions = Vec::new();
    for HiddenVersion { id, modified_at_nanos, .. } in scanned {
        let scanned_date = Timestamp(modified_at_nanos / 1_000_000);
        match source.find(key, Some(id)).await? {
            Presence::Object(headers) => versions.push(parse_object(id, scanned_date, &headers)?),
            Presence::Marker(_) => versions.push(Version::new(id.clone(), scanned_date, None)),
            Presence::CustomerEncrypted => {
                versions.push(Version::new(id.clone(), scanned_date, Some(ObjectDetails::default())));
            }
            Presence::Absent => {}
        }
    }

    // A write since the scan shows as another current version.
    let newest = versions.last();
    let is_complete = match source.find(key, None).await? {
        Presence::Object(headers) => {
            let id = header(&headers, "x-amz-version-id").unwrap_or(NULL_ID);
            newest.is_some_and(|newest| newest.id == id)
        }
        Presence::Marker(id) => newest.is_some_and(|newest| newest.id == id),
        Presence::CustomerEncrypted => newest.is_some_and(|newest| newest.object == Some(ObjectDetails::default())),
        Presence::Absent => newest.is_none_or(|newest| newest.object.is_none()),
    };

    Ok(is_complete.then_some(versions))
}

fn parse_object(id: &str, scanned_date: Timestamp, headers: &HeaderMap) -> Result<Version> {
    let parse = || {
        let size = header(headers, "content-length")?.parse().ok()?;
        let etag = unquote_etag(header(headers, "etag")?);
        let date = parse_http_date(header(headers, "last-modified")?)?;

        // The scan has the more precise date, unless the version has been overwritten since.
        let date = if date.unix_seconds() == scanned_date.unix_seconds() { scanned_date } else { date };
        Some(Version::new(id.into(), date, Some(ObjectDetails { size, etag, ..ObjectDetails::default() })))
    };

    parse().ok_or_else(|| Error::invalid_response("HEAD at the source", "the size, ETag or date is missing"))
}

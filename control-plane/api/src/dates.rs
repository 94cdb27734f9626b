//! Formats timestamps as text.

use bulkhead_model::Timestamp;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Formats a time in RFC 3339.
pub fn format_time(timestamp: Timestamp) -> String {
    let seconds = i64::try_from(timestamp.unix_seconds()).unwrap_or(i64::MAX);
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|time| time.format(&Rfc3339).ok());
    time.unwrap_or_else(|| format!("{} ms", timestamp.0))
}

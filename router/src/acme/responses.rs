//! Parses the responses of an ACME certificate authority that the `instant-acme` crate does not expose.

use crate::limits::ACME_RETRY_AFTER_MAX;
use anyhow::{Context as _, ensure};
use bulkhead_model::Timestamp;
use http::{HeaderMap, header};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::time::{Duration, SystemTime};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AcmeDirectory {
    pub new_account: String,
    pub renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalInfo {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: String,
    end: String,
}

/// Picks a time in the renewal window that an ACME Renewal Information (ARI) response suggests. The choice is derived
/// from the certificate's serial number, so that all routers pick the same time.
pub fn suggested_renewal_time(body: &[u8], serial: &str) -> anyhow::Result<Timestamp> {
    let info: RenewalInfo = serde_json::from_slice(body).context("the renewal information is malformed")?;
    let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339).map(|time| Timestamp::from(SystemTime::from(time)));
    let start = parse(&info.suggested_window.start)?;
    let end = parse(&info.suggested_window.end)?;
    ensure!(start < end, "the suggested renewal window is empty");
    let random = u64::from_be_bytes(Sha256::digest(serial)[..8].try_into()?);
    Ok(Timestamp(start.0 + random % (end.0 - start.0)))
}

/// The time in a valid `Retry-After` header, which holds either seconds or a date.
pub fn parse_retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Timestamp> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    let retry_time = match text.parse() {
        Ok(seconds) => now.plus(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(text).ok()?.into(),
    };
    Some(retry_time.min(now.plus(ACME_RETRY_AFTER_MAX)))
}

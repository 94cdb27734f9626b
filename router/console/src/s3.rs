//! `/api/s3`: passes a request that the browser has signed to the router's S3 handler.
//!
//! The path and query arrive in a header instead of the URL, for two reasons. Browsers would remove `..` from keys in a
//! URL. Also, links, frames and script tags cannot send the header, so they cannot load an object from the console's
//! origin.

use crate::{Request, error::ConsoleError, headers};
use axum::response::Response;
use bulkhead_router::console::S3Handler;
use bulkhead_service::http::RequestBody;
use http::{HeaderMap, HeaderValue, header, request::Parts, uri::PathAndQuery};

/// The `Host` value that the browser uses in its request signatures. It is fixed, so that proxies cannot affect it and
/// it is never mistaken for the host of a bucket or website.
pub const SIGNED_HOST: &str = "console.invalid";
const TARGET_HEADER: &str = "x-console-target";
const ALWAYS_FORWARDED_HEADERS: [&str; 4] = ["authorization", "content-length", "content-type", "user-agent"];

pub async fn forward(s3: &S3Handler, mut head: Parts, body: RequestBody) -> Result<Response, ConsoleError> {
    head.uri = request_target(&head.headers)?.into();
    head.headers = forwarded_headers(&head.headers);
    let mut response = s3(Request::from_parts(head, body)).await;
    *response.headers_mut() = headers::sanitize_forwarded_response(response.headers());
    Ok(response)
}

pub fn request_target(request_headers: &HeaderMap) -> Result<PathAndQuery, ConsoleError> {
    // Reject `#`, because the parser would drop the rest as a fragment, and the request would then apply to a different
    // key.
    Some(headers::value_or_empty(request_headers, TARGET_HEADER))
        .filter(|target| target.starts_with('/') && !target.contains('#'))
        .and_then(|target| target.parse().ok())
        .ok_or_else(|| {
            ConsoleError::invalid(format!("{TARGET_HEADER} must be a percent-encoded path such as /bucket/key?query"))
        })
}

/// Returns the signed headers and [`ALWAYS_FORWARDED_HEADERS`]. Other headers, which the browser added, are dropped.
/// Otherwise S3 would, for example, store the browser's `Cache-Control` with an uploaded object.
fn forwarded_headers(request_headers: &HeaderMap) -> HeaderMap {
    // The access key id comes first, and may contain spaces and non-ASCII characters.
    let authorization = request_headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes).unwrap_or_default();
    let authorization = String::from_utf8_lossy(authorization);
    let mut fields = authorization.rsplit([' ', ',']);
    let signed_headers = fields.find_map(|field| field.strip_prefix("SignedHeaders=")).unwrap_or_default();
    let names: Vec<&str> = signed_headers.split(';').chain(ALWAYS_FORWARDED_HEADERS).collect();
    let mut forwarded = headers::copy_by_name(request_headers, &names);
    forwarded.insert(header::HOST, HeaderValue::from_static(SIGNED_HOST));
    forwarded
}

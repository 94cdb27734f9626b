//! Serves the files of the `web` directory. The `bulkhead` executable embeds them and passes them to the console.

use crate::{error::ConsoleError, headers};
use axum::{body::Body, response::Response};
use bulkhead_router::console::Origin;
use http::{Method, StatusCode, header, request::Parts};

/// A file that the console serves, with its content in uncompressed and in gzip form.
pub struct Asset {
    /// The path below `/assets/`.
    pub path: &'static str,
    pub etag: &'static str,
    pub uncompressed: &'static [u8],
    pub gzip: &'static [u8],
}

pub fn serve(assets: &[Asset], path: &str, request: &Parts, s3_origin: &Origin) -> Result<Response, ConsoleError> {
    let asset = assets.iter().find(|asset| asset.path == path);
    let asset = asset.ok_or_else(|| ConsoleError::not_found("the console has no such file"))?;
    let response = Response::builder()
        .header(header::ETAG, asset.etag)
        // File names stay the same across upgrades, so browsers must revalidate.
        .header(header::CACHE_CONTROL, "no-cache")
        .header(header::VARY, "accept-encoding")
        .header(header::CONTENT_SECURITY_POLICY, headers::asset_security_policy(s3_origin));

    if headers::value_or_empty(&request.headers, header::IF_NONE_MATCH).contains(asset.etag) {
        return response.status(StatusCode::NOT_MODIFIED).body(Body::empty()).map_err(ConsoleError::internal);
    }

    let (response, content) = if accepts_gzip(headers::value_or_empty(&request.headers, header::ACCEPT_ENCODING)) {
        (response.header(header::CONTENT_ENCODING, "gzip"), asset.gzip)
    } else {
        (response, asset.uncompressed)
    };

    response
        .header(header::CONTENT_TYPE, content_type(path))
        .header(header::CONTENT_LENGTH, content.len())
        .body(if request.method == Method::HEAD { Body::empty() } else { content.into() })
        .map_err(ConsoleError::internal)
}

fn accepts_gzip(accept_encoding: &str) -> bool {
    accept_encoding.split(',').any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        coding.trim() == "gzip" && weight.trim().trim_start_matches("q=").parse().is_ok_and(|weight: f32| weight > 0.0)
    })
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        _ => "application/octet-stream",
    }
}

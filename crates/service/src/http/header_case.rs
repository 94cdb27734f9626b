//! Sets the capitalization of header names in HTTP/1.1 responses. S3 writes `ETag` and `Last-Modified`, and some
//! clients match them case-sensitively.
//!
//! hyper writes names in lower case, unless the response has a certain extension, which hyper normally uses to preserve
//! the case of a parsed message. The type of that extension is private, so this module obtains a value by making hyper
//! parse a message with the desired names.

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Extensions, Request, Response};
use http_body_util::Empty;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{convert::Infallible, io::Cursor, sync::OnceLock};

/// The headers that S3 does not write in lower case. All others, such as `x-amz-request-id`, are lower case.
const MIXED_CASE_HEADERS: [&str; 26] = [
    "Accept-Ranges",
    "Access-Control-Allow-Credentials",
    "Access-Control-Allow-Headers",
    "Access-Control-Allow-Methods",
    "Access-Control-Allow-Origin",
    "Access-Control-Expose-Headers",
    "Access-Control-Max-Age",
    "Allow",
    "Cache-Control",
    "Connection",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Language",
    "Content-Length",
    "Content-Range",
    "Content-Type",
    "Date",
    "ETag",
    "Expires",
    "Last-Modified",
    "Location",
    "Retry-After",
    "Server",
    "Transfer-Encoding",
    "Vary",
    "x-amz-server-side-encryption-customer-key-MD5",
];

/// Capitalizes a response's header names as S3 does. Has no effect on HTTP/2, where all names are lower case.
#[derive(Debug, Clone)]
pub struct HeaderCase(Extensions);

impl HeaderCase {
    pub fn for_s3() -> Self {
        let lines: String =
            MIXED_CASE_HEADERS.iter().map(|name| format!("{name}: {}\r\n", placeholder_value(name))).collect();
        let message = format!("GET / HTTP/1.1\r\n{lines}\r\n0\r\n\r\n");
        let extensions = OnceLock::new();
        let capture_extensions = service_fn(|request: Request<Incoming>| {
            extensions.get_or_init(|| request.extensions().clone());
            std::future::ready(Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())))
        });

        let io = TokioIo::new(tokio::io::join(Cursor::new(message), tokio::io::sink()));
        let connection = http1::Builder::new()
            .preserve_header_case(true)
            .header_read_timeout(None)
            .serve_connection(io, capture_extensions);

        // The future never has to wait, because the message is in memory.
        drop(connection.now_or_never());
        Self(extensions.into_inner().unwrap_or_default())
    }

    pub fn apply<B>(&self, mut response: Response<B>) -> Response<B> {
        response.extensions_mut().extend(self.0.clone());
        response
    }
}

/// Returns a value that hyper accepts for this header in a request.
fn placeholder_value(name: &str) -> &'static str {
    match name {
        "Content-Length" => "0",
        "Transfer-Encoding" => "chunked",
        _ => "-",
    }
}

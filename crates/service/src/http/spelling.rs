//! How answers over HTTP/1.1 spell the names of their headers. S3 writes `ETag` and `Last-Modified`, and some clients search for exactly that.
//!
//! hyper writes names in small letters, unless an answer has the extension in which hyper keeps the names of a message that it read. That
//! extension is private, so one is made here, by reading a message with the names as they are to be.

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Extensions, Request, Response};
use http_body_util::Empty;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{convert::Infallible, io::Cursor, sync::OnceLock};

/// The headers that S3 does not write in small letters, as `x-amz-request-id` is.
const NAMES: [&str; 26] = [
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

/// Spells the names of an answer's headers as S3 does. Has no effect on HTTP/2, where all names are in small letters.
#[derive(Debug, Clone)]
pub struct Spelling(Extensions);

impl Spelling {
    pub fn of_s3() -> Self {
        let lines: String = NAMES.iter().map(|name| format!("{name}: {}\r\n", value(name))).collect();
        let message = format!("GET / HTTP/1.1\r\n{lines}\r\n0\r\n\r\n");
        let read = OnceLock::new();
        let keep = service_fn(|request: Request<Incoming>| {
            read.get_or_init(|| request.extensions().clone());
            std::future::ready(Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())))
        });
        let io = TokioIo::new(tokio::io::join(Cursor::new(message), tokio::io::sink()));
        let reading =
            http1::Builder::new().preserve_header_case(true).header_read_timeout(None).serve_connection(io, keep);
        // Nothing in it waits: the message is in memory.
        drop(reading.now_or_never());
        Self(read.into_inner().unwrap_or_default())
    }

    pub fn apply<B>(&self, mut answer: Response<B>) -> Response<B> {
        answer.extensions_mut().extend(self.0.clone());
        answer
    }
}

/// A value that hyper accepts in a request.
fn value(name: &str) -> &'static str {
    match name {
        "Content-Length" => "0",
        "Transfer-Encoding" => "chunked",
        _ => "-",
    }
}

//! A raw HTTP request and its response, without S3 semantics.

use super::{
    body::Payload,
    outcome::{Outcome, ResponseError, try_outcome},
};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::time::Duration;

const UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH_UNRESERVED: &AsciiSet = &UNRESERVED.remove(b'/');

/// A request to one bucket or object, path style.
#[derive(Debug)]
pub struct RawRequest<'a> {
    /// The service named in the signature.
    pub service: &'static str,
    pub method: Method,
    /// Empty for requests that do not address a bucket, such as ListBuckets.
    pub bucket: &'a str,
    /// Empty for requests that do not address an object.
    pub key: &'a str,
    /// Sorted by name, as the signature requires.
    pub query: Vec<(&'static str, String)>,
    /// Header names are in lower case. Headers that begin with `x-amz-` are signed.
    pub headers: Vec<(&'static str, String)>,
    pub payload: Payload,
}

impl<'a> RawRequest<'a> {
    /// A request without query, headers or body.
    pub fn new(method: Method, bucket: &'a str, key: &'a str) -> Self {
        Self { service: "s3", method, bucket, key, query: Vec::new(), headers: Vec::new(), payload: Payload::Empty }
    }

    /// Adds a query parameter. Parameters must be added in the order of their names.
    pub fn with_query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.push((name, value.into()));
        self
    }

    /// Adds a header.
    pub fn with_header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sets the body.
    pub fn with_payload(mut self, payload: Payload) -> Self {
        self.payload = payload;
        self
    }

    /// The path, encoded as it is sent and signed.
    pub fn path(&self) -> String {
        match (self.bucket, self.key) {
            ("", _) => "/".to_owned(),
            (bucket, "") => format!("/{bucket}"),
            (bucket, key) => format!("/{bucket}/{}", utf8_percent_encode(key, PATH_UNRESERVED)),
        }
    }

    /// The query, encoded as it is sent and signed; empty when there is none.
    pub fn query_string(&self) -> String {
        debug_assert!(self.query.is_sorted(), "the query must be sorted for the signature: {:?}", self.query);
        let encode = |text| utf8_percent_encode(text, UNRESERVED);
        self.query.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect::<Vec<_>>().join("&")
    }
}

/// A successful response whose body has not been read yet.
#[derive(Debug)]
pub struct RawResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    body: Incoming,
    /// The longest wait for the next bytes.
    timeout: Duration,
}

impl RawResponse {
    pub(super) fn new(response: http::Response<Incoming>, timeout: Duration) -> Self {
        let (head, body) = response.into_parts();
        Self { status: head.status, headers: head.headers, body, timeout }
    }

    /// A header's value as text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The next bytes of the body; `None` at its end.
    pub async fn next_bytes(&mut self) -> Outcome<Option<Bytes>> {
        loop {
            match tokio::time::timeout(self.timeout, self.body.frame()).await {
                Err(_) => return Outcome::Unknown(ResponseError::TimedOut),
                Ok(None) => return Outcome::Ok(None),
                Ok(Some(Err(error))) => return Outcome::Unknown(ResponseError::Disconnected(error.to_string())),
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        return Outcome::Ok(Some(data));
                    }
                }
            }
        }
    }

    /// The whole body. More than `limit` bytes are an error.
    pub fn read_body(mut self, limit: usize) -> BoxFuture<'static, Outcome<Bytes>> {
        Box::pin(async move {
            let mut buffer = BytesMut::new();
            while let Some(data) = try_outcome!(self.next_bytes().await) {
                if buffer.len() + data.len() > limit {
                    return Outcome::Unknown(ResponseError::Malformed(format!("more than {limit} bytes")));
                }
                buffer.extend_from_slice(&data);
            }
            Outcome::Ok(buffer.freeze())
        })
    }
}

//! S3 object operations of the load test's client: PUT, GET, HEAD and DELETE.

use super::{
    body::Payload,
    outcome::{Outcome, Rejection, ResponseError, try_outcome},
    raw::{RawRequest, RawResponse},
    session::Session,
};
use crate::{
    limits::{FILL_WRITE_ATTEMPTS_MAX, POLL_INTERVAL, RESPONSE_BYTES_MAX},
    workload::{ObjectContent, content::ContentMismatch},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::future::BoxFuture;
use http::Method;
use quick_xml::escape::escape;
use sha2::{Digest as _, Sha256};
use std::ops::Range;

/// The metadata header that holds the version number from which the content was generated, so that a reader knows which
/// bytes to expect.
const CONTENT_VERSION_HEADER: &str = "x-amz-meta-version";

/// The precondition of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteCondition {
    Unconditional,
    /// `If-None-Match: *`
    IfAbsent,
    /// `If-Match`
    IfMatch(String),
}

/// A PUT of one object.
#[derive(Debug, Clone)]
pub struct PutRequest<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    pub content_version: u64,
    pub content: ObjectContent,
    pub condition: WriteCondition,
}

/// The response to a successful write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResponse {
    pub etag: String,
}

/// The response to a GET or HEAD: the object's headers, and the body, which has not been read yet.
#[derive(Debug)]
pub struct GetResponse {
    pub etag: String,
    /// The version of the generated content, from [`CONTENT_VERSION_HEADER`], if the writer set it. It is not an S3
    /// version id.
    pub content_version: Option<u64>,
    /// Length of the body in bytes.
    pub length: u64,
    response: RawResponse,
}

impl<'a> PutRequest<'a> {
    /// An unconditional PUT of `length` bytes, generated from the key and `content_version`.
    pub fn with_generated_content(bucket: &'a str, key: &'a str, content_version: u64, length: u64) -> Self {
        Self {
            bucket,
            key,
            content_version,
            content: ObjectContent::new(key, content_version, length),
            condition: WriteCondition::Unconditional,
        }
    }
}

impl WriteCondition {
    pub(super) fn add_header_to<'a>(&self, request: RawRequest<'a>) -> RawRequest<'a> {
        match self {
            Self::Unconditional => request,
            Self::IfAbsent => request.with_header("if-none-match", "*"),
            Self::IfMatch(etag) => request.with_header("if-match", etag.clone()),
        }
    }
}

impl Session {
    /// Writes one object in one request.
    pub fn put<'a>(&'a mut self, put: &'a PutRequest<'_>) -> BoxFuture<'a, Outcome<PutResponse>> {
        Box::pin(async move {
            let request = RawRequest::new(Method::PUT, put.bucket, put.key)
                .with_header(CONTENT_VERSION_HEADER, put.content_version.to_string())
                .with_payload(Payload::from_content(put.content));
            let response = try_outcome!(self.send(put.condition.add_header_to(request)).await);
            parse_put_response(&response)
        })
    }

    /// Writes an object unless it already exists. It is used to create the objects that a load test starts with.
    ///
    /// Retries while the service is overloaded, the outcome is unknown, or an earlier attempt is still running (`409`).
    /// The PUT uses `If-None-Match: *`, so an attempt that the server executes late cannot overwrite a newer version.
    /// It could, however, recreate an object that was deleted in the meantime.
    pub async fn ensure_object(
        &mut self,
        bucket: &str,
        key: &str,
        content_version: u64,
        content: ObjectContent,
    ) -> Outcome<()> {
        let put = PutRequest { bucket, key, content_version, content, condition: WriteCondition::IfAbsent };
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.put(&put).await {
                Outcome::Ok(_) | Outcome::Rejected(Rejection { status: 412, .. }) => return Outcome::Ok(()),
                Outcome::Rejected(rejection)
                    if rejection.had_no_effect() && !rejection.is_slow_down() && rejection.status != 409 =>
                {
                    return Outcome::Rejected(rejection);
                }
                outcome if attempts > FILL_WRITE_ATTEMPTS_MAX => return outcome.map(drop),
                Outcome::Rejected(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
            }
        }
    }

    /// Starts reading an object.
    pub fn get<'a>(&'a mut self, bucket: &'a str, key: &'a str) -> BoxFuture<'a, Outcome<GetResponse>> {
        Box::pin(self.read(RawRequest::new(Method::GET, bucket, key)))
    }

    /// Reads an object and compares it with `expected`, as [`GetResponse::verify`] does.
    pub async fn get_verified(
        &mut self,
        bucket: &str,
        key: &str,
        expected: ObjectContent,
    ) -> Outcome<Result<u64, ContentMismatch>> {
        let response = try_outcome!(self.get(bucket, key).await);
        response.verify(expected, 0).await
    }

    /// Starts reading the bytes of `range`.
    pub async fn get_range(&mut self, bucket: &str, key: &str, range: Range<u64>) -> Outcome<GetResponse> {
        let range_header = format!("bytes={}-{}", range.start, range.end.saturating_sub(1));
        self.read(RawRequest::new(Method::GET, bucket, key).with_header("range", range_header)).await
    }

    /// Reads an object's headers.
    pub fn head<'a>(&'a mut self, bucket: &'a str, key: &'a str) -> BoxFuture<'a, Outcome<GetResponse>> {
        Box::pin(self.read(RawRequest::new(Method::HEAD, bucket, key)))
    }

    async fn read(&mut self, request: RawRequest<'_>) -> Outcome<GetResponse> {
        let response = try_outcome!(self.send(request).await);
        let numeric_header = |name| response.header(name).and_then(|text| text.parse().ok());
        let (Some(etag), Some(length)) = (response.header("etag"), numeric_header("content-length")) else {
            let reason = "a read was answered without ETag or Content-Length";
            return Outcome::Unknown(ResponseError::Malformed(reason.into()));
        };

        let content_version = numeric_header(CONTENT_VERSION_HEADER);
        Outcome::Ok(GetResponse { etag: etag.to_owned(), content_version, length, response })
    }

    /// Deletes an object. Deleting a missing object succeeds.
    pub fn delete<'a>(&'a mut self, bucket: &'a str, key: &'a str) -> BoxFuture<'a, Outcome<()>> {
        Box::pin(async move { self.send(RawRequest::new(Method::DELETE, bucket, key)).await.map(|_| ()) })
    }

    /// Deletes up to 1,000 objects in one request. Returns how many could not be deleted.
    pub async fn delete_objects(&mut self, bucket: &str, keys: &[String]) -> Outcome<usize> {
        let objects = keys.iter().map(|key| format!("<Object><Key>{}</Key></Object>", escape(key)));
        let body = format!("<Delete><Quiet>true</Quiet>{}</Delete>", objects.collect::<String>());
        // S3 requires a checksum for this call.
        let request = RawRequest::new(Method::POST, bucket, "")
            .with_query("delete", "")
            .with_header("x-amz-checksum-sha256", STANDARD.encode(Sha256::digest(&body)))
            .with_payload(Payload::Bytes(body.into()));

        let body = self.send_and_read_body(request, RESPONSE_BYTES_MAX).await;
        // With `Quiet`, only failures are listed.
        body.map(|body| String::from_utf8_lossy(&body).matches("<Error>").count())
    }
}

impl GetResponse {
    /// Reads the body to its end and compares it with `expected` from `offset` on. Returns the number of bytes or the
    /// first mismatch.
    pub fn verify(
        mut self,
        expected: ObjectContent,
        offset: u64,
    ) -> BoxFuture<'static, Outcome<Result<u64, ContentMismatch>>> {
        Box::pin(async move {
            // Except for range reads, compare with the expected length. Content-Length would not reveal a truncated
            // object, because it matches the truncated body.
            let length = if self.response.header("content-range").is_some() { self.length } else { expected.len() };
            let mut received_bytes = 0;
            while let Some(data) = try_outcome!(self.response.next_bytes().await) {
                if let Err(mismatch) = expected.check(offset + received_bytes, &data) {
                    return Outcome::Ok(Err(mismatch));
                }
                received_bytes += data.len() as u64;
            }

            if received_bytes != length {
                return Outcome::Ok(Err(ContentMismatch::Length { expected: length, received: received_bytes }));
            }
            Outcome::Ok(Ok(received_bytes))
        })
    }
}

pub(super) fn parse_put_response(response: &RawResponse) -> Outcome<PutResponse> {
    match response.header("etag") {
        Some(etag) => Outcome::Ok(PutResponse { etag: etag.to_owned() }),
        None => Outcome::Unknown(ResponseError::Malformed("a write was answered without an ETag".into())),
    }
}

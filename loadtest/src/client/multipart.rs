//! Multipart uploads.

use super::{
    body::Payload,
    object::{PutResponse, WriteCondition, parse_put_response},
    outcome::Outcome,
    raw::RawRequest,
    session::Session,
};
use crate::{limits::SHORT_RESPONSE_BYTES_MAX, workload::ObjectContent};
use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use std::{fmt::Write as _, ops::Range};

/// A multipart upload in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MultipartUpload {
    pub bucket: String,
    pub key: String,
    pub id: String,
}

/// A stored part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub number: u32,
    pub etag: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreateUploadResponse {
    upload_id: String,
}

#[derive(Deserialize)]
struct CompleteUploadResponse {
    #[serde(rename = "ETag")]
    etag: String,
}

impl Session {
    /// Starts a multipart upload. `content_version` is the number from which the content is generated, not an S3
    /// version id. It is stored in the object's metadata, so that a reader knows which bytes to expect.
    pub async fn create_upload(&mut self, bucket: &str, key: &str, content_version: u64) -> Outcome<MultipartUpload> {
        let request = RawRequest::new(Method::POST, bucket, key)
            .with_query("uploads", "")
            .with_header("x-amz-meta-version", content_version.to_string());
        let outcome = self
            .send_and_parse_xml::<CreateUploadResponse>("CreateMultipartUpload", request, SHORT_RESPONSE_BYTES_MAX)
            .await;
        outcome.map(|response| MultipartUpload { bucket: bucket.into(), key: key.into(), id: response.upload_id })
    }

    /// Stores the bytes `range` of `content` as part `number`.
    pub async fn upload_part(
        &mut self,
        upload: &MultipartUpload,
        number: u32,
        content: ObjectContent,
        range: Range<u64>,
    ) -> Outcome<Part> {
        let request = RawRequest::new(Method::PUT, &upload.bucket, &upload.key)
            .with_query("partNumber", number.to_string())
            .with_query("uploadId", upload.id.clone())
            .with_payload(Payload::Generated { content, from: range.start, to: range.end });
        let response = self.send(request).await.and_then(async |response| parse_put_response(&response)).await;
        response.map(|put_response| Part { number, etag: put_response.etag })
    }

    /// Completes the upload with these parts, in order.
    pub async fn complete_upload(
        &mut self,
        upload: &MultipartUpload,
        parts: &[Part],
        condition: &WriteCondition,
    ) -> Outcome<PutResponse> {
        let mut body = String::from("<CompleteMultipartUpload>");
        for Part { number, etag } in parts {
            write!(body, "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
                .expect("writing to a String cannot fail");
        }

        body.push_str("</CompleteMultipartUpload>");
        let request = RawRequest::new(Method::POST, &upload.bucket, &upload.key)
            .with_query("uploadId", upload.id.clone())
            .with_payload(Payload::Bytes(Bytes::from(body)));
        let request = condition.add_header_to(request);

        // A completion may return status 200 and then report an error. Only a document with an ETag is a success.
        let outcome = self
            .send_and_parse_xml::<CompleteUploadResponse>("CompleteMultipartUpload", request, SHORT_RESPONSE_BYTES_MAX)
            .await;
        outcome.map(|response| PutResponse { etag: response.etag })
    }

    /// Aborts the upload.
    pub async fn abort_upload(&mut self, upload: &MultipartUpload) -> Outcome<()> {
        let request =
            RawRequest::new(Method::DELETE, &upload.bucket, &upload.key).with_query("uploadId", upload.id.clone());
        self.send(request).await.map(|_| ())
    }
}

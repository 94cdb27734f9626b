//! Handles the S3 PostObject call, which uploads a file from an HTML form.

use super::put_object::parse_attributes;
use crate::{
    body::object_body,
    body_declaration::BodyDeclaration,
    context::RequestContext,
    encryption,
    error::{Code, Error},
    head::RequestHead,
    headers::{content_headers, with_version_headers},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_ops::{
    body::{BodyError, BodyStream},
    etag, put_object,
};
use bulkhead_model::headers;
use futures::{StreamExt as _, stream};
use http::{StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::ops::RangeInclusive;

const URL_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let missing_form_error =
        || Error::new(Code::PreconditionFailed, "Bucket POST must be of the enclosure-type multipart/form-data");
    let file_constraints =
        cx.form.as_ref().ok_or_else(missing_form_error)?.check_policy(&cx.bucket(), cx.node().env.clock.wall_time())?;
    let body_declaration = BodyDeclaration::from_headers(&cx.head)?.with_default_checksum();
    let mut body = object_body(cx.body.take(), cx.traffic_meter()?, body_declaration, None)?;
    body.stream = enforce_size_range(body.stream, file_constraints.allowed_size_range);

    let headers = content_headers(&cx.head)?;
    let attributes = parse_attributes(cx)?;
    let write_condition = Default::default();
    let encryption = encryption::parse_requested_encryption(&cx.head)?;
    let request = put_object::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        headers,
        condition: write_condition,
        attributes,
        encryption,
        body,
    };
    let result = put_object::run(cx.node(), &cx.caller()?, request).await?;
    let etag = format!("\"{}\"", etag::format(&result.etag));

    let reply = encryption::with_encryption_headers(
        success_reply(cx, &etag).with_header(header::ETAG, etag),
        result.encryption.as_ref(),
        &cx.head,
    );

    Ok(with_version_headers(reply, result.version, result.expiry.as_ref()))
}

/// Builds the response that the form requests: a redirect, or a status code with or without an XML body.
fn success_reply(cx: &RequestContext, etag: &str) -> Reply {
    let field = |name| cx.form.as_ref().and_then(|form| form.get(name)).filter(|text| !text.is_empty());
    if let Some(url) = field("success_action_redirect").or(field("redirect")) {
        let separator = if url.contains('?') { '&' } else { '?' };
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let url = format!("{url}{separator}bucket={}&key={}&etag={}", cx.bucket(), encode(&cx.key()), encode(etag));
        return Reply::empty(StatusCode::SEE_OTHER).with_header(header::LOCATION, url);
    }

    let location = object_url(&cx.head);
    let reply = match field("success_action_status") {
        Some("200") => Reply::empty(StatusCode::OK),
        Some("201") => {
            let document = XmlWriter::document_in_namespace("PostResponse", None, |xml| {
                xml.text("Location", &location);
                xml.text("Bucket", &cx.bucket());
                xml.text("Key", &cx.key());
                xml.text("ETag", etag);
            });
            Reply { status: StatusCode::CREATED, ..Reply::xml(document) }
        }
        // As in S3, an unrecognized value also results in `204`.
        Some(_) | None => Reply::empty(StatusCode::NO_CONTENT),
    };

    reply.with_header(header::LOCATION, location)
}

/// Returns the object's URL, using the host name from the request.
fn object_url(head: &RequestHead) -> String {
    let scheme = if head.headers.contains_key(headers::TLS_VERSION) { "https" } else { "http" };
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let bucket = head.address.bucket.as_deref().filter(|_| !head.bucket_is_in_host);
    let key = utf8_percent_encode(head.address.key.as_deref().unwrap_or_default(), URL_ENCODE_SET);
    let path = bucket.map_or_else(|| key.to_string(), |bucket| format!("{bucket}/{key}"));
    format!("{scheme}://{host}/{path}")
}

/// Wraps the body so that it fails if the file is smaller or larger than the form's POST policy allows. The file's
/// length is not known until it has been read.
fn enforce_size_range(body: BodyStream, allowed_size_range: RangeInclusive<u64>) -> BodyStream {
    Box::pin(stream::unfold(Some((body, 0)), move |state| {
        let allowed_size_range = allowed_size_range.clone();
        async move {
            let (mut body, received_bytes) = state?;
            match body.next().await {
                Some(Ok(bytes)) if received_bytes + bytes.len() as u64 > *allowed_size_range.end() => {
                    Some((Err(BodyError::TooLarge { max: *allowed_size_range.end() }), None))
                }
                Some(Ok(bytes)) => {
                    let received_bytes = received_bytes + bytes.len() as u64;
                    Some((Ok(bytes), Some((body, received_bytes))))
                }
                Some(Err(error)) => Some((Err(error), None)),
                None if received_bytes < *allowed_size_range.start() => {
                    Some((Err(BodyError::TooSmall { min: *allowed_size_range.start() }), None))
                }
                None => None,
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[tokio::test]
    async fn file_size_must_be_within_policy_range() {
        for (file_len, allowed_size_range, expected) in [
            (4, 4..=4, Ok(4)),
            (0, 0..=4, Ok(0)),
            (5, 0..=4, Err(BodyError::TooLarge { max: 4 })),
            (3, 4..=9, Err(BodyError::TooSmall { min: 4 })),
        ] {
            let body = stream::iter((0..file_len).map(|_| Ok(Bytes::from_static(b"x"))));
            let result: Result<Vec<Bytes>, BodyError> =
                enforce_size_range(Box::pin(body), allowed_size_range).collect::<Vec<_>>().await.into_iter().collect();
            assert_eq!(result.map(|frames| frames.len()), expected);
        }
    }
}

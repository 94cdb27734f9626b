//! Copies from a bucket that another cell serves.
//!
//! The router sends the client's request to both cells. The source cell responds with the object, and the router
//! forwards the object as the body of the request to the target cell. Each cell verifies the client's signature and
//! authorizes the request independently.

use super::{
    body_declaration::BodyDeclaration,
    calls::{self, parse_copy_source_header},
    context::RequestContext,
    encryption::{CUSTOMER_KEY_HEADERS, SOURCE_CUSTOMER_KEY_HEADERS, WRITE_ONLY_SSE_HEADERS},
    error::{Code, Error},
    head::{RequestHead, invalid_header},
    reply::Reply,
};
use bulkhead_cell_ops::{body::Body, version_id};
use bulkhead_model::headers::{COPY_SOURCE_PREFIX, CROSS_CELL_COPY};
use bulkhead_s3::{BucketAndKey, Call, Query};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Whether a request performs the source side or the target side of a copy between cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrossCellCopySide {
    Source,
    /// `len` is the length of the body that the router added. The client signed a request without a body.
    Target {
        len: u64,
    },
}

impl CrossCellCopySide {
    /// Parses the router's copy header. For the target side, resets `Content-Length` to the zero that the client sent.
    ///
    /// # Errors
    /// Fails if the header has an unknown value.
    pub fn parse_and_reset_content_length(head: &mut RequestHead) -> Result<Option<Self>, Error> {
        match head.header_text(CROSS_CELL_COPY)? {
            None => Ok(None),
            Some("source") => Ok(Some(Self::Source)),
            Some("target") => {
                let len = head.parse_header("content-length")?.unwrap_or(0);
                head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
                Ok(Some(Self::Target { len }))
            }
            Some(_) => Err(invalid_header(CROSS_CELL_COPY)),
        }
    }
}

/// Maps each copy header that describes the source to the equivalent header of a plain read.
const SOURCE_HEADER_MAP: [(&str, &str); 9] = [
    ("x-amz-copy-source-if-match", "if-match"),
    ("x-amz-copy-source-if-none-match", "if-none-match"),
    ("x-amz-copy-source-if-modified-since", "if-modified-since"),
    ("x-amz-copy-source-if-unmodified-since", "if-unmodified-since"),
    ("x-amz-copy-source-range", "range"),
    ("x-amz-source-expected-bucket-owner", "x-amz-expected-bucket-owner"),
    (SOURCE_CUSTOMER_KEY_HEADERS.algorithm, CUSTOMER_KEY_HEADERS.algorithm),
    (SOURCE_CUSTOMER_KEY_HEADERS.key, CUSTOMER_KEY_HEADERS.key),
    (SOURCE_CUSTOMER_KEY_HEADERS.md5, CUSTOMER_KEY_HEADERS.md5),
];

/// Rewrites the head of a copy request into a GET request for the source object.
pub fn rewrite_as_source_read(head: &mut RequestHead) -> Result<(), Error> {
    let (bucket, key, version) = parse_copy_source_header(head.header_text("x-amz-copy-source")?.unwrap_or_default())?;
    head.method = Method::GET;
    head.address = BucketAndKey { bucket: Some(bucket), key: Some(key) };

    let query = version.map(|version| format!("versionId={}", version_id::format(version)));
    head.query = Query::parse(&query.unwrap_or_default());
    for write_only_header in WRITE_ONLY_SSE_HEADERS {
        head.headers.remove(write_only_header);
    }

    for (copy_header, read_header) in SOURCE_HEADER_MAP {
        match head.headers.remove(copy_header) {
            Some(value) => drop(head.headers.insert(read_header, value)),
            None => drop(head.headers.remove(read_header)),
        }
    }

    Ok(())
}

/// Responds with the source object, and with its tags if they are copied too.
pub async fn serve_copy_source(cx: &mut RequestContext) -> Result<Reply, Error> {
    let reply = calls::dispatch(Call::GetObject, cx).await.map_err(|error| match error.code {
        Code::NotModified => Code::PreconditionFailed.into(),
        _ => error,
    })?;

    let replaces_tags =
        cx.head.header_text("x-amz-tagging-directive")?.is_some_and(|text| text.eq_ignore_ascii_case("REPLACE"));
    // If the object has tags to copy, authorize their lookup as a GetObjectTagging call, so that the copy fails if the
    // caller may not read them. The GetObject response would silently omit them.
    if replaces_tags || calls::head_object_for_call(cx, Call::GetObject).await?.metadata.attributes.tags.is_empty() {
        return Ok(reply);
    }

    let tags = calls::head_object_for_call(cx, Call::GetObjectTagging).await?.metadata.attributes.tags;
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let pairs: Vec<_> = tags.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect();
    Ok(reply.with_header(HeaderName::from_static("x-amz-tagging"), pairs.join("&")))
}

/// Extracts the source cell's response headers, which the router has added to the request under names that start with
/// `COPY_SOURCE_PREFIX`.
pub fn source_response_head(head: &RequestHead) -> RequestHead {
    let strip_prefix =
        |name: &HeaderName| name.as_str().strip_prefix(COPY_SOURCE_PREFIX).and_then(|name| name.parse().ok());
    let headers: HeaderMap =
        head.headers.iter().filter_map(|(name, value)| Some((strip_prefix(name)?, value.clone()))).collect();
    RequestHead {
        method: head.method.clone(),
        uri: head.uri.clone(),
        address: BucketAndKey::default(),
        bucket_is_in_host: false,
        is_minio_admin: false,
        query: Query::default(),
        headers,
    }
}

/// Returns the source object's data, which arrives as the request body.
pub fn source_body(cx: &mut RequestContext, len: u64) -> Result<Body, Error> {
    let mut body_head = source_response_head(&cx.head);
    body_head.headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, HeaderValue::from(len))]);
    cx.chunk_verification = None;
    cx.take_object_body(BodyDeclaration::from_headers(&body_head)?.with_default_checksum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    #[test]
    fn copy_request_is_rewritten_as_source_read() {
        let mut copy_head = test_head(
            "PUT",
            "/to/k?partNumber=1&uploadId=2",
            &[
                ("x-amz-copy-source", "/from/a%20b?versionId=null"),
                ("x-amz-copy-source-range", "bytes=0-9"),
                ("x-amz-expected-bucket-owner", "of the target"),
                ("if-none-match", "*"),
            ],
        );

        rewrite_as_source_read(&mut copy_head).expect("valid");
        assert_eq!(copy_head.address, BucketAndKey { bucket: Some("from".into()), key: Some("a b".into()) });
        assert_eq!((copy_head.query.get("versionId"), copy_head.query.get("partNumber")), (Some("null"), None));

        let text = |name| copy_head.header_text(name).expect("the header is valid text");
        assert_eq!(
            (text("range"), text("x-amz-expected-bucket-owner"), text("if-none-match")),
            (Some("bytes=0-9"), None, None)
        );
    }

    #[test]
    fn target_side_resets_content_length_to_signed_zero() {
        let mut copy_head = test_head(
            "PUT",
            "/to/k",
            &[(CROSS_CELL_COPY, "target"), ("content-length", "7"), ("x-bulkhead-source-etag", "e")],
        );
        assert_eq!(
            CrossCellCopySide::parse_and_reset_content_length(&mut copy_head).expect("valid"),
            Some(CrossCellCopySide::Target { len: 7 })
        );
        assert_eq!(copy_head.header_text("content-length").expect("text"), Some("0"));
        assert_eq!(source_response_head(&copy_head).header_text("etag").expect("text"), Some("e"));
        assert!(
            CrossCellCopySide::parse_and_reset_content_length(&mut test_head(
                "PUT",
                "/to/k",
                &[(CROSS_CELL_COPY, "both")]
            ))
            .is_err()
        );
    }
}

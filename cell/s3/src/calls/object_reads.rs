//! Parses the request and builds the response for GetObject and HeadObject. Also looks up an object's metadata for
//! other calls.

use super::shared::{parse_etags, parse_part_number, parse_version_id};
use crate::{
    context::RequestContext,
    encryption,
    error::{Code, Error},
    head::RequestHead,
    headers::{OptionalHeaders, object_headers},
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_index::{command::Rejection, date::parse_http_date, version::VersionAttributes};
use bulkhead_cell_ops::{
    OpError,
    conditions::{IfRange, ReadConditions},
    get_object, head_object,
    range::RangeSpec,
    read::ObjectMetadata,
};
use bulkhead_s3::Call;
use bytes::Bytes;
use http::{StatusCode, header};
use std::ops::Range;

/// Parses the bucket, key, version, range, part number and conditions of a read.
pub fn parse_read_request(cx: &RequestContext) -> Result<get_object::Request, Error> {
    let head = &cx.head;
    let version = parse_version_id(head.query.get("versionId"))?;
    let part_number = head.query.get("partNumber").map(parse_part_number).transpose()?;
    let range = head.headers.get(header::RANGE).and_then(|value| parse_range(value.to_str().ok()?));
    if range.is_some() && part_number.is_some() {
        let message = "Cannot specify both Range header and partNumber query parameter";
        return Err(Error::new(Code::InvalidRequest, message));
    }

    let parse_date = |name| head.header_text(name).map(|text| text.and_then(parse_http_date));
    let conditions = ReadConditions {
        if_match: parse_etags(head, "if-match", false)?,
        if_none_match: parse_etags(head, "if-none-match", true)?,
        if_modified_since: parse_date("if-modified-since")?,
        if_unmodified_since: parse_date("if-unmodified-since")?,
        if_range: match parse_date("if-range")? {
            Some(since) => Some(IfRange::Unmodified(since)),
            None => parse_etags(head, "if-range", false)?.map(IfRange::Etag),
        },
    };

    let customer_key = encryption::CUSTOMER_KEY_HEADERS.parse_key(head)?;
    Ok(get_object::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        version,
        range,
        part_number,
        conditions,
        customer_key,
    })
}

/// Parses a single byte range. Returns `None` if the header is malformed or has several ranges. In that case the whole
/// object is sent, as HTTP allows.
pub(super) fn parse_range(text: &str) -> Option<RangeSpec> {
    let (unit, range) = text.split_once('=')?;
    let (first, last) = range.trim().split_once('-').filter(|_| unit.trim().eq_ignore_ascii_case("bytes"))?;
    let parse_offset =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok()).flatten();
    match (first, last) {
        ("", last) => Some(RangeSpec::Suffix { len: parse_offset(last)? }),
        (first, "") => Some(RangeSpec::From { first: parse_offset(first)? }),
        (first, last) => {
            let first = parse_offset(first)?;
            let last = parse_offset(last)?;
            (first <= last).then_some(RangeSpec::Span { first, last })
        }
    }
}

/// The object to return in the response, with or without its data.
pub struct ReadResult {
    pub metadata: ObjectMetadata,
    /// The byte range that is returned. Set only if the response is partial.
    pub range: Option<Range<u64>>,
    pub len: u64,
    pub content: ReplyContent,
}

impl ReadResult {
    pub fn into_reply(self, request_head: &RequestHead) -> Result<Reply, Error> {
        let is_part_request = request_head.query.has("partNumber");
        let is_checksum_requested =
            request_head.header_text("x-amz-checksum-mode")?.is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED"));

        // Clients verify the body against the checksum, so send it only if the body is the whole object or one whole
        // part.
        let optional_headers = OptionalHeaders {
            include_checksum: is_checksum_requested && (self.len == self.metadata.len || is_part_request),
            is_part_request,
        };

        let headers = object_headers(&self.metadata, optional_headers, request_head)?;
        let reply = Reply { status: StatusCode::OK, headers, content: self.content };
        let reply = reply.with_header(header::CONTENT_LENGTH, self.len.to_string());
        let Some(range) = self.range.filter(|range| !range.is_empty()) else { return Ok(reply) };
        let content_range = format!("bytes {}-{}/{}", range.start, range.end - 1, self.metadata.len);
        Ok(Reply { status: StatusCode::PARTIAL_CONTENT, ..reply.with_header(header::CONTENT_RANGE, content_range) })
    }
}

/// Looks up the metadata of the request's object, for calls that read one of its settings.
pub async fn object_metadata(cx: &RequestContext) -> Result<head_object::Response, Error> {
    head_object_for_call(cx, cx.call()?).await
}

/// Looks up the metadata of the request's object, authorizing the lookup as `call` instead of the request's own call.
pub async fn head_object_for_call(cx: &RequestContext, call: Call) -> Result<head_object::Response, Error> {
    let version = parse_version_id(cx.head.query.get("versionId"))?;
    let request = get_object::Request { bucket: cx.bucket(), key: cx.key(), version, ..Default::default() };
    match head_object::run_for_call(cx.node(), &cx.caller()?, call, request).await {
        Ok(response) => Ok(response),
        // Report a delete marker as if the request had specified its version id, even if the marker is the current
        // version.
        Err(OpError::Rejected(Rejection::IsDeleteMarker { version, .. })) => {
            Err(OpError::from(Rejection::IsDeleteMarker { version, is_current: false }).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the attributes of the request's object, including its retention and legal hold. Fails if Object Lock is not
/// enabled on the bucket.
pub async fn object_lock_attributes(cx: &RequestContext) -> Result<VersionAttributes, Error> {
    let object = object_metadata(cx).await?;
    if object.bucket.mode.object_lock.is_none() {
        return Err(OpError::from(Rejection::ObjectLockNotEnabled).into());
    }
    Ok(object.metadata.attributes)
}

/// An empty body.
pub fn empty_content() -> ReplyContent {
    ReplyContent::Buffered(Bytes::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;
    use bulkhead_cell_index::record::{Checksum, ChecksumAlgorithm, ChecksumKind, ContentHeaders, Etag};
    use bulkhead_model::Timestamp;

    #[test]
    fn only_a_single_valid_byte_range_is_parsed() {
        for (text, expected) in [
            ("bytes=0-4", Some(RangeSpec::Span { first: 0, last: 4 })),
            ("Bytes=3-", Some(RangeSpec::From { first: 3 })),
            ("bytes=-5", Some(RangeSpec::Suffix { len: 5 })),
            ("bytes=4-3", None),
            ("bytes=0-1,3-4", None),
            ("bytes=+1-2", None),
            ("bytes=-", None),
            ("lines=0-1", None),
            ("0-1", None),
        ] {
            assert_eq!(parse_range(text), expected, "{text}");
        }
    }

    fn build_reply(range: Option<Range<u64>>, len: u64, checksum_mode: &str) -> Reply {
        let checksum =
            Checksum { algorithm: ChecksumAlgorithm::Crc32, kind: ChecksumKind::FullObject, value: vec![0, 0, 0, 1] };
        let metadata = ObjectMetadata {
            replication_status: None,
            len: 10,
            etag: Etag { md5: [1; 16], part_count: None },
            modified_at: Timestamp(0),
            checksum: Some(checksum),
            headers: ContentHeaders::default(),
            part_count: None,
            version: None,
            attributes: VersionAttributes::default(),
            expiry: None,
            encryption: None,
        };

        let request_head = test_head("GET", "/b/k", &[("x-amz-checksum-mode", checksum_mode)]);
        ReadResult { metadata, range, len, content: empty_content() }.into_reply(&request_head).expect("valid")
    }

    #[test]
    fn full_read_returns_200_with_checksum_if_requested() {
        for (mode, expected) in [("enabled", true), ("ENABLED", true), ("other", false)] {
            let reply = build_reply(None, 10, mode);
            assert_eq!((reply.status, reply.headers[header::CONTENT_LENGTH].as_bytes()), (StatusCode::OK, &b"10"[..]));
            assert_eq!(reply.headers.contains_key("x-amz-checksum-crc32"), expected, "{mode}");
            assert!(!reply.headers.contains_key(header::CONTENT_RANGE));
        }
    }

    #[test]
    fn range_read_returns_206_without_object_checksum() {
        let reply = build_reply(Some(2..5), 3, "ENABLED");
        assert_eq!(reply.status, StatusCode::PARTIAL_CONTENT);
        assert_eq!(reply.headers[header::CONTENT_RANGE], "bytes 2-4/10");
        assert!(!reply.headers.contains_key("x-amz-checksum-crc32"));
    }
}

//! Shared by GetObject and HeadObject: parses the request, and builds the response.

use super::shared::{etags, part_number, version};
use crate::{
    answer::{Answer, Content},
    context::Context,
    encryption,
    error::{Code, Error},
    head::Head,
    headers::{OptionalHeaders, object_headers},
};
use bulkhead_cell_index::{command::Refusal, date::parse_http, version::Marks};
use bulkhead_cell_ops::{
    OpError,
    conditions::{IfRange, ReadConditions},
    get_object, head_object,
    range::RangeSpec,
    read::ObjectHead,
};
use bulkhead_s3::Call;
use bytes::Bytes;
use http::{StatusCode, header};
use std::ops::Range;

/// Parses the address, range, part number and conditions.
pub fn asked(cx: &Context) -> Result<get_object::Request, Error> {
    let head = &cx.head;
    let version = version(head.query.get("versionId"))?;
    let part_number = head.query.get("partNumber").map(part_number).transpose()?;
    let range = head.headers.get(header::RANGE).and_then(|value| range(value.to_str().ok()?));
    if range.is_some() && part_number.is_some() {
        let message = "Cannot specify both Range header and partNumber query parameter";
        return Err(Error::new(Code::InvalidRequest, message));
    }
    let date = |name| head.text(name).map(|text| text.and_then(parse_http));
    let conditions = ReadConditions {
        if_match: etags(head, "if-match", false)?,
        if_none_match: etags(head, "if-none-match", true)?,
        if_modified_since: date("if-modified-since")?,
        if_unmodified_since: date("if-unmodified-since")?,
        if_range: match date("if-range")? {
            Some(since) => Some(IfRange::Unmodified(since)),
            None => etags(head, "if-range", false)?.map(IfRange::Etag),
        },
    };
    let customer_key = encryption::CUSTOMER.read(head)?;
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

/// Parses a single byte range. `None` if there are several or it is malformed: the whole object is sent then, as HTTP allows.
pub(super) fn range(text: &str) -> Option<RangeSpec> {
    let (unit, range) = text.split_once('=')?;
    let (first, last) = range.trim().split_once('-').filter(|_| unit.trim().eq_ignore_ascii_case("bytes"))?;
    let number =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok()).flatten();
    match (first, last) {
        ("", last) => Some(RangeSpec::Suffix { len: number(last)? }),
        (first, "") => Some(RangeSpec::From { first: number(first)? }),
        (first, last) => {
            let first = number(first)?;
            let last = number(last)?;
            (first <= last).then_some(RangeSpec::Span { first, last })
        }
    }
}

/// The object to answer with, with or without its bytes.
pub struct Found {
    pub object: ObjectHead,
    /// Set if the response is partial.
    pub range: Option<Range<u64>>,
    pub len: u64,
    pub content: Content,
}

impl Found {
    pub fn answer(self, request: &Head) -> Result<Answer, Error> {
        let part = request.query.has("partNumber");
        let mode = request.text("x-amz-checksum-mode")?.is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED"));
        // Clients verify the body with the checksum, so it must cover exactly the body.
        let wanted = OptionalHeaders { checksum: mode && (self.len == self.object.len || part), part };
        let headers = object_headers(&self.object, wanted, request)?;
        let answer = Answer { status: StatusCode::OK, headers, content: self.content };
        let answer = answer.with(header::CONTENT_LENGTH, http::HeaderValue::from(self.len));
        let Some(range) = self.range.filter(|range| !range.is_empty()) else { return Ok(answer) };
        let text = format!("bytes {}-{}/{}", range.start, range.end - 1, self.object.len);
        Ok(Answer { status: StatusCode::PARTIAL_CONTENT, ..answer.with(header::CONTENT_RANGE, text) })
    }
}

/// The request's object without its bytes. For calls that read a setting of it.
pub async fn object(cx: &Context) -> Result<head_object::Response, Error> {
    object_for(cx, cx.call()?).await
}

/// The same for another call than the request's.
pub async fn object_for(cx: &Context, call: Call) -> Result<head_object::Response, Error> {
    let version = version(cx.head.query.get("versionId"))?;
    let asked = get_object::Request { bucket: cx.bucket(), key: cx.key(), version, ..Default::default() };
    match head_object::look(cx.cell(), &cx.caller()?, call, asked).await {
        Ok(found) => Ok(found),
        // A delete marker has no settings, also if it is not named.
        Err(OpError::Refused(Refusal::IsMarker { version, .. })) => {
            Err(OpError::from(Refusal::IsMarker { version, is_current: false }).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// The locks of the request's object, if its bucket has object lock.
pub async fn locked_object(cx: &Context) -> Result<Marks, Error> {
    let object = object(cx).await?;
    if object.bucket.mode.object_lock.is_none() {
        return Err(OpError::from(Refusal::NoObjectLock).into());
    }
    Ok(object.head.marks)
}

/// An empty body.
pub fn nothing() -> Content {
    Content::Whole(Bytes::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;
    use bulkhead_cell_index::record::{Checksum, ChecksumAlgorithm, ChecksumKind, ContentHeaders, Etag};
    use bulkhead_model::Timestamp;

    #[test]
    fn one_range_counts_and_everything_else_is_ignored() {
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
            assert_eq!(range(text), expected, "{text}");
        }
    }

    fn answer(range: Option<Range<u64>>, len: u64, mode: &str) -> Answer {
        let checksum =
            Checksum { algorithm: ChecksumAlgorithm::Crc32, kind: ChecksumKind::FullObject, value: vec![0, 0, 0, 1] };
        let object = ObjectHead {
            replication: None,
            len: 10,
            etag: Etag { md5: [1; 16], parts: None },
            modified: Timestamp(0),
            checksum: Some(checksum),
            headers: ContentHeaders::default(),
            parts: None,
            version: None,
            marks: Marks::default(),
            expiry: None,
            encryption: None,
        };
        let request = head("GET", "/b/k", &[("x-amz-checksum-mode", mode)]);
        Found { object, range, len, content: nothing() }.answer(&request).expect("valid")
    }

    #[test]
    fn a_whole_object_is_200_with_its_checksum_if_that_is_wanted() {
        for (mode, expected) in [("enabled", true), ("ENABLED", true), ("other", false)] {
            let answer = answer(None, 10, mode);
            assert_eq!(
                (answer.status, answer.headers[header::CONTENT_LENGTH].as_bytes()),
                (StatusCode::OK, &b"10"[..])
            );
            assert_eq!(answer.headers.contains_key("x-amz-checksum-crc32"), expected, "{mode}");
            assert!(!answer.headers.contains_key(header::CONTENT_RANGE));
        }
    }

    #[test]
    fn a_range_is_206_and_says_which_without_the_checksum_of_the_whole() {
        let answer = answer(Some(2..5), 3, "ENABLED");
        assert_eq!(answer.status, StatusCode::PARTIAL_CONTENT);
        assert_eq!(answer.headers[header::CONTENT_RANGE], "bytes 2-4/10");
        assert!(!answer.headers.contains_key("x-amz-checksum-crc32"));
    }
}

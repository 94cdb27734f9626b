//! The headers that clients store with an object, and those that describe an object in a response.

use super::{
    answer::Answer,
    calls::locks::mode_name,
    encryption,
    error::{Code, Error},
    head::Head,
    stated::CHECKSUM,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::{
    date::{document_date, http_date},
    record::{Checksum, ChecksumKind, ContentHeaders},
    storage_class::StorageClass,
    version::{Marks, VersionId, VersionName},
};
use bulkhead_cell_ops::{
    checksum, etag,
    read::{Expiry, ObjectHead},
    version_id,
};
use bulkhead_model::Timestamp;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::borrow::Cow;

const USER: &str = "x-amz-meta-";
/// S3's content type for an object that was stored without one.
const DEFAULT_TYPE: &str = "binary/octet-stream";
pub const WEBSITE_REDIRECT: &str = "x-amz-website-redirect-location";
const STORAGE_CLASS: &str = "x-amz-storage-class";
/// Objects of archival classes appear as restored until 2100. Clients expect a date, although nothing expires.
pub const RESTORED_UNTIL: Timestamp = Timestamp(4_102_444_800_000);
const CHECKSUM_TYPE: HeaderName = HeaderName::from_static("x-amz-checksum-type");
pub const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
pub const DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");
const EXPIRATION: HeaderName = HeaderName::from_static("x-amz-expiration");
const PARTS_COUNT: HeaderName = HeaderName::from_static("x-amz-mp-parts-count");

/// Query parameters of a GET or HEAD that replace a header of the response. S3 allows them in signed requests, which all are here.
const OVERRIDES: [(&str, HeaderName); 6] = [
    ("response-cache-control", header::CACHE_CONTROL),
    ("response-content-disposition", header::CONTENT_DISPOSITION),
    ("response-content-encoding", header::CONTENT_ENCODING),
    ("response-content-language", header::CONTENT_LANGUAGE),
    ("response-content-type", header::CONTENT_TYPE),
    ("response-expires", header::EXPIRES),
];

/// The headers to store with an object.
///
/// # Errors
/// When a header is repeated or is not text, or the storage class is unknown.
pub fn content_headers(head: &Head) -> Result<ContentHeaders, Error> {
    let owned = |name: &'static str| head.text(name).map(|value| value.map(str::to_owned));
    // These may hold any UTF-8, such as a file name.
    let utf8 = |name: &'static str| {
        let text = head.headers.get(name).map(|value| std::str::from_utf8(value.as_bytes()));
        text.map(|text| text.map(str::to_owned).map_err(|_| not_text(name))).transpose()
    };
    let headers = ContentHeaders {
        content_type: owned("content-type")?,
        content_encoding: stored_encoding(&head.headers)?,
        content_language: owned("content-language")?,
        content_disposition: utf8("content-disposition")?,
        cache_control: owned("cache-control")?,
        expires: utf8("expires")?,
        website_redirect_location: owned(WEBSITE_REDIRECT)?,
        user: user_metadata(&head.headers)?,
    };
    Ok(headers.with_class(storage_class(head)?))
}

/// The storage class of a request. `STANDARD` is the default, and is accepted in lower case too.
///
/// # Errors
/// `InvalidStorageClass`.
pub fn storage_class(head: &Head) -> Result<StorageClass, Error> {
    let name = head.text(STORAGE_CLASS)?.filter(|name| !name.eq_ignore_ascii_case("STANDARD"));
    name.map_or(Ok(StorageClass::Standard), class_named)
}

/// # Errors
/// `InvalidStorageClass`.
pub fn class_named(name: &str) -> Result<StorageClass, Error> {
    StorageClass::named(name).ok_or_else(|| {
        let known = StorageClass::ALL.map(StorageClass::name).join(", ");
        Error::new(Code::InvalidStorageClass, format!("The storage class is not valid. Use one of {known}."))
    })
}

/// The encoding without `aws-chunked`, which concerns only the transfer. The SDKs for Java and Go send that in a header line of its own.
fn stored_encoding(headers: &HeaderMap) -> Result<Option<String>, Error> {
    let mut kept = Vec::new();
    for value in headers.get_all(header::CONTENT_ENCODING) {
        let codings = value.to_str().map_err(|_| not_text("content-encoding"))?.split(',').map(str::trim);
        kept.extend(codings.filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked")));
    }
    Ok((!kept.is_empty()).then(|| kept.join(",")))
}

fn user_metadata(headers: &HeaderMap) -> Result<Vec<(String, String)>, Error> {
    let mut user = Vec::new();
    for name in headers.keys() {
        let Some(key) = name.as_str().strip_prefix(USER).filter(|key| !key.is_empty()) else { continue };
        let values: Result<Vec<&str>, _> =
            headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes())).collect();
        let values = values.map_err(|_| not_text(name.as_str()))?;
        user.push((key.to_owned(), values.join(",")));
    }
    user.sort_unstable();
    Ok(user)
}

fn not_text(name: &str) -> Error {
    Error::new(Code::InvalidArgument, format!("The header {name} is not UTF-8."))
}

/// Encodes metadata that is not ASCII like mail headers (RFC 2047), as S3 does.
fn mail_safe(value: &str) -> Cow<'_, str> {
    if value.is_ascii() { value.into() } else { format!("=?UTF-8?B?{}?=", BASE64.encode(value)).into() }
}

/// The optional headers that a request asks for.
#[derive(Debug, Clone, Copy, Default)]
pub struct OptionalHeaders {
    /// `x-amz-checksum-mode: ENABLED`, and the body is exactly what the checksum covers.
    pub checksum: bool,
    /// `?partNumber=`
    pub part: bool,
}

/// The headers of a response to GET or HEAD, except its length and range.
///
/// # Errors
/// When an override in the query is not a valid header value.
pub fn object_headers(object: &ObjectHead, wanted: OptionalHeaders, request: &Head) -> Result<HeaderMap, Error> {
    let mut map = HeaderMap::with_capacity(16);
    map.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    put(&mut map, header::ETAG, &format!("\"{}\"", etag::show(&object.etag)))?;
    put(&mut map, header::LAST_MODIFIED, &http_date(object.modified))?;
    let stored = &object.headers;
    put(&mut map, header::CONTENT_TYPE, stored.content_type.as_deref().unwrap_or(DEFAULT_TYPE))?;
    for (name, value) in [
        (header::CONTENT_ENCODING, &stored.content_encoding),
        (header::CONTENT_LANGUAGE, &stored.content_language),
        (header::CONTENT_DISPOSITION, &stored.content_disposition),
        (header::CACHE_CONTROL, &stored.cache_control),
        (header::EXPIRES, &stored.expires),
        (HeaderName::from_static(WEBSITE_REDIRECT), &stored.website_redirect_location),
    ] {
        if let Some(value) = value {
            put(&mut map, name, value)?;
        }
    }
    if stored.class() != StorageClass::Standard {
        put(&mut map, HeaderName::from_static(STORAGE_CLASS), stored.class().name())?;
    }
    if stored.class().is_archival() {
        let status = format!(r#"ongoing-request="false", expiry-date="{}""#, http_date(RESTORED_UNTIL));
        put(&mut map, HeaderName::from_static("x-amz-restore"), &status)?;
    }
    for (key, value) in stored.user_metadata() {
        let name = HeaderName::try_from(format!("{USER}{key}")).map_err(|_| not_text(key))?;
        put(&mut map, name, &mail_safe(value))?;
    }
    if let Some(parts) = object.parts.filter(|_| wanted.part) {
        map.insert(PARTS_COUNT, parts.into());
    }
    if let Some(checksum) = object.checksum.as_ref().filter(|_| wanted.checksum) {
        put_checksum(&mut map, checksum, object.parts.filter(|_| !wanted.part))?;
        map.insert(CHECKSUM_TYPE, HeaderValue::from_static(kind_name(checksum.kind)));
    }
    put_marks(&mut map, &object.marks)?;
    encryption::put(&mut map, object.encryption.as_ref(), request);
    if let Some(version) = object.version {
        put(&mut map, VERSION_ID, &version_id::show(version))?;
    }
    if let Some(status) = object.replication {
        put(&mut map, HeaderName::from_static("x-amz-replication-status"), status.name())?;
    }
    if let Some(expiry) = &object.expiry {
        put(&mut map, EXPIRATION, &expiration(expiry))?;
    }
    for (parameter, header) in OVERRIDES {
        if let Some(value) = request.query.get(parameter) {
            put(&mut map, header, value)?;
        }
    }
    Ok(map)
}

/// Adds the headers for tags and locks.
fn put_marks(map: &mut HeaderMap, marks: &Marks) -> Result<(), Error> {
    if !marks.tags.is_empty() {
        map.insert(HeaderName::from_static("x-amz-tagging-count"), marks.tags.len().into());
    }
    if let Some(retention) = marks.retention {
        put(map, HeaderName::from_static("x-amz-object-lock-mode"), mode_name(retention.mode))?;
        let until = document_date(retention.until);
        put(map, HeaderName::from_static("x-amz-object-lock-retain-until-date"), &until)?;
    }
    if marks.legal_hold {
        put(map, HeaderName::from_static("x-amz-object-lock-legal-hold"), "ON")?;
    }
    Ok(())
}

/// The headers of a write's response that name the new version and when it expires.
pub fn written(mut answer: Answer, version: Option<VersionId>, expiry: Option<&Expiry>) -> Answer {
    if let Some(version) = version {
        answer = answer.with(VERSION_ID, version_id::show(VersionName::Id(version)));
    }
    match expiry {
        Some(expiry) => answer.with(EXPIRATION, expiration(expiry)),
        None => answer,
    }
}

fn expiration(expiry: &Expiry) -> String {
    format!(
        "expiry-date=\"{}\", rule-id=\"{}\"",
        http_date(expiry.at),
        percent_encoding::utf8_percent_encode(&expiry.rule, RULE_ID)
    )
}

/// Rule ids may have any characters, but a header only some.
const RULE_ID: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'"').add(b'%');

/// Adds the header for a checksum, but not `x-amz-checksum-type`.
///
/// # Errors
/// Never: base64 is a header value.
pub fn put_checksum(map: &mut HeaderMap, checksum: &Checksum, parts: Option<u32>) -> Result<(), Error> {
    let name = format!("{CHECKSUM}{}", checksum::name(checksum.algorithm).to_ascii_lowercase());
    let name = HeaderName::try_from(name).map_err(|_| Code::InternalError)?;
    put(map, name, &checksum_text(checksum, parts))
}

/// A checksum in base64. `parts` is appended to a composite one, as `-<parts>`.
pub fn checksum_text(value: &Checksum, parts: Option<u32>) -> String {
    let text = BASE64.encode(&value.value);
    match (value.kind, parts) {
        (ChecksumKind::Composite, Some(parts)) => format!("{text}-{parts}"),
        (ChecksumKind::Composite | ChecksumKind::FullObject, _) => text,
    }
}

/// A kind's name in headers and documents.
pub fn kind_name(kind: ChecksumKind) -> &'static str {
    match kind {
        ChecksumKind::FullObject => "FULL_OBJECT",
        ChecksumKind::Composite => "COMPOSITE",
    }
}

fn put(map: &mut HeaderMap, name: HeaderName, value: &str) -> Result<(), Error> {
    let value = HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| Error::new(Code::InvalidArgument, format!("The value for {name} is not a valid header.")))?;
    map.insert(name, value);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head as request;
    use bulkhead_cell_index::record::{ChecksumAlgorithm, Etag};

    fn value(text: &'static str) -> HeaderValue {
        HeaderValue::from_static(text)
    }

    fn head(headers: ContentHeaders) -> ObjectHead {
        let checksum =
            Checksum { algorithm: ChecksumAlgorithm::Crc32, kind: ChecksumKind::Composite, value: vec![0, 0, 0, 1] };
        let etag = Etag { md5: [0xab; 16], parts: Some(2) };
        ObjectHead {
            replication: None,
            len: 5,
            etag,
            modified: Timestamp(784_111_777_000),
            checksum: Some(checksum),
            headers,
            parts: Some(2),
            version: None,
            marks: Marks::default(),
            expiry: None,
            encryption: None,
        }
    }

    fn answer(head: &ObjectHead, wanted: OptionalHeaders, uri: &'static str) -> HeaderMap {
        object_headers(head, wanted, &request("GET", uri, &[])).expect("valid")
    }

    #[test]
    fn what_is_stored_comes_back() {
        let sent = request(
            "PUT",
            "/b/k",
            &[
                ("content-type", "text/plain"),
                ("content-encoding", "aws-chunked,gzip"),
                ("content-language", "de"),
                ("content-disposition", "attachment"),
                ("cache-control", "no-cache"),
                ("expires", "tomorrow"),
                ("x-amz-website-redirect-location", "/other"),
                ("x-amz-meta-b", "2"),
                ("x-amz-meta-a", "1"),
            ],
        );
        let stored = content_headers(&sent).expect("text");
        assert_eq!(stored.content_encoding.as_deref(), Some("gzip"));
        assert_eq!(stored.user, [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())]);
        let answer = answer(&head(stored), OptionalHeaders::default(), "/b/k");
        for name in sent.headers.keys().filter(|name| ![header::CONTENT_ENCODING, header::HOST].contains(name)) {
            assert_eq!(answer.get(name), sent.headers.get(name), "{name}");
        }
        assert_eq!(answer[header::LAST_MODIFIED], "Sun, 06 Nov 1994 08:49:37 GMT");
        assert!(!answer.contains_key("x-amz-checksum-crc32") && !answer.contains_key(PARTS_COUNT));
    }

    #[test]
    fn aws_chunked_may_have_a_header_line_of_its_own() {
        let mut head = request("PUT", "/b/k", &[("content-encoding", "gzip")]);
        head.headers.append("content-encoding", HeaderValue::from_static("aws-chunked"));
        assert_eq!(content_headers(&head).expect("text").content_encoding.as_deref(), Some("gzip"));
    }

    #[test]
    fn aws_chunked_alone_is_no_encoding() {
        assert_eq!(
            content_headers(&request("PUT", "/b/k", &[("content-encoding", "aws-chunked")]))
                .expect("text")
                .content_encoding,
            None
        );
    }

    #[test]
    fn metadata_beyond_ascii_comes_back_as_in_a_mail() {
        let stored =
            content_headers(&request("PUT", "/b/k", &[("x-amz-meta-name", "Müller"), ("x-amz-meta-a", "b c")]));
        let answer = answer(&head(stored.expect("text")), OptionalHeaders::default(), "/b/k");
        assert_eq!(answer["x-amz-meta-name"], "=?UTF-8?B?TcO8bGxlcg==?=");
        assert_eq!(answer["x-amz-meta-a"], "b c");
    }

    #[test]
    fn a_checksum_and_the_number_of_parts_are_told_when_asked_for() {
        let head = head(ContentHeaders::default());
        let whole = answer(&head, OptionalHeaders { checksum: true, part: false }, "/b/k");
        assert_eq!(
            (&whole["x-amz-checksum-crc32"], &whole[CHECKSUM_TYPE]),
            (&value("AAAAAQ==-2"), &value("COMPOSITE"))
        );
        let part = answer(&head, OptionalHeaders { checksum: true, part: true }, "/b/k?partNumber=1");
        assert_eq!((&part["x-amz-checksum-crc32"], &part[PARTS_COUNT]), (&value("AAAAAQ=="), &value("2")));
    }

    #[test]
    fn the_query_overrides_headers_of_the_answer() {
        let answer = answer(
            &head(ContentHeaders::default()),
            OptionalHeaders::default(),
            "/b/k?response-content-type=text%2Fhtml&response-expires=never",
        );
        assert_eq!((&answer[header::CONTENT_TYPE], &answer[header::EXPIRES]), (&value("text/html"), &value("never")));
        let bad = object_headers(
            &head(ContentHeaders::default()),
            OptionalHeaders::default(),
            &request("GET", "/b/k?response-content-type=a%0Ab", &[]),
        );
        assert!(bad.is_err());
    }
}

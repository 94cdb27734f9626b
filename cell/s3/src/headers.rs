//! The headers that clients store with an object, and those that describe an object in a response.

use super::{
    body_declaration::CHECKSUM_HEADER_PREFIX,
    calls::locks::mode_name,
    encryption,
    error::{Code, Error},
    head::RequestHead,
    reply::Reply,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::{
    date::{http_date, xml_date},
    record::{Checksum, ChecksumKind, ContentHeaders},
    storage_class::StorageClass,
    version::{ClientVersionId, VersionAttributes, VersionId},
};
use bulkhead_cell_ops::{
    change_object::REPORTED_RESTORE_EXPIRY,
    checksum, etag,
    read::{LifecycleExpiry, ObjectMetadata},
    version_id,
};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::borrow::Cow;

const USER_METADATA_PREFIX: &str = "x-amz-meta-";
pub const WEBSITE_REDIRECT: &str = "x-amz-website-redirect-location";
const STORAGE_CLASS: &str = "x-amz-storage-class";
const CHECKSUM_TYPE: HeaderName = HeaderName::from_static("x-amz-checksum-type");
pub const VERSION_ID_HEADER: HeaderName = HeaderName::from_static("x-amz-version-id");
pub const DELETE_MARKER_HEADER: HeaderName = HeaderName::from_static("x-amz-delete-marker");
const EXPIRATION: HeaderName = HeaderName::from_static("x-amz-expiration");
const PARTS_COUNT: HeaderName = HeaderName::from_static("x-amz-mp-parts-count");

/// Query parameters of a GET or HEAD that replace a response header. As in S3, they are allowed only in signed
/// requests.
const RESPONSE_OVERRIDES: [(&str, HeaderName); 6] = [
    ("response-cache-control", header::CACHE_CONTROL),
    ("response-content-disposition", header::CONTENT_DISPOSITION),
    ("response-content-encoding", header::CONTENT_ENCODING),
    ("response-content-language", header::CONTENT_LANGUAGE),
    ("response-content-type", header::CONTENT_TYPE),
    ("response-expires", header::EXPIRES),
];

/// Returns the headers to store with an object.
///
/// # Errors
/// Fails if a header is repeated or is not text, or if the storage class is unknown.
pub fn content_headers(head: &RequestHead) -> Result<ContentHeaders, Error> {
    let ascii_header = |name: &'static str| head.header_text(name).map(|value| value.map(str::to_owned));
    // Some headers may hold any UTF-8, such as a file name.
    let utf8_header = |name: &'static str| {
        let text = head.headers.get(name).map(|value| std::str::from_utf8(value.as_bytes()));
        text.map(|text| text.map(str::to_owned).map_err(|_| not_utf8_error(name))).transpose()
    };

    let headers = ContentHeaders {
        content_type: ascii_header("content-type")?,
        content_encoding: content_encoding_to_store(&head.headers)?,
        content_language: ascii_header("content-language")?,
        content_disposition: utf8_header("content-disposition")?,
        cache_control: ascii_header("cache-control")?,
        expires: utf8_header("expires")?,
        website_redirect_location: ascii_header(WEBSITE_REDIRECT)?,
        metadata_entries: user_metadata(&head.headers)?,
    };

    Ok(headers.with_storage_class(storage_class(head)?))
}

/// Returns the storage class of a request. `STANDARD` is the default, and is accepted in lower case too.
///
/// # Errors
/// Fails with `InvalidStorageClass` if the class is unknown.
pub fn storage_class(head: &RequestHead) -> Result<StorageClass, Error> {
    let name = head.header_text(STORAGE_CLASS)?.filter(|name| !name.eq_ignore_ascii_case("STANDARD"));
    name.map_or(Ok(StorageClass::Standard), parse_storage_class)
}

/// # Errors
/// Fails with `InvalidStorageClass` if the class is unknown.
pub fn parse_storage_class(name: &str) -> Result<StorageClass, Error> {
    StorageClass::from_name(name).ok_or_else(|| {
        let valid_names = StorageClass::ALL.map(StorageClass::name).join(", ");
        Error::new(Code::InvalidStorageClass, format!("The storage class is not valid. Use one of {valid_names}."))
    })
}

/// Returns the content encoding without `aws-chunked`, which applies only to the transfer. All header lines are read,
/// because the Java and Go SDKs send `aws-chunked` in a separate one.
fn content_encoding_to_store(headers: &HeaderMap) -> Result<Option<String>, Error> {
    let mut encodings = Vec::new();
    for value in headers.get_all(header::CONTENT_ENCODING) {
        let codings = value.to_str().map_err(|_| not_utf8_error("content-encoding"))?.split(',').map(str::trim);
        encodings.extend(codings.filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked")));
    }
    Ok((!encodings.is_empty()).then(|| encodings.join(",")))
}

fn user_metadata(headers: &HeaderMap) -> Result<Vec<(String, String)>, Error> {
    let mut metadata = Vec::new();
    for name in headers.keys() {
        let Some(key) = name.as_str().strip_prefix(USER_METADATA_PREFIX).filter(|key| !key.is_empty()) else {
            continue;
        };
        let values: Result<Vec<&str>, _> =
            headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes())).collect();
        let values = values.map_err(|_| not_utf8_error(name.as_str()))?;
        metadata.push((key.to_owned(), values.join(",")));
    }

    metadata.sort_unstable();
    Ok(metadata)
}

fn not_utf8_error(name: &str) -> Error {
    Error::new(Code::InvalidArgument, format!("The header {name} is not UTF-8."))
}

/// Encodes a non-ASCII metadata value as specified by RFC 2047 for mail headers, as S3 does.
fn encode_rfc2047(value: &str) -> Cow<'_, str> {
    if value.is_ascii() { value.into() } else { format!("=?UTF-8?B?{}?=", BASE64.encode(value)).into() }
}

/// The optional headers that a request asks for.
#[derive(Debug, Clone, Copy, Default)]
pub struct OptionalHeaders {
    /// Set if the request has `x-amz-checksum-mode: ENABLED` and the checksum covers exactly the response body.
    pub include_checksum: bool,
    /// Set if the request has a `partNumber` parameter.
    pub is_part_request: bool,
}

/// Returns the headers of a response to GET or HEAD, except its length and range.
///
/// # Errors
/// Fails if an override in the query is not a valid header value.
pub fn object_headers(
    metadata: &ObjectMetadata,
    optional_headers: OptionalHeaders,
    request_head: &RequestHead,
) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::with_capacity(16);
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    insert_header(&mut headers, header::ETAG, &format!("\"{}\"", etag::format(&metadata.etag)))?;
    insert_header(&mut headers, header::LAST_MODIFIED, &http_date(metadata.modified_at))?;

    let stored_headers = &metadata.headers;
    for (name, value) in self::stored_headers(stored_headers) {
        insert_header(&mut headers, name, value)?;
    }

    if stored_headers.storage_class().is_archival() {
        let status = format!(r#"ongoing-request="false", expiry-date="{}""#, http_date(REPORTED_RESTORE_EXPIRY));
        insert_header(&mut headers, HeaderName::from_static("x-amz-restore"), &status)?;
    }

    for (key, value) in stored_headers.user_metadata() {
        let name = HeaderName::try_from(format!("{USER_METADATA_PREFIX}{key}")).map_err(|_| not_utf8_error(key))?;
        insert_header(&mut headers, name, &encode_rfc2047(value))?;
    }

    if let Some(part_count) = metadata.part_count.filter(|_| optional_headers.is_part_request) {
        headers.insert(PARTS_COUNT, part_count.into());
    }

    if let Some(checksum) = metadata.checksum.as_ref().filter(|_| optional_headers.include_checksum) {
        insert_checksum_header(
            &mut headers,
            checksum,
            metadata.part_count.filter(|_| !optional_headers.is_part_request),
        )?;
        headers.insert(CHECKSUM_TYPE, HeaderValue::from_static(checksum_type_name(checksum.kind)));
    }

    insert_attribute_headers(&mut headers, &metadata.attributes)?;
    encryption::insert_headers(&mut headers, metadata.encryption.as_ref(), request_head);
    if let Some(version) = metadata.version {
        insert_header(&mut headers, VERSION_ID_HEADER, &version_id::format(version))?;
    }
    if let Some(status) = metadata.replication_status {
        insert_header(&mut headers, HeaderName::from_static("x-amz-replication-status"), status.name())?;
    }
    if let Some(expiry) = &metadata.expiry {
        insert_header(&mut headers, EXPIRATION, &expiration_header_value(expiry))?;
    }

    for (parameter, header) in RESPONSE_OVERRIDES {
        if let Some(value) = request_head.query.get(parameter) {
            insert_header(&mut headers, header, value)?;
        }
    }

    Ok(headers)
}

/// Adds the headers for tags, retention and legal hold.
fn insert_attribute_headers(headers: &mut HeaderMap, attributes: &VersionAttributes) -> Result<(), Error> {
    if !attributes.tags.is_empty() {
        headers.insert(HeaderName::from_static("x-amz-tagging-count"), attributes.tags.len().into());
    }

    if let Some(retention) = attributes.retention {
        insert_header(headers, HeaderName::from_static("x-amz-object-lock-mode"), mode_name(retention.mode))?;
        let until = xml_date(retention.until);
        insert_header(headers, HeaderName::from_static("x-amz-object-lock-retain-until-date"), &until)?;
    }

    if attributes.has_legal_hold {
        insert_header(headers, HeaderName::from_static("x-amz-object-lock-legal-hold"), "ON")?;
    }
    Ok(())
}

/// Returns the headers that were stored with an object, except for its user metadata.
pub fn stored_headers(headers: &ContentHeaders) -> impl Iterator<Item = (HeaderName, &str)> {
    let storage_class = Some(headers.storage_class()).filter(|class| *class != StorageClass::Standard);
    [
        (header::CONTENT_TYPE, Some(headers.content_type_or_default())),
        (header::CONTENT_ENCODING, headers.content_encoding.as_deref()),
        (header::CONTENT_LANGUAGE, headers.content_language.as_deref()),
        (header::CONTENT_DISPOSITION, headers.content_disposition.as_deref()),
        (header::CACHE_CONTROL, headers.cache_control.as_deref()),
        (header::EXPIRES, headers.expires.as_deref()),
        (HeaderName::from_static(WEBSITE_REDIRECT), headers.website_redirect_location.as_deref()),
        (HeaderName::from_static(STORAGE_CLASS), storage_class.map(StorageClass::name)),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name, value?)))
}

/// Adds the new version's id and expiry to the response to a write.
pub fn with_version_headers(mut reply: Reply, version: Option<VersionId>, expiry: Option<&LifecycleExpiry>) -> Reply {
    if let Some(version) = version {
        reply = reply.with_header(VERSION_ID_HEADER, version_id::format(ClientVersionId::Id(version)));
    }
    match expiry {
        Some(expiry) => reply.with_header(EXPIRATION, expiration_header_value(expiry)),
        None => reply,
    }
}

fn expiration_header_value(expiry: &LifecycleExpiry) -> String {
    format!(
        "expiry-date=\"{}\", rule-id=\"{}\"",
        http_date(expiry.expires_at),
        percent_encoding::utf8_percent_encode(&expiry.rule_id, RULE_ID_ENCODE_SET)
    )
}

/// The characters to escape in a rule id. Rule ids may contain characters that headers do not allow.
const RULE_ID_ENCODE_SET: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'"').add(b'%');

/// Adds the header for a checksum, but not `x-amz-checksum-type`.
///
/// # Errors
/// Does not fail in practice, because base64 text is always a valid header value.
pub fn insert_checksum_header(
    headers: &mut HeaderMap,
    checksum: &Checksum,
    part_count: Option<u32>,
) -> Result<(), Error> {
    let name = format!("{CHECKSUM_HEADER_PREFIX}{}", checksum::algorithm_name(checksum.algorithm).to_ascii_lowercase());
    let name = HeaderName::try_from(name).map_err(|_| Code::InternalError)?;
    insert_header(headers, name, &checksum_text(checksum, part_count))
}

/// Formats a checksum in base64. A composite checksum gets the suffix `-<part_count>`.
pub fn checksum_text(checksum: &Checksum, part_count: Option<u32>) -> String {
    let text = BASE64.encode(&checksum.value);
    match (checksum.kind, part_count) {
        (ChecksumKind::Composite, Some(part_count)) => format!("{text}-{part_count}"),
        (ChecksumKind::Composite | ChecksumKind::FullObject, _) => text,
    }
}

/// Returns the name of a checksum type in headers and documents.
pub fn checksum_type_name(kind: ChecksumKind) -> &'static str {
    match kind {
        ChecksumKind::FullObject => "FULL_OBJECT",
        ChecksumKind::Composite => "COMPOSITE",
    }
}

fn insert_header(headers: &mut HeaderMap, name: HeaderName, value: &str) -> Result<(), Error> {
    let value = HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| Error::new(Code::InvalidArgument, format!("The value for {name} is not a valid header.")))?;
    headers.insert(name, value);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head as request_head;
    use bulkhead_cell_index::record::{ChecksumAlgorithm, Etag};

    fn value(text: &'static str) -> HeaderValue {
        HeaderValue::from_static(text)
    }

    fn object_metadata(headers: ContentHeaders) -> ObjectMetadata {
        let checksum =
            Checksum { algorithm: ChecksumAlgorithm::Crc32, kind: ChecksumKind::Composite, value: vec![0, 0, 0, 1] };
        let etag = Etag { md5: [0xab; 16], part_count: Some(2) };
        ObjectMetadata {
            replication_status: None,
            len: 5,
            etag,
            modified_at: bulkhead_model::Timestamp(784_111_777_000),
            checksum: Some(checksum),
            headers,
            part_count: Some(2),
            version: None,
            attributes: VersionAttributes::default(),
            expiry: None,
            encryption: None,
        }
    }

    fn response_headers(object: &ObjectMetadata, optional_headers: OptionalHeaders, uri: &'static str) -> HeaderMap {
        object_headers(object, optional_headers, &request_head("GET", uri, &[])).expect("valid")
    }

    #[test]
    fn stored_headers_round_trip() {
        let put_request = request_head(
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

        let stored_headers = content_headers(&put_request).expect("the headers are valid");
        assert_eq!(stored_headers.content_encoding.as_deref(), Some("gzip"));
        assert_eq!(
            stored_headers.metadata_entries,
            [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())]
        );

        let returned_headers = response_headers(&object_metadata(stored_headers), OptionalHeaders::default(), "/b/k");
        for name in put_request.headers.keys().filter(|name| ![header::CONTENT_ENCODING, header::HOST].contains(name)) {
            assert_eq!(returned_headers.get(name), put_request.headers.get(name), "{name}");
        }

        assert_eq!(returned_headers[header::LAST_MODIFIED], "Sun, 06 Nov 1994 08:49:37 GMT");
        assert!(!returned_headers.contains_key("x-amz-checksum-crc32") && !returned_headers.contains_key(PARTS_COUNT));
    }

    #[test]
    fn aws_chunked_is_removed_from_separate_header_line() {
        let mut head = request_head("PUT", "/b/k", &[("content-encoding", "gzip")]);
        head.headers.append("content-encoding", HeaderValue::from_static("aws-chunked"));
        assert_eq!(content_headers(&head).expect("the headers are valid").content_encoding.as_deref(), Some("gzip"));
    }

    #[test]
    fn aws_chunked_alone_stores_no_encoding() {
        assert_eq!(
            content_headers(&request_head("PUT", "/b/k", &[("content-encoding", "aws-chunked")]))
                .expect("the headers are valid")
                .content_encoding,
            None
        );
    }

    #[test]
    fn non_ascii_metadata_is_rfc2047_encoded() {
        let stored_headers =
            content_headers(&request_head("PUT", "/b/k", &[("x-amz-meta-name", "Müller"), ("x-amz-meta-a", "b c")]));
        let returned_headers = response_headers(
            &object_metadata(stored_headers.expect("the headers are valid")),
            OptionalHeaders::default(),
            "/b/k",
        );

        assert_eq!(returned_headers["x-amz-meta-name"], "=?UTF-8?B?TcO8bGxlcg==?=");
        assert_eq!(returned_headers["x-amz-meta-a"], "b c");
    }

    #[test]
    fn checksum_and_part_count_are_returned_on_request() {
        let object = object_metadata(ContentHeaders::default());
        let full_headers =
            response_headers(&object, OptionalHeaders { include_checksum: true, is_part_request: false }, "/b/k");
        assert_eq!(
            (&full_headers["x-amz-checksum-crc32"], &full_headers[CHECKSUM_TYPE]),
            (&value("AAAAAQ==-2"), &value("COMPOSITE"))
        );

        let part_headers = response_headers(
            &object,
            OptionalHeaders { include_checksum: true, is_part_request: true },
            "/b/k?partNumber=1",
        );

        assert_eq!(
            (&part_headers["x-amz-checksum-crc32"], &part_headers[PARTS_COUNT]),
            (&value("AAAAAQ=="), &value("2"))
        );
    }

    #[test]
    fn query_overrides_response_headers() {
        let returned_headers = response_headers(
            &object_metadata(ContentHeaders::default()),
            OptionalHeaders::default(),
            "/b/k?response-content-type=text%2Fhtml&response-expires=never",
        );

        assert_eq!(
            (&returned_headers[header::CONTENT_TYPE], &returned_headers[header::EXPIRES]),
            (&value("text/html"), &value("never"))
        );

        let result = object_headers(
            &object_metadata(ContentHeaders::default()),
            OptionalHeaders::default(),
            &request_head("GET", "/b/k?response-content-type=a%0Ab", &[]),
        );

        assert!(result.is_err());
    }
}

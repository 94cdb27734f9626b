//! Helpers that several S3 call handlers share, for parsing requests and writing XML responses.

use crate::{
    body_declaration::{decode_checksum, parse_algorithm},
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    headers::{VERSION_ID_HEADER, checksum_text, checksum_type_name},
    reply::Reply,
    xml::{Element, XmlWriter},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bulkhead_cell_index::{
    command::{BucketChange, EtagMatch, ObjectChange, WriteCondition},
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag},
    version::ClientVersionId,
};
use bulkhead_cell_limits::{LIST_KEYS_MAX, PART_NUMBER_MAX};
use bulkhead_cell_ops::{
    Owner, bucket_settings, change_bucket, change_object, checksum, etag, head_bucket, version_id,
};
use bulkhead_s3::{Call, Query};
use futures::future::BoxFuture;
use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::borrow::Cow;

/// The region of a bucket that was created without a location constraint.
pub const DEFAULT_REGION: &str = "us-east-1";

/// Fails unless the bucket exists and the caller is authorized for the request's call. It is used by calls that return
/// a fixed value for a setting that Bulkhead does not store.
pub async fn require_bucket(cx: &RequestContext) -> Result<head_bucket::Response, Error> {
    let request = head_bucket::Request { call: cx.call()?, bucket: cx.bucket() };
    Ok(head_bucket::run(cx.node(), &cx.caller()?, request).await?)
}

/// The settings of the request's bucket.
pub async fn bucket_settings(cx: &RequestContext, call: Call) -> Result<bucket_settings::Response, Error> {
    Ok(bucket_settings::run(cx.node(), &cx.caller()?, call, &cx.bucket()).await?)
}

/// Changes a setting of the request's bucket. The future is boxed so that its code is not duplicated in every handler
/// that awaits it.
pub fn change_bucket(cx: &RequestContext, call: Call, change: BucketChange) -> BoxFuture<'_, Result<Reply, Error>> {
    Box::pin(async move {
        let request = change_bucket::Request { call, bucket: cx.bucket(), change };
        change_bucket::run(cx.node(), &cx.caller()?, request).await?;
        Ok(Reply::empty(StatusCode::OK))
    })
}

/// Changes an attribute of the request's object, such as its tags, retention or legal hold.
pub async fn change_object(cx: &RequestContext, call: Call, change: ObjectChange) -> Result<Reply, Error> {
    let version = parse_version_id(cx.head.query.get("versionId"))?;
    let request = change_object::Request { call, bucket: cx.bucket(), key: cx.key(), version, change };
    let changed_version = change_object::run(cx.node(), &cx.caller()?, request).await?;
    let reply = Reply::empty(StatusCode::OK);
    Ok(match changed_version {
        Some(version) => reply.with_header(VERSION_ID_HEADER, version_id::format(version)),
        None => reply,
    })
}

/// Changes the status of a successful response to `204`.
pub fn with_no_content_status(reply: Result<Reply, Error>) -> Result<Reply, Error> {
    reply.map(|reply| Reply { status: StatusCode::NO_CONTENT, ..reply })
}

/// Reads a version id.
pub fn parse_version_id(id: Option<&str>) -> Result<Option<ClientVersionId>, Error> {
    match id {
        None => Ok(None),
        Some("") => Err(Error::new(Code::InvalidArgument, "Version id cannot be the empty string")),
        Some(id) => {
            let version = version_id::parse(id);
            version.map(Some).ok_or_else(|| Error::new(Code::InvalidArgument, "Invalid version id specified"))
        }
    }
}

pub fn parse_part_number(text: &str) -> Result<u16, Error> {
    let number = text.parse().ok().filter(|number| (1..=PART_NUMBER_MAX).contains(number));
    number.ok_or_else(|| {
        let message = format!("Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive");
        Error::new(Code::InvalidArgument, message)
    })
}

/// Parses the ETags in a conditional header: one, several or `*`. Weak ETags match only if `allow_weak` is set, as it
/// is for `If-None-Match`.
pub fn parse_etags(head: &RequestHead, name: &'static str, allow_weak: bool) -> Result<Option<EtagMatch>, Error> {
    let Some(text) = head.header_text(name)? else { return Ok(None) };
    if text.trim() == "*" {
        return Ok(Some(EtagMatch::Any));
    }

    let parse_etag = |tag: &str| {
        let tag = tag.trim();
        match tag.strip_prefix("W/") {
            Some(tag) => etag::parse(tag).filter(|_| allow_weak),
            None => etag::parse(tag),
        }
    };

    Ok(Some(EtagMatch::OneOf(text.split(',').filter_map(parse_etag).collect())))
}

/// Parses the conditions on a write.
pub fn parse_write_condition(head: &RequestHead) -> Result<WriteCondition, Error> {
    Ok(WriteCondition {
        if_match: parse_etags(head, "if-match", false)?,
        if_none_match: parse_etags(head, "if-none-match", true)?,
    })
}

/// Parses the checksum algorithm in the header `name`.
pub fn parse_checksum_algorithm_header(
    head: &RequestHead,
    name: &'static str,
) -> Result<Option<ChecksumAlgorithm>, Error> {
    let Some(text) = head.header_text(name)? else { return Ok(None) };
    parse_algorithm(text).map(Some).ok_or_else(|| {
        let supported_names = checksum::ALGORITHMS.map(checksum::algorithm_name).join(", ");
        let message = format!(
            "Checksum algorithm provided is unsupported. Please try again with any of the valid types: \
             [{supported_names}]"
        );
        Error::new(Code::InvalidRequest, message)
    })
}

/// Parses the `x-amz-checksum-type` header.
pub fn parse_checksum_type_header(head: &RequestHead) -> Result<Option<ChecksumKind>, Error> {
    const NAME: &str = "x-amz-checksum-type";
    let Some(text) = head.header_text(NAME)? else { return Ok(None) };
    let kinds = [ChecksumKind::FullObject, ChecksumKind::Composite];
    let kind = kinds.into_iter().find(|kind| checksum_type_name(*kind).eq_ignore_ascii_case(text));
    kind.map(Some).ok_or_else(|| crate::head::invalid_header(NAME))
}

/// The name of a checksum's XML element, such as `ChecksumCRC32`.
fn checksum_element_name(algorithm: ChecksumAlgorithm) -> String {
    format!("Checksum{}", checksum::algorithm_name(algorithm))
}

pub fn write_checksum(xml: &mut XmlWriter, checksum: Option<&Checksum>, part_count: Option<u32>) {
    if let Some(checksum) = checksum {
        xml.text(&checksum_element_name(checksum.algorithm), &checksum_text(checksum, part_count));
    }
}

/// Writes the algorithm and type of an object's checksum.
pub fn write_checksum_algorithm_and_type(
    xml: &mut XmlWriter,
    algorithm_and_type: Option<(ChecksumAlgorithm, ChecksumKind)>,
) {
    if let Some((algorithm, kind)) = algorithm_and_type {
        xml.text("ChecksumAlgorithm", checksum::algorithm_name(algorithm));
        xml.text("ChecksumType", checksum_type_name(kind));
    }
}

/// Parses the checksum among the children of an XML element.
pub fn parse_checksum(element: &Element) -> Result<Option<(ChecksumAlgorithm, Vec<u8>)>, Error> {
    for algorithm in checksum::ALGORITHMS {
        let name = checksum_element_name(algorithm);
        if let Some(text) = element.child_text(&name)? {
            let invalid = || Error::new(Code::InvalidRequest, format!("Value for {name} is invalid."));
            return Ok(Some((algorithm, decode_checksum(algorithm, text).ok_or_else(invalid)?)));
        }
    }
    Ok(None)
}

pub fn write_etag(xml: &mut XmlWriter, etag: &Etag) {
    xml.value("ETag", format_args!("\"{}\"", etag::format(etag)));
}

/// Writes the bucket's owner as the element `name`. The owner is also reported as the `Initiator` of every upload.
pub fn write_owner(xml: &mut XmlWriter, name: &str, owner: &Owner) {
    xml.parent_element(name, |xml| {
        xml.text("ID", &owner.account.canonical_id());
        xml.text("DisplayName", &owner.display_name);
    });
}

/// The request parameters that all listings share.
pub struct ListParameters {
    /// Whether keys and prefixes in the response are URL-encoded (`encoding-type=url`).
    is_url_encoded: bool,
    pub max_entries: usize,
    pub prefix: String,
    pub delimiter: Option<String>,
}

/// The characters that `encoding-type=url` escapes: everything except unreserved characters and `/`.
const URL_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

impl ListParameters {
    /// Parses the parameters. `size_parameter` is the name of the page size parameter, such as `max-keys`.
    pub fn from_query(query: &Query, size_parameter: &str) -> Result<Self, Error> {
        let is_url_encoded = match query.get("encoding-type") {
            None => false,
            Some(text) if text.eq_ignore_ascii_case("url") => true,
            Some(_) => return Err(Error::new(Code::InvalidArgument, "Invalid Encoding Method specified in Request")),
        };

        let text = |name| query.get(name).filter(|text| !text.is_empty()).map(str::to_owned);
        let max_entries = parse_page_size(query, size_parameter)?;
        Ok(Self {
            is_url_encoded,
            max_entries,
            prefix: text("prefix").unwrap_or_default(),
            delimiter: text("delimiter"),
        })
    }

    /// Returns a key or prefix for the response, URL-encoded if the client requested that.
    pub fn encode_key<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if self.is_url_encoded { utf8_percent_encode(text, URL_ENCODE_SET).into() } else { text.into() }
    }

    /// Writes the parameters into the response. `size_element` is the name of the element for the page size, such as
    /// `MaxKeys`.
    pub fn write(&self, xml: &mut XmlWriter, size_element: &str) {
        xml.text("Prefix", &self.encode_key(&self.prefix));
        if let Some(delimiter) = &self.delimiter {
            xml.text("Delimiter", &self.encode_key(delimiter));
        }
        xml.value(size_element, self.max_entries);
        if self.is_url_encoded {
            xml.text("EncodingType", "url");
        }
    }

    pub fn write_common_prefixes(&self, xml: &mut XmlWriter, prefixes: &[String]) {
        for prefix in prefixes {
            xml.parent_element("CommonPrefixes", |xml| xml.text("Prefix", &self.encode_key(prefix)));
        }
    }
}

/// Parses `max-keys` or a similar parameter. [`LIST_KEYS_MAX`] is the default, and larger values are capped to it.
pub fn parse_page_size(query: &Query, name: &str) -> Result<usize, Error> {
    let Some(text) = query.get(name) else { return Ok(LIST_KEYS_MAX) };
    let invalid_argument = |message| Error::new(Code::InvalidArgument, message);
    match text.parse::<i32>() {
        Err(_) => Err(invalid_argument(format!("Provided {name} not an integer or within integer range"))),
        Ok(requested_size) => usize::try_from(requested_size)
            .map(|requested_size| requested_size.min(LIST_KEYS_MAX))
            .map_err(|_| invalid_argument(format!("Argument {name} must be an integer between 0 and {}", i32::MAX))),
    }
}

/// Encodes the last bucket name or key of a page as an opaque continuation token.
pub fn encode_continuation_token(last_listed_name: &str) -> String {
    URL_SAFE_NO_PAD.encode(last_listed_name)
}

/// Decodes a continuation token.
pub fn decode_continuation_token(token: &str) -> Result<String, Error> {
    let bytes = URL_SAFE_NO_PAD.decode(token).ok().filter(|bytes| !bytes.is_empty());
    bytes
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .ok_or_else(|| Error::new(Code::InvalidArgument, "The continuation token provided is incorrect"))
}

/// Writes the `<Error>` element for an object that DeleteObjects could not delete.
pub fn write_delete_error(xml: &mut XmlWriter, key: &str, version: Option<&str>, error: Error) {
    xml.parent_element("Error", |xml| {
        xml.text("Key", key);
        xml.optional_text("VersionId", version);
        xml.text("Code", error.code.name());
        xml.sanitized_text("Message", &error.message);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    #[test]
    fn continuation_token_round_trips() {
        let key = "a key/with ü and \u{1}";
        assert_eq!(
            decode_continuation_token(&encode_continuation_token(key)).expect("an encoded token can be decoded"),
            key
        );
        for invalid_token in ["", "not a token!", "_w"] {
            assert!(decode_continuation_token(invalid_token).is_err(), "{invalid_token}");
        }
    }

    #[test]
    fn page_size_is_capped_at_1000_and_not_negative() {
        for (query, expected) in [
            ("", Some(1_000)),
            ("max-keys=0", Some(0)),
            ("max-keys=5000", Some(1_000)),
            ("max-keys=-1", None),
            ("max-keys=a", None),
        ] {
            assert_eq!(parse_page_size(&Query::parse(query), "max-keys").ok(), expected, "{query}");
        }
    }

    #[test]
    fn url_encoding_escapes_special_characters_except_slash() {
        let parse_parameters = |query| ListParameters::from_query(&Query::parse(query), "max-keys").expect("valid");
        assert_eq!(parse_parameters("encoding-type=URL").encode_key("a/b c+ü\u{1}"), "a/b%20c%2B%C3%BC%01");
        assert_eq!(parse_parameters("").encode_key("a b"), "a b");
        assert!(ListParameters::from_query(&Query::parse("encoding-type=base64"), "max-keys").is_err());
    }

    #[test]
    fn invalid_etags_never_match_and_weak_etags_match_if_allowed() {
        let object_etag = Etag { md5: [0xab; 16], part_count: None };
        let hex = "ab".repeat(16);
        let parse_if_match = |text: &str, allow_weak| {
            parse_etags(&test_head("GET", "/b/k", &[("if-match", text)]), "if-match", allow_weak)
                .expect("the header is valid text")
        };

        assert_eq!(parse_if_match("*", false), Some(EtagMatch::Any));
        assert_eq!(
            parse_if_match(&format!("\"strange\", \"{hex}\""), false),
            Some(EtagMatch::OneOf(vec![object_etag]))
        );
        assert_eq!(parse_if_match(&format!("W/\"{hex}\""), false), Some(EtagMatch::OneOf(vec![])));
        assert_eq!(parse_if_match(&format!("W/\"{hex}\""), true), Some(EtagMatch::OneOf(vec![object_etag])));
    }
}

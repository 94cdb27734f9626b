//! Parsing of requests and writing of XML that several calls share.

use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    head::Head,
    headers::{checksum_text, kind_name, written},
    stated::{algorithm, value_of},
    xml::{Element, Xml},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bulkhead_cell_index::{
    command::{BucketChange, Condition, EtagMatch, ObjectChange},
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag},
    version::VersionName,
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

/// Fails unless the bucket exists and the caller may make the call. For calls that read a setting which no bucket has.
pub async fn bucket_exists(cx: &Context) -> Result<head_bucket::Response, Error> {
    let asked = head_bucket::Request { call: cx.call()?, bucket: cx.bucket() };
    Ok(head_bucket::run(cx.cell(), &cx.caller()?, asked).await?)
}

/// The settings of the request's bucket.
pub async fn bucket_settings(cx: &Context, call: Call) -> Result<bucket_settings::Response, Error> {
    Ok(bucket_settings::run(cx.cell(), &cx.caller()?, call, &cx.bucket()).await?)
}

/// Changes a setting of the request's bucket. The future is boxed, so that it is not compiled again for each call.
pub fn change_bucket(cx: &Context, call: Call, change: BucketChange) -> BoxFuture<'_, Result<Answer, Error>> {
    Box::pin(async move {
        let asked = change_bucket::Request { call, bucket: cx.bucket(), change };
        change_bucket::run(cx.cell(), &cx.caller()?, asked).await?;
        Ok(Answer::empty(StatusCode::OK))
    })
}

/// Changes tags or locks of the request's object.
pub async fn change_object(cx: &Context, call: Call, change: ObjectChange) -> Result<Answer, Error> {
    let version = version(cx.head.query.get("versionId"))?;
    let asked = change_object::Request { call, bucket: cx.bucket(), key: cx.key(), version, change };
    let changed = change_object::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(written(Answer::empty(StatusCode::OK), changed, None))
}

/// The same answer with status `204`.
pub fn no_content(answer: Result<Answer, Error>) -> Result<Answer, Error> {
    answer.map(|answer| Answer { status: StatusCode::NO_CONTENT, ..answer })
}

/// Reads a version id.
pub fn version(id: Option<&str>) -> Result<Option<VersionName>, Error> {
    match id {
        None => Ok(None),
        Some("") => Err(Error::new(Code::InvalidArgument, "Version id cannot be the empty string")),
        Some(id) => {
            let version = version_id::parse(id);
            version.map(Some).ok_or_else(|| Error::new(Code::InvalidArgument, "Invalid version id specified"))
        }
    }
}

pub fn part_number(text: &str) -> Result<u16, Error> {
    let number = text.parse().ok().filter(|number| (1..=PART_NUMBER_MAX).contains(number));
    number.ok_or_else(|| {
        let message = format!("Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive");
        Error::new(Code::InvalidArgument, message)
    })
}

/// Parses the ETags of a condition: one, several or `*`. Weak ones match only if `weak` is set, as it is for `If-None-Match`.
pub fn etags(head: &Head, name: &'static str, weak: bool) -> Result<Option<EtagMatch>, Error> {
    let Some(text) = head.text(name)? else { return Ok(None) };
    if text.trim() == "*" {
        return Ok(Some(EtagMatch::Any));
    }
    let one = |tag: &str| {
        let tag = tag.trim();
        match tag.strip_prefix("W/") {
            Some(tag) => etag::parse(tag).filter(|_| weak),
            None => etag::parse(tag),
        }
    };
    Ok(Some(EtagMatch::OneOf(text.split(',').filter_map(one).collect())))
}

/// Parses the conditions on a write.
pub fn write_condition(head: &Head) -> Result<Condition, Error> {
    Ok(Condition { if_match: etags(head, "if-match", false)?, if_none_match: etags(head, "if-none-match", true)? })
}

/// The algorithm that a header names.
pub fn algorithm_in(head: &Head, name: &'static str) -> Result<Option<ChecksumAlgorithm>, Error> {
    let Some(text) = head.text(name)? else { return Ok(None) };
    algorithm(text).map(Some).ok_or_else(|| {
        let all = checksum::ALL.map(checksum::name).join(", ");
        let message = format!(
            "Checksum algorithm provided is unsupported. Please try again with any of the valid types: [{all}]"
        );
        Error::new(Code::InvalidRequest, message)
    })
}

/// `x-amz-checksum-type`
pub fn kind_in(head: &Head) -> Result<Option<ChecksumKind>, Error> {
    const NAME: &str = "x-amz-checksum-type";
    let Some(text) = head.text(NAME)? else { return Ok(None) };
    let kinds = [ChecksumKind::FullObject, ChecksumKind::Composite];
    let kind = kinds.into_iter().find(|kind| kind_name(*kind).eq_ignore_ascii_case(text));
    kind.map(Some).ok_or_else(|| crate::head::invalid(NAME))
}

/// The name of a checksum's XML element, such as `ChecksumCRC32`.
fn element_of(algorithm: ChecksumAlgorithm) -> String {
    format!("Checksum{}", checksum::name(algorithm))
}

pub fn write_checksum(xml: &mut Xml, checksum: Option<&Checksum>, parts: Option<u32>) {
    if let Some(checksum) = checksum {
        xml.text(&element_of(checksum.algorithm), &checksum_text(checksum, parts));
    }
}

/// Writes the algorithm and type of an object's checksum.
pub fn write_method(xml: &mut Xml, method: Option<(ChecksumAlgorithm, ChecksumKind)>) {
    if let Some((algorithm, kind)) = method {
        xml.text("ChecksumAlgorithm", checksum::name(algorithm));
        xml.text("ChecksumType", kind_name(kind));
    }
}

/// The checksum in an XML element.
pub fn checksum_of(element: &Element) -> Result<Option<(ChecksumAlgorithm, Vec<u8>)>, Error> {
    for algorithm in checksum::ALL {
        let name = element_of(algorithm);
        if let Some(text) = element.get(&name)? {
            let invalid = || Error::new(Code::InvalidRequest, format!("Value for {name} is invalid."));
            return Ok(Some((algorithm, value_of(algorithm, text).ok_or_else(invalid)?)));
        }
    }
    Ok(None)
}

pub fn write_etag(xml: &mut Xml, etag: &Etag) {
    xml.value("ETag", format_args!("\"{}\"", etag::show(etag)));
}

/// Writes the owner, who is also the initiator of every upload.
pub fn write_owner(xml: &mut Xml, name: &str, owner: &Owner) {
    xml.group(name, |xml| {
        xml.text("ID", &owner.account.canonical_id());
        xml.text("DisplayName", &owner.display_name);
    });
}

/// The request parameters that all listings share.
pub struct Page {
    /// Names in the response are URL-encoded (`encoding-type=url`).
    is_encoded: bool,
    pub max: usize,
    pub prefix: String,
    pub delimiter: Option<String>,
}

/// The characters that `encoding-type=url` does not encode.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

impl Page {
    /// Parses the parameters. `size` is the name of the one for the page size.
    pub fn read(query: &Query, size: &str) -> Result<Self, Error> {
        let is_encoded = match query.get("encoding-type") {
            None => false,
            Some(text) if text.eq_ignore_ascii_case("url") => true,
            Some(_) => return Err(Error::new(Code::InvalidArgument, "Invalid Encoding Method specified in Request")),
        };
        let text = |name| query.get(name).filter(|text| !text.is_empty()).map(str::to_owned);
        let max = page_size(query, size)?;
        Ok(Self { is_encoded, max, prefix: text("prefix").unwrap_or_default(), delimiter: text("delimiter") })
    }

    /// A name for the response, encoded if the client wants it so.
    pub fn name<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if self.is_encoded { utf8_percent_encode(text, PLAIN).into() } else { text.into() }
    }

    /// Writes the parameters into the response.
    pub fn write(&self, xml: &mut Xml, size: &str) {
        xml.text("Prefix", &self.name(&self.prefix));
        if let Some(delimiter) = &self.delimiter {
            xml.text("Delimiter", &self.name(delimiter));
        }
        xml.value(size, self.max);
        if self.is_encoded {
            xml.text("EncodingType", "url");
        }
    }

    pub fn write_prefixes(&self, xml: &mut Xml, prefixes: &[String]) {
        for prefix in prefixes {
            xml.group("CommonPrefixes", |xml| xml.text("Prefix", &self.name(prefix)));
        }
    }
}

/// Parses `max-keys` or a similar parameter. [`LIST_KEYS_MAX`] is the default, and larger values are capped to it.
pub fn page_size(query: &Query, name: &str) -> Result<usize, Error> {
    let Some(text) = query.get(name) else { return Ok(LIST_KEYS_MAX) };
    let wrong = |message| Error::new(Code::InvalidArgument, message);
    match text.parse::<i32>() {
        Err(_) => Err(wrong(format!("Provided {name} not an integer or within integer range"))),
        Ok(asked) => usize::try_from(asked)
            .map(|asked| asked.min(LIST_KEYS_MAX))
            .map_err(|_| wrong(format!("Argument {name} must be an integer between 0 and {}", i32::MAX))),
    }
}

/// Encodes a name or key as an opaque continuation token.
pub fn token(after: &str) -> String {
    URL_SAFE_NO_PAD.encode(after)
}

/// Decodes a continuation token.
pub fn untoken(token: &str) -> Result<String, Error> {
    let bytes = URL_SAFE_NO_PAD.decode(token).ok().filter(|bytes| !bytes.is_empty());
    bytes
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .ok_or_else(|| Error::new(Code::InvalidArgument, "The continuation token provided is incorrect"))
}

/// Writes the error for one of the objects of DeleteObjects.
pub fn write_error(xml: &mut Xml, key: &str, version: Option<&str>, error: Error) {
    xml.group("Error", |xml| {
        xml.text("Key", key);
        xml.maybe("VersionId", version);
        xml.text("Code", error.code.name());
        xml.readable("Message", &error.message);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;

    #[test]
    fn a_token_is_opaque_and_comes_back() {
        let key = "a key/with ü and \u{1}";
        assert_eq!(untoken(&token(key)).expect("ours"), key);
        for bad in ["", "not a token!", "_w"] {
            assert!(untoken(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_page_has_at_most_a_thousand_keys_and_not_fewer_than_none() {
        for (query, expected) in [
            ("", Some(1_000)),
            ("max-keys=0", Some(0)),
            ("max-keys=5000", Some(1_000)),
            ("max-keys=-1", None),
            ("max-keys=a", None),
        ] {
            assert_eq!(page_size(&Query::parse(query), "max-keys").ok(), expected, "{query}");
        }
    }

    #[test]
    fn url_encoding_leaves_slashes_and_hides_the_rest() {
        let page = |query| Page::read(&Query::parse(query), "max-keys").expect("valid");
        assert_eq!(page("encoding-type=URL").name("a/b c+ü\u{1}"), "a/b%20c%2B%C3%BC%01");
        assert_eq!(page("").name("a b"), "a b");
        assert!(Page::read(&Query::parse("encoding-type=base64"), "max-keys").is_err());
    }

    #[test]
    fn a_tag_that_no_object_can_have_matches_nothing_and_a_weak_one_where_that_is_allowed() {
        let own = Etag { md5: [0xab; 16], parts: None };
        let hex = "ab".repeat(16);
        let read =
            |text: &str, weak| etags(&head("GET", "/b/k", &[("if-match", text)]), "if-match", weak).expect("text");
        assert_eq!(read("*", false), Some(EtagMatch::Any));
        assert_eq!(read(&format!("\"strange\", \"{hex}\""), false), Some(EtagMatch::OneOf(vec![own])));
        assert_eq!(read(&format!("W/\"{hex}\""), false), Some(EtagMatch::OneOf(vec![])));
        assert_eq!(read(&format!("W/\"{hex}\""), true), Some(EtagMatch::OneOf(vec![own])));
    }
}

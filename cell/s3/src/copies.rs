//! Copies from a bucket that another cell serves.
//!
//! The router sends the client's request to both cells. The source's cell answers with the object, and the router passes that on as the body of the
//! request to the target's cell. Both cells verify the client's signature, and decide for themselves what it may do.

use super::{
    answer::Answer,
    calls::{self, source_name},
    context::Context,
    encryption::{CUSTOMER, OF_NEW_OBJECTS, SOURCE_CUSTOMER},
    error::{Code, Error},
    head::{Head, invalid},
    stated::Stated,
};
use bulkhead_cell_ops::{body::Body, version_id};
use bulkhead_model::headers::{COPY, SOURCE_PREFIX};
use bulkhead_s3::{Address, Call, Query};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Which half of such a copy a request is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Half {
    Source,
    /// The request's body has this length. The client has signed a request without a body.
    Target {
        len: u64,
    },
}

impl Half {
    /// Reads what the router says, and makes the length of the body what the client has sent.
    ///
    /// # Errors
    /// When the router says something else.
    pub fn read(head: &mut Head) -> Result<Option<Self>, Error> {
        match head.text(COPY)? {
            None => Ok(None),
            Some("source") => Ok(Some(Self::Source)),
            Some("target") => {
                let len = head.parsed("content-length")?.unwrap_or(0);
                head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
                Ok(Some(Self::Target { len }))
            }
            Some(_) => Err(invalid(COPY)),
        }
    }
}

/// What the headers of a copy say about its source, and how a request for the source alone says it.
const OF_SOURCE: [(&str, &str); 9] = [
    ("x-amz-copy-source-if-match", "if-match"),
    ("x-amz-copy-source-if-none-match", "if-none-match"),
    ("x-amz-copy-source-if-modified-since", "if-modified-since"),
    ("x-amz-copy-source-if-unmodified-since", "if-unmodified-since"),
    ("x-amz-copy-source-range", "range"),
    ("x-amz-source-expected-bucket-owner", "x-amz-expected-bucket-owner"),
    (SOURCE_CUSTOMER.algorithm, CUSTOMER.algorithm),
    (SOURCE_CUSTOMER.key, CUSTOMER.key),
    (SOURCE_CUSTOMER.md5, CUSTOMER.md5),
];

/// Turns the head of a copy into that of a request for its source.
pub fn turn_to_source(head: &mut Head) -> Result<(), Error> {
    let (bucket, key, version) = source_name(head.text("x-amz-copy-source")?.unwrap_or_default())?;
    head.method = Method::GET;
    head.address = Address { bucket: Some(bucket), key: Some(key) };
    let query = version.map(|version| format!("versionId={}", version_id::show(version)));
    head.query = Query::parse(&query.unwrap_or_default());
    for of_target in OF_NEW_OBJECTS {
        head.headers.remove(of_target);
    }
    for (of_copy, own) in OF_SOURCE {
        match head.headers.remove(of_copy) {
            Some(value) => drop(head.headers.insert(own, value)),
            None => drop(head.headers.remove(own)),
        }
    }
    Ok(())
}

/// Answers with the object to copy, and its tags if they are copied too.
pub async fn source(cx: &mut Context) -> Result<Answer, Error> {
    let answer = calls::answer(Call::GetObject, cx).await.map_err(|error| match error.code {
        Code::NotModified => Code::PreconditionFailed.into(),
        _ => error,
    })?;
    let says_replace =
        cx.head.text("x-amz-tagging-directive")?.is_some_and(|text| text.eq_ignore_ascii_case("REPLACE"));
    // The answer does not tell of tags that the caller may not read. Such an object cannot be copied with its tags.
    if says_replace || calls::object_for(cx, Call::GetObject).await?.head.marks.tags.is_empty() {
        return Ok(answer);
    }
    let tags = calls::object_for(cx, Call::GetObjectTagging).await?.head.marks.tags;
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let pairs: Vec<_> = tags.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect();
    Ok(answer.with(HeaderName::from_static("x-amz-tagging"), pairs.join("&")))
}

/// The head of the source's answer, which the router has put into that of the request.
pub fn brought(head: &Head) -> Head {
    let own = |name: &HeaderName| name.as_str().strip_prefix(SOURCE_PREFIX).and_then(|name| name.parse().ok());
    let headers: HeaderMap =
        head.headers.iter().filter_map(|(name, value)| Some((own(name)?, value.clone()))).collect();
    Head {
        method: head.method.clone(),
        uri: head.uri.clone(),
        address: Address::default(),
        bucket_is_in_host: false,
        query: Query::default(),
        headers,
    }
}

/// The bytes of the source, as the body of a request.
pub fn body(cx: &mut Context, len: u64) -> Result<Body, Error> {
    let mut plain = brought(&cx.head);
    plain.headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, HeaderValue::from(len))]);
    cx.signed = None;
    cx.object_bytes(Stated::read(&plain)?.with_default_checksum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;

    #[test]
    fn the_head_of_a_copy_becomes_that_of_a_read() {
        let mut copy = head(
            "PUT",
            "/to/k?partNumber=1&uploadId=2",
            &[
                ("x-amz-copy-source", "/from/a%20b?versionId=null"),
                ("x-amz-copy-source-range", "bytes=0-9"),
                ("x-amz-expected-bucket-owner", "of the target"),
                ("if-none-match", "*"),
            ],
        );
        turn_to_source(&mut copy).expect("valid");
        assert_eq!(copy.address, Address { bucket: Some("from".into()), key: Some("a b".into()) });
        assert_eq!((copy.query.get("versionId"), copy.query.get("partNumber")), (Some("null"), None));
        let text = |name| copy.text(name).expect("text");
        assert_eq!(
            (text("range"), text("x-amz-expected-bucket-owner"), text("if-none-match")),
            (Some("bytes=0-9"), None, None)
        );
    }

    #[test]
    fn the_client_has_signed_a_copy_without_a_body() {
        let mut copy =
            head("PUT", "/to/k", &[(COPY, "target"), ("content-length", "7"), ("x-bulkhead-source-etag", "e")]);
        assert_eq!(Half::read(&mut copy).expect("valid"), Some(Half::Target { len: 7 }));
        assert_eq!(copy.text("content-length").expect("text"), Some("0"));
        assert_eq!(brought(&copy).text("etag").expect("text"), Some("e"));
        assert!(Half::read(&mut head("PUT", "/to/k", &[(COPY, "both")])).is_err());
    }
}

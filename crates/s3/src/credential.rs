//! Finds the credential in a Signature Version 4 request. Its access key id may contain `/`, `=`, spaces and non-ASCII
//! characters, but no comma.

use http::HeaderValue;
use std::borrow::Cow;

/// Returns the text of a header that contains an access key id. Most clients send UTF-8, but browsers and Python send
/// Latin-1.
pub fn header_text(value: &HeaderValue) -> Cow<'_, str> {
    let bytes = value.as_bytes();
    std::str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), Cow::Borrowed)
}

/// Returns the value of `Credential=` in the text of an `Authorization` header.
pub fn from_authorization(authorization: &str) -> Option<&str> {
    let (_, rest) = authorization.split_once("Credential=")?;
    rest.split(',').next().map(str::trim)
}

/// Splits `KEY/DATE/REGION/SERVICE/aws4_request` into its first four fields.
pub fn split(credential: &str) -> Option<[&str; 4]> {
    let (rest, service) = credential.strip_suffix("/aws4_request")?.rsplit_once('/')?;
    let (rest, region) = rest.rsplit_once('/')?;
    let (key, date) = rest.rsplit_once('/')?;
    Some([key, date, region, service])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_id_may_contain_slashes_and_any_encoding() {
        for id in ["é a/b=c".as_bytes(), b"\xe9 a/b=c".as_slice()] {
            let parts: [&[u8]; 3] = [b"AWS4-HMAC-SHA256 Credential=", id, b"/20261120/r/s3/aws4_request, Signature=0"];
            let value = HeaderValue::from_bytes(&parts.concat()).expect("a header value");
            let text = header_text(&value);
            assert_eq!(from_authorization(&text).and_then(split), Some(["é a/b=c", "20261120", "r", "s3"]));
        }
        assert_eq!(split("key/r/s3/aws4_request"), None);
    }
}

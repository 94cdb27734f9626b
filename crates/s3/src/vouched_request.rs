//! The encoding in which a router sends a client's request to the signer's cell, which verifies its signature for
//! another cell. It must be the same in all builds.
//!
//! The head has the method and the target on one line each, and then one `name:value` line for each header.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, request::Parts};

/// The maximum length of an encoded head. It is twice what a listener accepts from a client.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// The length of the proof that a router appends to a body with signed chunks.
pub const BODY_PROOF_BYTES: usize = 64;

/// Whether the request declares a body whose chunks are signed.
pub fn has_signed_chunks(headers: &HeaderMap) -> bool {
    let declaration = headers.get("x-amz-content-sha256");
    declaration.is_some_and(|value| value.as_bytes().starts_with(b"STREAMING-AWS4-HMAC-SHA256-PAYLOAD"))
}

pub fn encode_head(head: &Parts) -> Vec<u8> {
    // Unlike `as_str`, formatting turns the empty path of `http://HOST?QUERY` into a slash.
    let target = head.uri.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let mut bytes = format!("{}\n{target}", head.method).into_bytes();
    for (name, value) in &head.headers {
        for part in [b"\n", name.as_str().as_bytes(), b":", value.as_bytes()] {
            bytes.extend_from_slice(part);
        }
    }
    bytes
}

/// Returns `None` if the bytes are not an encoded head.
pub fn decode_head(bytes: &[u8]) -> Option<Parts> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let (mut head, ()) = Request::new(()).into_parts();
    head.method = Method::from_bytes(lines.next()?).ok()?;
    head.uri = Uri::try_from(lines.next()?).ok()?;

    for line in lines {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        let name = HeaderName::from_bytes(name).ok()?;
        head.headers.try_append(name, HeaderValue::from_bytes(&value[1..]).ok()?).ok()?;
    }
    Some(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_round_trips_with_repeated_empty_and_binary_values() {
        let request = Request::put("//b/a%20b?x=1&y")
            .header("host", "s3.test:9000")
            .header("x-amz-meta-a", "")
            .header("x-amz-meta-a", &b"\xff: two"[..]);
        let (head, ()) = request.body(()).expect("a request").into_parts();

        let decoded = decode_head(&encode_head(&head)).expect("well formed");

        assert_eq!((decoded.method, decoded.uri, decoded.headers), (head.method, head.uri, head.headers));
        assert!(decode_head(b"GET").is_none() && decode_head(b"GET\n/\nhost").is_none());
    }
}

//! Fuzz targets: heads of requests with their signatures, and chunked bodies. Those for documents and forms are beside their parsers.

pub use super::{
    calls::fuzz::{documents, header_values},
    form::fuzz::{form_policies, forms},
    kms::fuzz as kms_requests,
    query::fuzz as queries,
    vouchers::fuzz as vouchers,
};

use super::{
    calls::{locks, tags},
    chunked::{Chain, Decoder, Trailers},
    head::Head,
    headers::content_headers,
    signature::{DerivedKey, RequestSignature, Scope, SigningKey},
    stated::Stated,
    values::RequestValues,
};
use bulkhead_cell_index::date::parse_basic;
use bulkhead_cell_ops::body::BodyError;
use bulkhead_model::Timestamp;
use bulkhead_policy::{Key, Values as _};
use bytes::Bytes;
use http::Method;
use std::sync::Arc;

/// The secret key of S3's documentation, with which the seeds are signed.
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

/// Takes a request without its body.
pub fn heads(input: &[u8]) {
    let Some((parts, document)) = bulkhead_fuzzing::request(input) else { return };
    let mut head = Head::new(parts);
    if head.read(&["s3.test".to_owned()]).is_err() {
        return;
    }
    let signature = RequestSignature::read(&head.headers, &head.query);
    if head.add_headers_of_query().is_err() {
        return;
    }
    if let Ok(Some(signature)) = signature {
        check_signature(&signature, &mut head);
    }
    let _ = (head.call(), Stated::read(&head), content_headers(&head), tags::in_header(&head));
    let _ = (locks::in_headers(&head), locks::bypass(&head));
    let document = Bytes::copy_from_slice(document);
    let head = Arc::new(head);
    let time = Timestamp(1_369_353_600_000);
    let values = RequestValues { head, document, time, form: None, web: None, region: "us-east-1".into() };
    Key::names().filter_map(|name| Key::parse(&name)).for_each(|key| drop(values.get(&key)));
}

/// A valid signature must cover the method, and depend on the secret.
fn check_signature(signature: &RequestSignature, head: &mut Head) {
    let _ = signature.check_time(Timestamp(1_369_353_600_000));
    let is_valid = |secret, head: &Head| signature.verify(secret, &DerivedKey::default(), head).is_ok();
    if is_valid(SECRET, head) {
        assert!(!is_valid("another", head), "any secret will do");
        let method = std::mem::replace(&mut head.method, Method::PATCH);
        assert!(!is_valid(SECRET, head), "any method will do");
        head.method = method;
    }
}

/// The pieces in which a body arrives make no difference, and a signed body has the same content as without its signatures.
pub fn chunked_bodies(input: &[u8]) {
    let whole = decode(Decoder::unsigned(), input, input.len());
    assert_eq!(whole, decode(Decoder::unsigned(), input, 1));
    for has_signed_trailer in [false, true] {
        let signed = decode(Decoder::signed(chain(), has_signed_trailer), input, input.len());
        assert!(signed.is_err() || signed == whole, "{signed:?}");
    }
    let Ok((payload, trailers)) = whole else { return };
    assert!(payload.len() < input.len());
    let mut again = if payload.is_empty() { Vec::new() } else { format!("{:x}\r\n", payload.len()).into_bytes() };
    again.extend_from_slice(&payload);
    again.extend_from_slice(if payload.is_empty() { b"0\r\n" } else { b"\r\n0\r\n" });
    trailers.iter().for_each(|(name, value)| again.extend_from_slice(format!("{name}:{value}\r\n").as_bytes()));
    again.extend_from_slice(b"\r\n");
    assert_eq!(decode(Decoder::unsigned(), &again, 7), Ok((payload, trailers)));
}

fn decode(mut decoder: Decoder, wire: &[u8], step: usize) -> Result<(Vec<u8>, Trailers), BodyError> {
    let mut payload = Vec::new();
    for piece in wire.chunks(step.max(1)) {
        let mut input = Bytes::copy_from_slice(piece);
        while let Some(bytes) = decoder.next(&mut input)? {
            payload.extend_from_slice(&bytes);
        }
    }
    Ok((payload, decoder.finish()?))
}

/// The seeds' own.
fn chain() -> Chain {
    let scope = Scope::parse("AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request").expect("well formed");
    let date = parse_basic("20130524T000000Z").expect("a date");
    Chain { key: SigningKey::new([0; 32], &scope, date), previous: "0".repeat(64) }
}

pub const TARGETS: [bulkhead_fuzzing::Target; 11] = [
    ("chunked_bodies", chunked_bodies),
    ("documents", documents),
    ("form_policies", form_policies),
    ("forms", forms),
    ("header_values", header_values),
    ("heads", heads),
    ("kms_requests", kms_requests),
    ("queries", queries),
    ("sns_requests", crate::sns::fuzz),
    ("sqs_requests", super::sqs::fuzz),
    ("vouchers", vouchers),
];

#[test]
fn no_bytes_from_outside_break_their_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}

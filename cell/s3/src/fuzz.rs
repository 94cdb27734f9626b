//! Fuzz targets for request heads with their signatures, and for chunked bodies. The targets for documents and forms
//! are next to their parsers.

pub use super::{
    calls::fuzz::{fuzz_header_and_query_values, fuzz_xml_documents},
    form::fuzz::{form_policies, forms},
    kms::fuzz as kms_requests,
    query::fuzz as queries,
    vouchers::fuzz as vouchers,
};

use super::{
    body_declaration::BodyDeclaration,
    calls::{locks, tags},
    chunked::{ChunkSignatureChain, Decoder, Trailers},
    condition_values::RequestConditionValues,
    head::RequestHead,
    headers::content_headers,
    signature::{CredentialScope, RequestSignature, SigningKey, SigningKeyCache},
};
use bulkhead_cell_index::date::parse_amz_date;
use bulkhead_cell_ops::body::BodyError;
use bulkhead_model::Timestamp;
use bulkhead_policy::{ConditionValueSource as _, Key};
use bytes::Bytes;
use http::Method;
use std::sync::Arc;

/// The example secret key from S3's documentation. The requests in the fuzzer's seed corpus are signed with it.
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

/// The input is an HTTP request. Its head is parsed and its signature is checked.
pub fn heads(input: &[u8]) {
    let Some((parts, body)) = bulkhead_fuzzing::parse_request(input) else { return };
    let mut head = RequestHead::new(parts);
    if head.parse_address(&["s3.test".to_owned()]).is_err() {
        return;
    }

    let signature = RequestSignature::parse(&head.headers, &head.query);
    if head.add_headers_from_query().is_err() {
        return;
    }
    if let Ok(Some(signature)) = signature {
        check_signature(&signature, &mut head);
    }

    let _ =
        (head.identify_call(), BodyDeclaration::from_headers(&head), content_headers(&head), tags::from_header(&head));
    let _ = (locks::from_headers(&head), locks::requests_governance_bypass(&head));
    let xml_body = Bytes::copy_from_slice(body);
    let head = Arc::new(head);
    let time = Timestamp(1_369_353_600_000);
    let condition_values = RequestConditionValues {
        head,
        parsed: Default::default(),
        xml_body,
        time,
        post_signature_algorithm: None,
        web_identity: None,
        region: "us-east-1".into(),
        is_source_ip_unverified: false,
    };
    Key::names().filter_map(|name| Key::parse(&name)).for_each(|key| drop(condition_values.get(&key)));
}

/// Asserts that a valid signature becomes invalid if the secret or the HTTP method changes.
fn check_signature(signature: &RequestSignature, head: &mut RequestHead) {
    let _ = signature.check_time(Timestamp(1_369_353_600_000));
    let is_valid = |secret, head: &RequestHead| signature.verify(secret, &SigningKeyCache::default(), head).is_ok();
    if is_valid(SECRET, head) {
        assert!(!is_valid("another", head), "the signature is valid with a different secret");
        let method = std::mem::replace(&mut head.method, Method::PATCH);
        assert!(!is_valid(SECRET, head), "the signature is valid for a different method");
        head.method = method;
    }
}

/// Checks that the result does not depend on how the input is split into fragments, and that a signed body decodes to
/// the same content with and without signature verification.
pub fn chunked_bodies(input: &[u8]) {
    let unsigned_result = decode(Decoder::unsigned(), input, input.len());
    assert_eq!(unsigned_result, decode(Decoder::unsigned(), input, 1));
    for has_signed_trailer in [false, true] {
        let signed_result = decode(Decoder::signed(seed_signature_chain(), has_signed_trailer), input, input.len());
        assert!(signed_result.is_err() || signed_result == unsigned_result, "{signed_result:?}");
    }

    let Ok((payload, trailers)) = unsigned_result else { return };
    assert!(payload.len() < input.len());
    let mut reencoded = if payload.is_empty() { Vec::new() } else { format!("{:x}\r\n", payload.len()).into_bytes() };
    reencoded.extend_from_slice(&payload);
    reencoded.extend_from_slice(if payload.is_empty() { b"0\r\n" } else { b"\r\n0\r\n" });
    trailers.iter().for_each(|(name, value)| reencoded.extend_from_slice(format!("{name}:{value}\r\n").as_bytes()));
    reencoded.extend_from_slice(b"\r\n");
    assert_eq!(decode(Decoder::unsigned(), &reencoded, 7), Ok((payload, trailers)));
}

/// Feeds `encoded` to the decoder in fragments of `fragment_bytes` bytes.
pub(crate) fn decode(
    mut decoder: Decoder,
    encoded: &[u8],
    fragment_bytes: usize,
) -> Result<(Vec<u8>, Trailers), BodyError> {
    let mut payload = Vec::new();
    for fragment in encoded.chunks(fragment_bytes.max(1)) {
        let mut input = Bytes::copy_from_slice(fragment);
        while let Some(bytes) = decoder.next_payload(&mut input)? {
            payload.extend_from_slice(&bytes);
        }
    }
    Ok((payload, decoder.finish()?.0))
}

/// Returns the signature chain with which the bodies in the fuzzer's seed corpus are signed.
fn seed_signature_chain() -> ChunkSignatureChain {
    let scope = CredentialScope::parse("AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request").expect("well formed");
    let date = parse_amz_date("20130524T000000Z").expect("a date");
    ChunkSignatureChain::new(SigningKey::new([0; 32], &scope, date), "0".repeat(64))
}

pub const TARGETS: [bulkhead_fuzzing::Target; 11] = [
    ("chunked_bodies", chunked_bodies),
    ("documents", fuzz_xml_documents),
    ("form_policies", form_policies),
    ("forms", forms),
    ("header_values", fuzz_header_and_query_values),
    ("heads", heads),
    ("kms_requests", kms_requests),
    ("queries", queries),
    ("sns_requests", crate::sns::fuzz),
    ("sqs_requests", super::sqs::fuzz),
    ("vouchers", vouchers),
];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}

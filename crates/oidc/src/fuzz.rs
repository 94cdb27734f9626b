//! Fuzz targets for the tokens of identity providers and the key sets that issuers publish. Discovery documents are not
//! fuzzed, because they are parsed only by serde.

use super::{IdentityToken, keys::IssuerKeys};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bulkhead_model::Timestamp;

pub const TARGETS: [bulkhead_fuzzing::Target; 2] =
    [("identity_tokens", fuzz_identity_token), ("issuer_keys", fuzz_issuer_keys)];

const NOW: Timestamp = Timestamp(1_000_000_000);

/// The input has the header, claims and signature on separate lines. They are not base64-encoded, because mutations of
/// encoded input would rarely get past the decoder.
pub fn fuzz_identity_token(input: &[u8]) {
    let _ = std::str::from_utf8(input).map(IdentityToken::parse);
    let parts: Vec<String> = input.splitn(3, |byte| *byte == b'\n').map(|part| BASE64.encode(part)).collect();
    let text = parts.join(".");
    let Ok(token) = IdentityToken::parse(&text) else { return };
    assert_eq!(format!("{}.{}", token.signing_input, BASE64.encode(&token.signature)), text);

    let claims = &token.claims;
    assert!(claims.matching_audience(&[]).is_err() && !claims.subject.is_empty());
    assert!(claims.string_claims().all(|(_, texts)| !texts.is_empty()));

    let _ = (
        claims.check_validity_period(NOW),
        claims.check_validity_period(Timestamp(0)),
        claims.check_validity_period(Timestamp(u64::MAX)),
    );
    assert!(!IssuerKeys::default().is_signature_valid(&token), "an empty key set verified a token");
}

/// Parses the input as an issuer's key set, and uses it to verify the token in `token.txt`. The seed corpus contains
/// the key that signed that token.
pub fn fuzz_issuer_keys(input: &[u8]) {
    let Ok(keys) = IssuerKeys::parse(input) else { return };
    let token = IdentityToken::parse(include_str!("token.txt").trim_end()).expect("a token");
    let is_valid = keys.is_signature_valid(&token);
    assert!(!is_valid || keys.has_key_for(&token));
    let tampered = IdentityToken { signing_input: format!("{}A", token.signing_input), ..token };
    assert!(!keys.is_signature_valid(&tampered), "a tampered token was verified");
}

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}

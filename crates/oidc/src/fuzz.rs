//! Fuzz targets: tokens of identity providers, and the keys that issuers publish. Discovery documents are read by serde alone.

use super::{Token, keys::IssuerKeys};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bulkhead_model::Timestamp;

pub const TARGETS: [bulkhead_fuzzing::Target; 2] = [("identity_tokens", tokens), ("issuer_keys", issuer_keys)];

const NOW: Timestamp = Timestamp(1_000_000_000);

/// Takes header, claims and signature, each on a line and not encoded yet, since no mutation would get behind the encoding.
pub fn tokens(input: &[u8]) {
    let _ = std::str::from_utf8(input).map(Token::parse);
    let parts: Vec<String> = input.splitn(3, |byte| *byte == b'\n').map(|part| BASE64.encode(part)).collect();
    let text = parts.join(".");
    let Ok(token) = Token::parse(&text) else { return };
    assert_eq!(format!("{}.{}", token.signed, BASE64.encode(&token.signature)), text);
    let claims = &token.claims;
    assert!(claims.audience_among(&[]).is_err() && !claims.subject.is_empty());
    assert!(claims.texts().all(|(_, texts)| !texts.is_empty()));
    let _ = (claims.check_time(NOW), claims.check_time(Timestamp(0)), claims.check_time(Timestamp(u64::MAX)));
    assert!(!IssuerKeys::default().verify(&token), "a signature of nobody");
}

/// Takes the document with an issuer's keys. The seed has the key of the token.
pub fn issuer_keys(input: &[u8]) {
    let Ok(keys) = IssuerKeys::parse(input) else { return };
    let token = Token::parse(include_str!("token.txt").trim_end()).expect("a token");
    let is_valid = keys.verify(&token);
    assert!(!is_valid || keys.has_key_of(&token));
    let another = Token { signed: format!("{}A", token.signed), ..token };
    assert!(!keys.verify(&another), "any text will do");
}

#[test]
fn no_token_and_no_key_set_breaks_its_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}

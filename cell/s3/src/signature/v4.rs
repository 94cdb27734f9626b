//! Signature version 4: builds the canonical request and derives the signing key.

use crate::{
    error::{Code, Error},
    head::RequestHead,
};
use bulkhead_cell_index::date::amz_date;
use bulkhead_cell_limits::CACHED_REGION_BYTES_MAX;
use bulkhead_model::Timestamp;
use hmac::{Hmac, KeyInit, Mac};
use http::HeaderMap;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use sha2::{Digest, Sha256};

/// The only supported algorithm.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The characters that are percent-encoded in the canonical request: all except the unreserved ones.
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const PATH_ENCODE_SET: &AsciiSet = &ENCODE_SET.remove(b'/');

/// A credential scope, such as `20260101/us-east-1/s3/aws4_request`, and the access key id in front of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CredentialScope {
    pub access_key: String,
    pub date: String,
    pub region: String,
    pub service: String,
}

impl CredentialScope {
    /// Reads `<key>/<date>/<region>/<service>/aws4_request`.
    pub fn parse(text: &str) -> Option<Self> {
        let [access_key, date, region, service] = bulkhead_s3::credential::split(text)?.map(str::to_owned);
        Some(Self { access_key, date, region, service })
    }
}

/// The names in `a;b;c`, in lower case and sorted.
pub fn parse_signed_headers(value: &str) -> Vec<String> {
    let mut names: Vec<String> = value.split(';').map(str::to_ascii_lowercase).collect();
    names.sort_unstable();
    names
}

/// Caches the signing key that was last derived from a secret. Most requests of a client have the same scope, and
/// deriving the key takes most of the time of verifying a signature.
#[derive(Default)]
pub struct SigningKeyCache(Mutex<Option<(CredentialScope, [u8; 32])>>);

impl SigningKeyCache {
    /// Returns the signing key for a scope. `secret` must be the secret that this cache belongs to.
    pub fn get_or_derive(&self, secret: &str, scope: &CredentialScope) -> [u8; 32] {
        if scope.region.len() > CACHED_REGION_BYTES_MAX {
            return derive_signing_key(secret, scope);
        }
        let cached = &mut *self.0.lock();
        match cached {
            Some((cached_scope, key)) if cached_scope == scope => *key,
            _ => cached.insert((scope.clone(), derive_signing_key(secret, scope))).1,
        }
    }
}

fn derive_signing_key(secret: &str, scope: &CredentialScope) -> [u8; 32] {
    let key = hmac(format!("AWS4{secret}").as_bytes(), scope.date.as_bytes());
    [scope.region.as_str(), scope.service.as_str(), "aws4_request"]
        .iter()
        .fold(key, |key, part| hmac(&key, part.as_bytes()))
}

/// The signing key of a secret for one scope, and the date and scope that every signature of the request covers.
#[derive(Clone)]
pub struct SigningKey {
    key: [u8; 32],
    /// The request's `x-amz-date` and credential scope, as they appear in the string to sign.
    date_and_scope: String,
}

impl SigningKey {
    /// `key` must have been derived for `scope`.
    pub fn new(key: [u8; 32], scope: &CredentialScope, date: Timestamp) -> Self {
        let date_and_scope =
            format!("{}\n{}/{}/{}/aws4_request", amz_date(date), scope.date, scope.region, scope.service);
        Self { key, date_and_scope }
    }

    /// Whether `signature` is valid for `text` alone, without the date and scope. Used for the policy of a browser POST
    /// upload form.
    pub fn verify_text(&self, text: &str, signature: &str) -> bool {
        let mut decoded = [0; 32];
        let mac = new_hmac(&self.key).chain_update(text.as_bytes());
        hex::decode_to_slice(signature, &mut decoded).is_ok() && mac.verify_slice(&decoded).is_ok()
    }

    /// Whether `signature` is valid for `algorithm`, the request's date and scope, and `text`.
    pub fn verify(&self, algorithm: &str, text: &str, signature: &str) -> bool {
        let mut mac = new_hmac(&self.key);
        for part in [algorithm, "\n", &self.date_and_scope, "\n", text] {
            mac.update(part.as_bytes());
        }
        let mut decoded = [0; 32];
        hex::decode_to_slice(signature, &mut decoded).is_ok() && mac.verify_slice(&decoded).is_ok()
    }
}

/// Verifies the signature of a request for the given method, and returns the key.
///
/// # Errors
/// Fails with `SignatureDoesNotMatch` if the signature is not valid.
pub fn verify(
    key: SigningKey,
    (method, head): (&str, &RequestHead),
    signed_headers: &[String],
    payload_hash: &str,
    signature: &str,
) -> Result<SigningKey, Error> {
    let path = head.uri.path();
    let canonical_path = percent_encode(&percent_decode_str(path).collect::<Vec<u8>>(), PATH_ENCODE_SET).to_string();
    let is_valid = |path: &str, order| {
        let request_hash = hex::encode(canonical_request_hash(
            (method, head),
            (path, &canonical_query(head, order)),
            signed_headers,
            payload_hash,
        ));
        key.verify(ALGORITHM, &request_hash, signature)
    };

    // Some clients sign the path as they send it, though it has characters that should be encoded.
    if is_valid(&canonical_path, ValueOrder::Sorted) || (path != canonical_path && is_valid(path, ValueOrder::Sorted)) {
        return Ok(key);
    }

    // MinIO's Go client, and therefore `mc watch`, does not sort the values of the repeated `events` parameter.
    if head.query.has("events") && is_valid(&canonical_path, ValueOrder::AsSent) {
        return Ok(key);
    }
    Err(Code::SignatureDoesNotMatch.into())
}

/// Returns a digest of a signature and of the request, scope and date that it covers. Cells compare it, so it must be
/// the same in all builds.
pub fn request_digest(
    head: &RequestHead,
    (scope, date): (&CredentialScope, Timestamp),
    signed_headers: &[String],
    payload_hash: &str,
    signature: &str,
) -> [u8; 32] {
    let target = (head.uri.path(), &*canonical_query(head, ValueOrder::Sorted));
    let request_hash = canonical_request_hash((head.method.as_str(), head), target, signed_headers, payload_hash);
    let CredentialScope { access_key, region, service, .. } = scope;
    let credential = format!("{access_key}/{}/{region}/{service}/{signature}", amz_date(date));
    Sha256::new_with_prefix(request_hash).chain_update(credential).finalize().into()
}

/// The hash of the canonical request.
fn canonical_request_hash(
    (method, head): (&str, &RequestHead),
    (path, query): (&str, &str),
    signed_headers: &[String],
    payload_hash: &str,
) -> [u8; 32] {
    let mut hash = Sha256::new();
    let mut add = |parts: &[&[u8]]| parts.iter().for_each(|part| hash.update(part));
    add(&[method.as_bytes(), b"\n", path.as_bytes(), b"\n", query.as_bytes(), b"\n"]);
    for name in signed_headers {
        add(&[name.as_bytes(), b":", &canonical_header_value(&head.headers, name), b"\n"]);
    }
    add(&[b"\n", signed_headers.join(";").as_bytes(), b"\n", payload_hash.as_bytes()]);
    hash.finalize().into()
}

/// The order in which the values of a repeated query parameter are signed.
#[derive(Clone, Copy)]
enum ValueOrder {
    Sorted,
    AsSent,
}

/// The query parameters except the signature, encoded and sorted by name.
fn canonical_query(head: &RequestHead, order: ValueOrder) -> String {
    let encode = |text: &str| percent_encode(text.as_bytes(), ENCODE_SET).to_string();
    let signed_parameters = head.query.iter().filter(|(name, _)| *name != "X-Amz-Signature");
    let mut pairs: Vec<(String, String)> =
        signed_parameters.map(|(name, value)| (encode(name), encode(value))).collect();
    match order {
        ValueOrder::Sorted => pairs.sort_unstable(),
        ValueOrder::AsSent => pairs.sort_by(|(a, _), (b, _)| a.cmp(b)),
    }

    let pairs: Vec<String> = pairs.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join("&")
}

/// All values of a header, trimmed and with repeated spaces collapsed.
fn canonical_header_value(headers: &HeaderMap, name: &str) -> Vec<u8> {
    let mut joined = Vec::new();
    for (index, value) in headers.get_all(name).iter().enumerate() {
        if index > 0 {
            joined.push(b',');
        }

        let mut words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        joined.extend_from_slice(words.next().unwrap_or_default());
        for word in words {
            joined.push(b' ');
            joined.extend_from_slice(word);
        }
    }

    joined
}

fn new_hmac(key: &[u8]) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length")
}

fn hmac(key: &[u8], text: &[u8]) -> [u8; 32] {
    new_hmac(key).chain_update(text).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_for_oversized_region_is_not_cached() {
        let cache = SigningKeyCache::default();
        let scope = CredentialScope { region: "r".repeat(CACHED_REGION_BYTES_MAX + 1), ..CredentialScope::default() };
        assert_eq!(cache.get_or_derive("secret", &scope), derive_signing_key("secret", &scope));
        assert!(cache.0.lock().is_none());
    }

    #[test]
    fn cached_key_is_not_reused_for_another_scope() {
        let cache = SigningKeyCache::default();
        for scope in ["k/20130524/us-east-1/s3/aws4_request", "k/20130525/us-east-1/s3/aws4_request"] {
            let scope = CredentialScope::parse(scope).expect("a scope");
            for _ in 0..2 {
                assert_eq!(cache.get_or_derive("secret", &scope), derive_signing_key("secret", &scope), "{scope:?}");
            }
        }
    }
}

//! Fingerprints a request so that its retries are recognised, ignoring the parts that differ between attempts. The
//! fingerprint is called a shape.

use bulkhead_model::AccountId;
use http::{HeaderMap, Uri};
use serde::{Deserialize, Serialize};

/// A request's fingerprint. Both hashes include account and operation, so a shape belongs to one account.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestShape {
    pub account: AccountId,
    /// The name of the S3 operation, such as `PutObject`.
    pub operation: String,
    /// A hash of the path, parameters and headers, which include the body's length and digest. It identifies retries of
    /// one request.
    #[serde(rename = "exact")]
    pub exact_hash: u64,
    /// A hash that covers only the names of the parameters and headers, and neither their values nor the path. It
    /// identifies similar requests.
    #[serde(rename = "kind")]
    pub similarity_hash: u64,
}

/// Headers that differ between attempts, or that do not change the meaning of the request.
const IGNORED_HEADERS: &[&str] = &[
    "authorization",
    "connection",
    "date",
    "expect",
    "host",
    "traceparent",
    "tracestate",
    "user-agent",
    "x-amz-date",
    "x-request-id",
];
/// Prefixes of other ignored headers.
const IGNORED_HEADER_PREFIXES: &[&str] = &["amz-sdk-", "x-bulkhead-", "x-forwarded-"];
/// Parameters that only carry the signature.
const SIGNATURE_PARAMETERS: &[&str] = &[
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
];

impl RequestShape {
    /// The shape of a request of `account` for `operation`.
    pub fn for_request(account: AccountId, operation: &str, uri: &Uri, headers: &HeaderMap) -> Self {
        let mut exact_hasher = blake3::Hasher::new();
        let mut similarity_hasher = blake3::Hasher::new();
        for hasher in [&mut exact_hasher, &mut similarity_hasher] {
            hasher.update(&account.value().to_be_bytes());
            hash_field(hasher, operation.as_bytes());
        }

        hash_field(&mut exact_hasher, uri.path().as_bytes());
        for (name, name_and_value) in bulkhead_s3::query::raw_parameters(uri.query().unwrap_or_default()) {
            if !SIGNATURE_PARAMETERS.contains(&name) {
                hash_field(&mut exact_hasher, name_and_value.as_bytes());
                hash_field(&mut similarity_hasher, name.as_bytes());
            }
        }

        let is_ignored = |name: &str| {
            IGNORED_HEADERS.contains(&name) || IGNORED_HEADER_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        };
        let hashed_headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        let mut hashed_headers: Vec<(&str, &[u8])> = hashed_headers.filter(|(name, _)| !is_ignored(name)).collect();

        // Proxies and clients change the order of headers between attempts.
        hashed_headers.sort_unstable();
        for (name, value) in hashed_headers {
            for hasher in [&mut exact_hasher, &mut similarity_hasher] {
                hash_field(hasher, name.as_bytes());
            }
            hash_field(&mut exact_hasher, value);
        }

        Self {
            account,
            operation: operation.to_owned(),
            exact_hash: truncate_hash(&exact_hasher),
            similarity_hash: truncate_hash(&similarity_hasher),
        }
    }
}

/// Hashes the length first, so that adjacent fields cannot be confused.
fn hash_field(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_be_bytes());
    hasher.update(bytes);
}

fn truncate_hash(hasher: &blake3::Hasher) -> u64 {
    let hash = hasher.finalize();
    let (first_bytes, _) = hash.as_bytes().split_first_chunk::<8>().expect("a hash has 32 bytes");
    u64::from_be_bytes(*first_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderName, HeaderValue};

    fn shape(
        account_number: u64,
        operation: &str,
        uri: &str,
        headers: &[(&'static str, &'static str)],
    ) -> RequestShape {
        let headers =
            headers.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let account = AccountId::new(AccountId::FIRST + account_number).expect("in range");
        RequestShape::for_request(account, operation, &uri.parse().expect("the URI is valid"), &headers.collect())
    }

    #[test]
    fn retried_request_keeps_its_shape() {
        let first = shape(1, "GetObject", "/b/k?X-Amz-Date=1&versionId=2", &[("authorization", "a"), ("range", "0-1")]);
        let retry = shape(
            1,
            "GetObject",
            "/b/k?versionId=2&X-Amz-Signature=5",
            &[("range", "0-1"), ("x-amz-date", "2"), ("amz-sdk-request", "attempt=2"), ("x-bulkhead-epoch", "2")],
        );
        assert_eq!(first, retry);
    }

    #[test]
    fn header_order_does_not_change_shape() {
        let range = ("range", "0-1");
        let checksum_mode = ("x-amz-checksum-mode", "ENABLED");
        let [first, retry] =
            [[range, checksum_mode], [checksum_mode, range]].map(|headers| shape(1, "GetObject", "/b/k", &headers));
        assert_eq!(first, retry);
    }

    #[test]
    fn similarity_hash_ignores_key_and_values_but_not_account_or_names() {
        let first = shape(1, "GetObject", "/b/k", &[("range", "0-1")]);
        for other in
            [shape(1, "GetObject", "/b/j", &[("range", "0-1")]), shape(1, "GetObject", "/b/k", &[("range", "0-2")])]
        {
            assert!(other.exact_hash != first.exact_hash && other.similarity_hash == first.similarity_hash);
        }

        for other in [
            shape(2, "GetObject", "/b/k", &[("range", "0-1")]),
            shape(1, "HeadObject", "/b/k", &[("range", "0-1")]),
            shape(1, "GetObject", "/b/k", &[]),
            shape(1, "GetObject", "/b/k?partNumber=1", &[("range", "0-1")]),
        ] {
            assert!(other.exact_hash != first.exact_hash && other.similarity_hash != first.similarity_hash);
        }
    }
}

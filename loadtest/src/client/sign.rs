//! AWS Signature Version 4 in the `Authorization` header.

use super::{raw::RawRequest, session::Credentials};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use std::fmt::Write as _;

/// Whether the signature covers the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PayloadSigning {
    /// The body is not part of the signature; nothing is hashed.
    Unsigned,
    /// The signature includes the SHA-256 of the body. A generated body is therefore generated twice: once to hash it
    /// and once to send it.
    Signed,
}

const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
const DATE_FORMAT: &[time::format_description::FormatItem<'_>] =
    time::macros::format_description!("[year][month][day]T[hour][minute][second]Z");

/// Cached parts of signatures: the signing key for the current day, and the formatted date for the current second.
#[derive(Default)]
pub struct SigningCache {
    /// The day, region and service that `keyed_hmac` belongs to.
    scope: String,
    /// An HMAC initialized with the day's key. Each signature uses a clone.
    keyed_hmac: Option<Hmac<Sha256>>,
    /// The Unix time, in seconds, from which `date` was formatted.
    date_unix_seconds: i64,
    date: String,
}

/// The headers that a signature adds to a request.
pub struct SignatureHeaders {
    pub date: String,
    pub content_sha256: String,
    pub authorization: String,
}

/// Signs `request` for `host` as of `now`.
pub fn sign(
    request: &RawRequest<'_>,
    host: &str,
    credentials: &Credentials,
    payload_signing: PayloadSigning,
    now: time::OffsetDateTime,
    cache: &mut SigningCache,
) -> SignatureHeaders {
    if cache.date.is_empty() || cache.date_unix_seconds != now.unix_timestamp() {
        cache.date = now.format(DATE_FORMAT).expect("every date has the components that this format uses");
        cache.date_unix_seconds = now.unix_timestamp();
    }

    let date = cache.date.clone();
    let day = &date[..8];
    let content_sha256 = match payload_signing {
        PayloadSigning::Unsigned => UNSIGNED_PAYLOAD.to_owned(),
        PayloadSigning::Signed => hash_body(request),
    };

    let (canonical, signed_header_names) = canonical_request(request, host, &date, &content_sha256);
    let scope = format!("{day}/{}/{}/aws4_request", credentials.region, request.service);
    let to_sign = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", hex::encode(Sha256::digest(canonical)));
    if cache.scope != scope {
        cache.keyed_hmac = Some(keyed_hmac(&derive_key(credentials, day, request.service)));
        cache.scope.clone_from(&scope);
    }

    let mut mac = cache.keyed_hmac.clone().expect("the HMAC is cached for the current scope");
    mac.update(to_sign.as_bytes());
    let signature = hex::encode(mac.finalize().into_bytes());
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={signed_header_names}, Signature={signature}",
        credentials.access_key_id
    );
    SignatureHeaders { date, content_sha256, authorization }
}

fn canonical_request(request: &RawRequest<'_>, host: &str, date: &str, content_sha256: &str) -> (String, String) {
    let mut headers = vec![("host", host), ("x-amz-content-sha256", content_sha256), ("x-amz-date", date)];
    headers
        .extend(request.headers.iter().filter(|(name, _)| name.starts_with("x-amz-")).map(|(n, v)| (*n, v.as_str())));
    headers.sort_unstable();

    let signed_header_names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let mut text = format!("{}\n{}\n{}\n", request.method, request.path(), request.query_string());
    for (name, value) in &headers {
        writeln!(text, "{name}:{}", value.trim()).expect("writing to a String cannot fail");
    }

    write!(text, "\n{signed_header_names}\n{content_sha256}").expect("writing to a String cannot fail");
    (text, signed_header_names)
}

fn hash_body(request: &RawRequest<'_>) -> String {
    let mut hasher = Sha256::new();
    let mut body = request.payload.clone();
    while let Some(data) = body.next_buffer() {
        hasher.update(&data);
    }
    hex::encode(hasher.finalize())
}

fn derive_key(credentials: &Credentials, day: &str, service: &str) -> Vec<u8> {
    let secret = format!("AWS4{}", credentials.secret_access_key);
    [day, &credentials.region, service, "aws4_request"]
        .iter()
        .fold(secret.into_bytes(), |key, part| hmac(&key, part.as_bytes()))
}

fn keyed_hmac(key: &[u8]) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length")
}

fn hmac(key: &[u8], text: &[u8]) -> Vec<u8> {
    let mut mac = keyed_hmac(key);
    mac.update(text);
    mac.finalize().into_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Payload;
    use http::Method;

    /// Uses the example "GET Bucket (List Objects)" from Amazon's documentation of the `Authorization` header.
    #[test]
    fn signature_matches_aws_listing_example() {
        let credentials = Credentials {
            access_key_id: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_access_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            region: "us-east-1".into(),
        };

        let mut request = RawRequest::new(Method::GET, "", "");
        request.query = vec![("max-keys", "2".into()), ("prefix", "J".into())];
        request.payload = Payload::Empty;

        let now = time::macros::datetime!(2013-05-24 00:00:00 UTC);
        let host = "examplebucket.s3.amazonaws.com";
        let signature_headers =
            sign(&request, host, &credentials, PayloadSigning::Signed, now, &mut SigningCache::default());
        assert!(
            signature_headers
                .authorization
                .ends_with("Signature=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
            "{}",
            signature_headers.authorization
        );
    }
}

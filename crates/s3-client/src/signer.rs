//! Signs requests with AWS Signature Version 4.

use bulkhead_model::{Timestamp, probe};
use bulkhead_service::client::ClientError;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use time::{OffsetDateTime, macros::format_description};

/// The service name that selects [`SignatureDialect::GOOGLE`].
pub(crate) const GOOGLE_STORAGE_SERVICE: &str = "storage";

/// The names in which Google's variant of Signature Version 4 differs from the original.
struct SignatureDialect {
    prefix: &'static str,
    scope_terminator: &'static str,
    date_header: &'static str,
    payload_hash_header: &'static str,
}

impl SignatureDialect {
    const AWS: Self = Self {
        prefix: "AWS4",
        scope_terminator: "aws4_request",
        date_header: "x-amz-date",
        payload_hash_header: "x-amz-content-sha256",
    };
    const GOOGLE: Self = Self {
        prefix: "GOOG4",
        scope_terminator: "goog4_request",
        date_header: "x-goog-date",
        payload_hash_header: "x-goog-content-sha256",
    };
}

/// Credentials and region for signing.
#[derive(Clone)]
pub struct Signer {
    pub region: String,
    pub access_key_id: String,
    pub secret_access_key: String,
}

impl Signer {
    /// Returns the signer for the account that is used to probe a cell.
    pub fn for_probe_account(secret_access_key: String) -> Self {
        Self { region: "us-east-1".into(), access_key_id: probe::ACCESS_KEY_ID.into(), secret_access_key }
    }

    /// The key that signs requests to `service`, such as `s3` or `kms`, at this time.
    pub fn signing_key(&self, service: &str, now: Timestamp) -> SigningKey {
        let dialect = if service == GOOGLE_STORAGE_SERVICE { SignatureDialect::GOOGLE } else { SignatureDialect::AWS };
        let date = amz_date(now);
        let parts = [&date[..8], self.region.as_str(), service, dialect.scope_terminator];
        let scope = parts.join("/");

        let secret = format!("{}{}", dialect.prefix, self.secret_access_key);
        let key = parts.iter().fold(secret.into_bytes(), |key, part| hmac(&key, part));

        SigningKey { date, credential: format!("{}/{scope}", self.access_key_id), scope, key, dialect }
    }

    /// Signs a request, and returns `headers` together with the date, payload hash and `Authorization` headers.
    /// `headers` must include `host`. The path and the query must be encoded, and the query sorted;
    /// [`Request`](crate::Request) does that.
    ///
    /// # Errors
    /// Fails if a header or the access key id contains a character that HTTP does not allow.
    pub fn sign_for_service(
        &self,
        service: &str,
        (method, path, query): (&Method, &str, &str),
        headers: &[(&str, String)],
        body: &[u8],
        now: Timestamp,
    ) -> Result<HeaderMap, ClientError> {
        let key = self.signing_key(service, now);
        let SignatureDialect { date_header, payload_hash_header, .. } = key.dialect;
        let payload_hash = match headers.iter().find(|(name, _)| *name == payload_hash_header) {
            Some((_, given_hash)) => given_hash.clone(),
            None => hex::encode(Sha256::digest(body)),
        };

        let added_headers = [(date_header, key.date.clone()), (payload_hash_header, payload_hash.clone())];
        let mut signed_headers =
            Vec::from_iter(headers.iter().cloned().chain(added_headers).collect::<BTreeMap<_, _>>());
        let request = CanonicalRequest {
            method: method.as_str(),
            path,
            query,
            headers: &signed_headers,
            payload_hash: &payload_hash,
        };

        signed_headers.push(("authorization", key.authorization(&request)));

        let to_header = |(name, value): (&str, String)| {
            let mut value = HeaderValue::from_bytes(value.as_bytes())
                .map_err(|error| ClientError::InvalidRequest(error.to_string()))?;
            value.set_sensitive(name == header::AUTHORIZATION.as_str());
            let name = HeaderName::try_from(name).map_err(|error| ClientError::InvalidRequest(error.to_string()))?;
            Ok((name, value))
        };
        signed_headers.into_iter().map(to_header).collect()
    }
}

/// The parts of a request that a signature covers, each already in its canonical form.
pub struct CanonicalRequest<'r> {
    pub method: &'r str,
    pub path: &'r str,
    pub query: &'r str,
    /// Sorted by name.
    pub headers: &'r [(&'r str, String)],
    pub payload_hash: &'r str,
}

impl CanonicalRequest<'_> {
    fn header_names(&self) -> String {
        self.headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";")
    }
}

/// A key that is derived for one service and time.
pub struct SigningKey {
    /// The value of `x-amz-date`.
    pub date: String,
    /// The access key id followed by the credential scope, as in the `Credential` field of a signed request.
    pub credential: String,
    scope: String,
    key: Vec<u8>,
    dialect: SignatureDialect,
}

impl SigningKey {
    /// The value of the `Authorization` header.
    pub fn authorization(&self, request: &CanonicalRequest<'_>) -> String {
        let names = request.header_names();
        let signature = self.sign_request(request);
        let prefix = self.dialect.prefix;
        format!("{prefix}-HMAC-SHA256 Credential={}, SignedHeaders={names}, Signature={signature}", self.credential)
    }

    /// The signature of a request, in hexadecimal.
    pub fn sign_request(&self, request: &CanonicalRequest<'_>) -> String {
        let CanonicalRequest { method, path, query, headers, payload_hash } = request;
        let collapse_spaces = |value: &str| value.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let lines: String =
            headers.iter().map(|(name, value)| format!("{name}:{}\n", collapse_spaces(value))).collect();
        let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{}\n{payload_hash}", request.header_names());

        let hash = hex::encode(Sha256::digest(canonical));
        self.sign_text(&format!("{}-HMAC-SHA256\n{}\n{}\n{hash}", self.dialect.prefix, self.date, self.scope))
    }

    /// Returns the signature of an arbitrary text, such as the policy of a POST form, in hexadecimal.
    pub fn sign_text(&self, text: &str) -> String {
        hex::encode(hmac(&self.key, text))
    }
}

fn hmac(key: &[u8], message: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(message.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

fn amz_date(now: Timestamp) -> String {
    let seconds = i64::try_from(now.unix_seconds()).unwrap_or(0);
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    time.format(format).expect("the format uses only components that every timestamp has")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signing_key_and_date_match_aws_examples() {
        // From "Deriving a signing key" in AWS's documentation of Signature Version 4.
        let secret = b"AWS4wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_vec();
        let key = ["20150830", "us-east-1", "iam", "aws4_request"].iter().fold(secret, |key, part| hmac(&key, part));
        assert_eq!(hex::encode(key), "c4afb1cc5771d871763a393e44b703571b55cc28424d1a5e86da6ed3c154a4b9");
        assert_eq!(amz_date(Timestamp(1_440_938_160_000)), "20150830T123600Z");
    }
}

//! Builds requests whose path and query are encoded and sorted as Signature Version 4 requires.

use crate::{QUERY_ENCODE_SET, Signer, signer::GOOGLE_STORAGE_SERVICE};
use bulkhead_model::Timestamp;
use bulkhead_service::client::{Client, ClientError, full_body};
use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use percent_encoding::{AsciiSet, utf8_percent_encode};
use std::{borrow::Cow, collections::BTreeMap, net::SocketAddr, time::Duration};

const PATH_ENCODE_SET: &AsciiSet = &QUERY_ENCODE_SET.remove(b'/');
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A request that is not signed yet. Callers sign it again for each retry.
#[derive(Clone)]
pub struct Request {
    service: &'static str,
    method: Method,
    /// The percent-encoded path.
    path: String,
    /// The percent-encoded names and values of the query parameters.
    query: BTreeMap<String, String>,
    headers: Vec<(Cow<'static, str>, String)>,
    body: Bytes,
}

impl Request {
    /// Creates a request to S3. Pass an empty `key` to address the bucket itself. Pass an empty `bucket` to list
    /// buckets, or if the host name contains the bucket.
    pub fn new(method: Method, bucket: &str, key: &str) -> Self {
        let slash = if bucket.is_empty() || key.is_empty() { "" } else { "/" };
        let path = format!("/{}{slash}{}", encode(bucket), utf8_percent_encode(key, PATH_ENCODE_SET));

        Self { service: "s3", method, path, query: BTreeMap::new(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Creates a request to STS. `form` must be URL-encoded.
    pub fn sts(form: &'static str) -> Self {
        Self { service: "sts", ..Self::new(Method::POST, "", "").body(form) }
    }

    /// Creates a request to IAM. `form` must be URL-encoded.
    pub fn iam(form: String) -> Self {
        let request = Self::new(Method::POST, "", "").header("content-type", "application/x-www-form-urlencoded");
        Self { service: "iam", ..request.body(form) }
    }

    /// Creates a request to SNS. `form` must be URL-encoded.
    pub fn sns(form: String) -> Self {
        Self { service: "sns", ..Self::iam(form) }
    }

    /// Selects the signature of Google Cloud Storage, which rejects `x-goog-` headers in a request signed for S3.
    pub fn for_google_storage(self) -> Self {
        Self { service: GOOGLE_STORAGE_SERVICE, ..self }
    }

    /// Sets a query parameter.
    pub fn query(mut self, name: &str, value: &str) -> Self {
        self.query.insert(encode(name), encode(value));
        self
    }

    /// Adds a header, which is signed. `name` must be in lower case.
    pub fn header(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Leaves the body out of the signature, so that the caller can replace it with a stream.
    pub fn unsigned_payload(self) -> Self {
        self.header("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
    }

    /// Adds the token of temporary credentials.
    pub fn session_token(mut self, token: Option<String>) -> Self {
        self.headers.extend(token.map(|token| ("x-amz-security-token".into(), token)));
        self
    }

    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    pub fn method(&self) -> &Method {
        &self.method
    }

    /// The encoded path.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The names of the query parameters that have no value, such as `uploads`.
    pub fn valueless_parameters(&self) -> impl Iterator<Item = &str> {
        self.query.iter().filter(|(_, value)| value.is_empty()).map(|(name, _)| name.as_str())
    }

    /// Returns the request target: the encoded path followed by the query.
    pub fn path_and_query(&self) -> String {
        if self.query.is_empty() { self.path.clone() } else { format!("{}?{}", self.path, self.query_string()) }
    }

    /// All headers of the request, including `host` and the signature.
    ///
    /// # Errors
    /// If a header or the access key id contains a character that HTTP does not allow.
    pub fn signed_headers(&self, signer: &Signer, host: &str, now: Timestamp) -> Result<HeaderMap, ClientError> {
        let mut headers: Vec<_> = self.headers.iter().map(|(name, value)| (&**name, value.clone())).collect();
        headers.push(("host", host.to_owned()));

        signer.sign_for_service(
            self.service,
            (&self.method, &self.path, &self.query_string()),
            &headers,
            &self.body,
            now,
        )
    }

    /// Returns the signed request for the S3 server at `origin`, such as `https://s3.example.org`.
    ///
    /// # Errors
    /// Fails if the URL or a header is invalid.
    pub fn sign(&self, signer: &Signer, origin: &str, now: Timestamp) -> Result<http::Request<Bytes>, ClientError> {
        let invalid_request = |reason: String| ClientError::InvalidRequest(reason);
        let (_, host) = origin.split_once("://").ok_or_else(|| invalid_request(format!("{origin} has no scheme")))?;

        let builder = http::Request::builder().method(&self.method).uri(format!("{origin}{}", self.path_and_query()));
        let mut request = builder.body(self.body.clone()).map_err(|error| invalid_request(error.to_string()))?;
        *request.headers_mut() = self.signed_headers(signer, host, now)?;

        Ok(request)
    }

    /// Signs the request and sends it once to a router or node. Returns the response, whatever its status.
    ///
    /// # Errors
    /// If there is no response within `timeout`.
    pub async fn send(
        &self,
        signer: &Signer,
        client: &Client,
        to: SocketAddr,
        now: Timestamp,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let headers = self.signed_headers(signer, &to.to_string(), now)?;
        let mut request =
            client.build_request(self.method.clone(), to, &self.path_and_query(), full_body(self.body.clone()))?;
        request.headers_mut().extend(headers);

        client.call(request, timeout, RESPONSE_BYTES_MAX).await
    }

    fn query_string(&self) -> String {
        self.query.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
    }
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, QUERY_ENCODE_SET).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_encoded_and_only_keys_keep_their_slashes() {
        for (bucket, key, expected) in [
            ("", "", "/"),
            ("b", "", "/b"),
            ("", "k", "/k"),
            ("b", "/a b+%?/../ü~/", "/b//a%20b%2B%25%3F/../%C3%BC~/"),
            ("b/k?acl", "", "/b%2Fk%3Facl"),
        ] {
            assert_eq!(Request::new(Method::GET, bucket, key).path_and_query(), expected);
        }
    }

    #[test]
    fn query_is_encoded_and_sorted_by_name() {
        let request = Request::new(Method::GET, "b", "").query("a-b", "x/y &=").query("versions", "").query("a", "1");

        assert_eq!(request.path_and_query(), "/b?a=1&a-b=x%2Fy%20%26%3D&versions=");
        assert_eq!(request.valueless_parameters().collect::<Vec<_>>(), ["versions"]);
    }

    /// The examples are from "Authenticating Requests: Using the Authorization Header" in the documentation of Amazon
    /// S3.
    #[test]
    fn documented_requests_have_the_documented_signatures() {
        let signer = Signer {
            region: "us-east-1".into(),
            access_key_id: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_access_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
        };
        let list = Request::new(Method::GET, "", "").query("prefix", "J").query("max-keys", "2");
        let get = Request::new(Method::GET, "", "test.txt").header("range", "bytes=0-9");

        for (request, signature) in [
            (list, "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
            (get, "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"),
        ] {
            let signed = request.sign(&signer, "https://examplebucket.s3.amazonaws.com", Timestamp(1_369_353_600_000));
            let signed = signed.expect("a valid request");
            let authorization = &signed.headers()["authorization"];

            assert!(authorization.is_sensitive());
            assert!(authorization.to_str().expect("ASCII").ends_with(signature));
        }
    }

    /// The expected signature was computed with a separate implementation.
    #[test]
    fn google_storage_request_has_a_goog4_signature() {
        let signer = Signer { region: "auto".into(), access_key_id: "id".into(), secret_access_key: "secret".into() };
        let request = Request::new(Method::PUT, "b", "k").header("x-goog-if-generation-match", "0").body("body");
        let headers = request.for_google_storage().signed_headers(&signer, "gcs.test", Timestamp(0)).expect("valid");
        assert_eq!(
            headers["authorization"],
            "GOOG4-HMAC-SHA256 Credential=id/19700101/auto/storage/goog4_request, \
             SignedHeaders=host;x-goog-content-sha256;x-goog-date;x-goog-if-generation-match, \
             Signature=708069f30cf91099f51e9b5cff5e5360e34b0e814b2f7b54dff65feb132465c1"
        );
    }

    #[test]
    fn header_that_is_not_ascii_is_sent_unchanged() {
        let signer = Signer { region: "auto".into(), access_key_id: "id".into(), secret_access_key: "secret".into() };
        let request = Request::new(Method::PUT, "b", "k").header("content-disposition", "inline; filename=Müller");
        let headers = request.signed_headers(&signer, "s3.test", Timestamp(0)).expect("valid");
        assert_eq!(headers["content-disposition"], "inline; filename=Müller");
    }

    #[test]
    fn sts_request_signs_its_service_and_session_token() {
        let request = Request::sts("Action=RevokeSession").session_token(Some("token".into()));

        let headers =
            request.signed_headers(&Signer::for_probe_account("secret".into()), "host", Timestamp(0)).expect("valid");

        let expected = "/sts/aws4_request, SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-security-token,";
        assert!(headers["authorization"].to_str().expect("ASCII").contains(expected));
        assert_eq!(headers["x-amz-security-token"], "token");
    }
}

//! Signs, sends and retries the requests to one bucket.

use crate::{
    Error, Profile, ProgressMonitor, Result,
    credentials::Credentials,
    limits::{
        ATTEMPTS_MAX, ATTEMPTS_WHILE_UNAVAILABLE_MAX, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX, RETRY_PAUSE_MAX,
        RETRY_PAUSE_MIN,
    },
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_model::backoff;
use bulkhead_pieces::frame::{self, Encoding};
use bulkhead_s3_client::{
    Request, Signer,
    responses::{self, S3Error},
};
use bulkhead_service::{
    Env,
    client::{ClientError, ExternalClient},
};
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::runtime::Handle;

#[derive(Clone)]
pub struct BucketClient {
    pub(crate) name: String,
    pub(crate) monitor: Arc<ProgressMonitor>,
    pub(crate) env: Env,
    /// Locked while a file is transferred in parallel parts. Only one such transfer runs at a time, to limit memory
    /// use.
    pub(crate) large_transfer_lock: Arc<Mutex<()>>,
    profile: Arc<Profile>,
    client: ExternalClient,
    runtime: Handle,
    /// Whether the endpoint has ever responded. If not, its address is probably wrong, and connection failures are
    /// retried only briefly.
    has_responded: Arc<AtomicBool>,
}

impl BucketClient {
    /// Creates a client for the bucket. Sends no request.
    pub fn new(profile: Profile, name: &str, monitor: Arc<ProgressMonitor>, env: Env) -> Result<Self> {
        let client = ExternalClient::for_url(&profile.origin, profile.ca_bundle.as_deref())
            .map_err(|error| Error::Usage(error.to_string()))?;
        let (large_transfer_lock, has_responded) = Default::default();
        let name = name.into();
        let profile = profile.into();
        let runtime = Handle::current();
        Ok(Self { name, monitor, env, large_transfer_lock, profile, client, runtime, has_responded })
    }

    /// Returns a client for another bucket at the same endpoint.
    pub fn with_bucket_name(&self, name: &str) -> Self {
        Self { name: name.into(), ..self.clone() }
    }

    pub(crate) fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// Starts building a request. An empty key addresses the bucket itself.
    pub(crate) fn request<'c>(&'c self, method: Method, key: &'c str) -> RequestBuilder<'c> {
        RequestBuilder { bucket: self, key, request: Request::new(method, &self.name, key) }
    }

    /// Builds a `POST` for one of Bulkhead's extensions to S3. `operation` is the query parameter that selects it.
    pub(crate) fn extension_request(
        &self,
        operation: &'static str,
        message: &impl Serialize,
        encoding: Encoding,
    ) -> RequestBuilder<'_> {
        self.request(Method::POST, "").query(operation, "").body(frame::encode(message, encoding))
    }

    pub(crate) fn back_off(&self, attempts: u32) {
        let pause = backoff::exponential(RETRY_PAUSE_MIN, attempts, RETRY_PAUSE_MAX);
        self.runtime.block_on(async { tokio::time::sleep(pause + self.env.rng.jitter(pause / 2)).await });
    }
}

#[derive(Clone)]
pub(crate) struct RequestBuilder<'c> {
    bucket: &'c BucketClient,
    key: &'c str,
    request: Request,
}

impl RequestBuilder<'_> {
    pub fn query(self, name: &'static str, value: impl ToString) -> Self {
        Self { request: self.request.query(name, &value.to_string()), ..self }
    }

    pub fn header(self, name: &'static str, value: String) -> Self {
        Self { request: self.request.header(name, value), ..self }
    }

    /// Makes the request conditional on the object's current ETag. With `None`, the object must not exist.
    pub fn if_current_etag_is(self, etag: Option<&str>) -> Self {
        match etag {
            Some(etag) => self.header("if-match", format!("\"{etag}\"")),
            None => self.header("if-none-match", "*".into()),
        }
    }

    pub fn content_md5(self, md5: [u8; 16]) -> Self {
        self.header("content-md5", BASE64.encode(md5))
    }

    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self { request: self.request.body(body), ..self }
    }

    /// Sends the request, with retries, and returns a successful response. The request may be executed more than once.
    pub fn send(&self) -> Result<Response<Bytes>> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let response = self.send_once(self.bucket.profile.credentials.get(self.bucket.env.clock.wall_time())?);
            let has_responded = self.bucket.has_responded.fetch_or(response.is_ok(), Relaxed);
            let max_attempts = match &response {
                Ok(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => ATTEMPTS_WHILE_UNAVAILABLE_MAX,
                Ok(response) if responses::is_retryable(response.status(), response.body()) => ATTEMPTS_MAX,
                Err(ClientError::Unreachable(_)) if has_responded => ATTEMPTS_WHILE_UNAVAILABLE_MAX,
                Ok(_) | Err(ClientError::CertificateRejected(_) | ClientError::InvalidRequest(_)) => 1,
                Err(_) => ATTEMPTS_MAX,
            };

            let error = match response {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => self.rejection_error(&response),
                Err(source) => {
                    let endpoint = self.bucket.profile.origin.clone();
                    Error::Connection { request: self.describe(), endpoint, source: source.into() }
                }
            };

            if attempts >= max_attempts {
                return Err(error);
            }
            if attempts == ATTEMPTS_MAX {
                self.bucket.monitor.print_message(&format!("Retrying: {error}"));
            }
            self.bucket.back_off(attempts);
        }
    }

    /// Sends the request, and decodes the binary response of one of Bulkhead's extensions to S3.
    pub fn send_and_decode<T: DeserializeOwned>(&self) -> Result<T> {
        frame::decode(self.send()?.body()).map_err(|_| Error::InvalidResponse("message"))
    }

    /// Sends the request, and parses an XML document with this root element.
    pub fn send_and_parse_xml<T: DeserializeOwned>(&self, root: &'static str) -> Result<T> {
        let response = self.send()?;
        match responses::root_element_name(response.body()).as_deref() {
            Some("Error") => Err(self.rejection_error(&response)),
            actual_root => responses::parse_xml(response.body())
                .filter(|_| actual_root == Some(root))
                .ok_or(Error::InvalidResponse(root)),
        }
    }

    fn send_once(&self, credentials: Credentials) -> Result<Response<Bytes>, ClientError> {
        let BucketClient { profile, client, runtime, env, monitor, .. } = self.bucket;
        let Credentials { access_key_id, secret_access_key, session_token } = credentials;
        let signer = Signer { region: profile.region.clone(), access_key_id, secret_access_key };
        let unsigned = self.request.clone().session_token(session_token);
        let mut request = unsigned.sign(&signer, &profile.origin, env.clock.wall_time())?;

        let body_len = request.body().len();
        if !request.method().is_safe() {
            request.headers_mut().insert(http::header::CONTENT_LENGTH, body_len.into());
        }

        monitor.sent_bytes.add(body_len as u64);
        runtime.block_on(client.call(request, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX))
    }

    fn describe(&self) -> String {
        let subresource = self.request.valueless_parameters().find(|name| *name != "prefix");
        format!(
            "{} {}{}",
            self.request.method(),
            self.bucket.url(self.key),
            subresource.map(|name| format!("?{name}")).unwrap_or_default()
        )
    }

    fn rejection_error(&self, response: &Response<Bytes>) -> Error {
        let S3Error { mut code, mut message, .. } = responses::parse_error(response.body());
        let status = response.status();
        if code.is_empty() {
            code = status.canonical_reason().unwrap_or_default().into();
            message = "the response has no details".into();
        }
        Error::Rejected { request: self.describe(), status: status.as_u16(), code, message }
    }
}

pub fn header<'r>(response: &'r Response<Bytes>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the response's ETag without its quotes.
pub fn etag(response: &Response<Bytes>) -> Result<String> {
    Ok(header(response, "etag").ok_or(Error::InvalidResponse("ETag"))?.trim_matches('"').into())
}

pub fn md5(bytes: &[u8]) -> [u8; 16] {
    <::md5::Md5 as ::md5::Digest>::digest(bytes).into()
}

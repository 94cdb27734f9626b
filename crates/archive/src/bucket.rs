//! Signs, sends and retries the requests to one bucket.

use crate::{
    Error, Monitor, Profile, Result,
    credentials::Credentials,
    limits::{REQUEST_TIMEOUT, RESPONSE_BYTES_MAX, RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, TRIES, TRIES_WHILE_UNAVAILABLE},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_pieces::frame::{self, Encoding};
use bulkhead_s3_client::{
    Request, Signer,
    responses::{self, S3Error},
};
use bulkhead_service::{
    Env,
    client::{ClientError, OutsideClient},
    tls,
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
pub struct Bucket {
    pub(crate) name: String,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) env: Env,
    /// Held while a file is transferred in parallel parts, which bounds memory.
    pub(crate) large_transfer: Arc<Mutex<()>>,
    profile: Arc<Profile>,
    client: OutsideClient,
    runtime: Handle,
    /// An endpoint that has never answered is probably wrong, and is not waited for.
    has_answered: Arc<AtomicBool>,
}

impl Bucket {
    /// Sends no request.
    pub fn new(profile: Profile, name: &str, monitor: Arc<Monitor>, env: Env) -> Result<Self> {
        let roots = || profile.ca_bundle.as_deref().map_or_else(tls::with_system_roots, tls::with_roots_in);
        let roots = profile.origin.starts_with("https:").then(roots).transpose();
        let client = OutsideClient::new(roots.map_err(|error| Error::Usage(error.to_string()))?);
        let (large_transfer, has_answered) = Default::default();
        let name = name.into();
        let profile = profile.into();
        let runtime = Handle::current();
        Ok(Self { name, monitor, env, large_transfer, profile, client, runtime, has_answered })
    }

    /// Another bucket at the same endpoint.
    pub fn sibling(&self, name: &str) -> Self {
        Self { name: name.into(), ..self.clone() }
    }

    pub(crate) fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// An empty key addresses the bucket.
    pub(crate) fn call<'c>(&'c self, method: Method, key: &'c str) -> Call<'c> {
        Call { bucket: self, key, request: Request::new(method, &self.name, key) }
    }

    /// A `POST` of the archive protocol.
    pub(crate) fn post(&self, call: &'static str, message: &impl Serialize, encoding: Encoding) -> Call<'_> {
        self.call(Method::POST, "").query(call, "").body(frame::encode(message, encoding))
    }

    pub(crate) fn back_off(&self, tries: u32) {
        let pause = RETRY_PAUSE_MIN.saturating_mul(2_u32.saturating_pow(tries)).min(RETRY_PAUSE_MAX);
        self.runtime.block_on(async { tokio::time::sleep(pause + self.env.rng.jitter(pause / 2)).await });
    }
}

#[derive(Clone)]
pub(crate) struct Call<'c> {
    bucket: &'c Bucket,
    key: &'c str,
    request: Request,
}

impl Call<'_> {
    pub fn query(self, name: &'static str, value: impl ToString) -> Self {
        Self { request: self.request.query(name, &value.to_string()), ..self }
    }

    pub fn header(self, name: &'static str, value: String) -> Self {
        Self { request: self.request.header(name, value), ..self }
    }

    /// Requires that the object has this ETag, or with `None` that no object exists.
    pub fn expecting(self, etag: Option<&str>) -> Self {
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

    /// Returns a successful response. The request may be executed more than once.
    pub fn send(&self) -> Result<Response<Bytes>> {
        let mut tries = 0;
        loop {
            tries += 1;
            let answer = self.attempt(self.bucket.profile.credentials.get(self.bucket.env.clock.wall())?);
            let has_answered = self.bucket.has_answered.fetch_or(answer.is_ok(), Relaxed);
            let tries_max = match &answer {
                Ok(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => TRIES_WHILE_UNAVAILABLE,
                Ok(response) if responses::is_retryable(response.status(), response.body()) => TRIES,
                Err(ClientError::Unreachable(_)) if has_answered => TRIES_WHILE_UNAVAILABLE,
                Ok(_) | Err(ClientError::Untrusted(_) | ClientError::Unusable(_)) => 1,
                Err(_) => TRIES,
            };
            let error = match answer {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => self.refused(&response),
                Err(source) => {
                    let endpoint = self.bucket.profile.origin.clone();
                    Error::Connection { request: self.describe(), endpoint, source: source.into() }
                }
            };
            if tries >= tries_max {
                return Err(error);
            }
            if tries == TRIES {
                self.bucket.monitor.note(&format!("Retrying: {error}"));
            }
            self.bucket.back_off(tries);
        }
    }

    /// Sends the request, and decodes a message of the archive protocol.
    pub fn message<T: DeserializeOwned>(&self) -> Result<T> {
        frame::decode(self.send()?.body()).map_err(|_| Error::Response("message"))
    }

    /// Sends the request, and parses an XML document with this root element.
    pub fn document<T: DeserializeOwned>(&self, root: &'static str) -> Result<T> {
        let response = self.send()?;
        match responses::element(response.body()).as_deref() {
            Some("Error") => Err(self.refused(&response)),
            found => responses::parse(response.body()).filter(|_| found == Some(root)).ok_or(Error::Response(root)),
        }
    }

    fn attempt(&self, credentials: Credentials) -> Result<Response<Bytes>, ClientError> {
        let Bucket { profile, client, runtime, env, monitor, .. } = self.bucket;
        let Credentials { access_key_id, secret_access_key, session_token } = credentials;
        let signer = Signer { region: profile.region.clone(), access_key_id, secret_access_key };
        let unsigned = self.request.clone().session_token(session_token);
        let mut request = unsigned.sign(&signer, &profile.origin, env.clock.wall())?;

        let body_len = request.body().len();
        if !request.method().is_safe() {
            request.headers_mut().insert(http::header::CONTENT_LENGTH, body_len.into());
        }

        monitor.sent.add(body_len as u64);
        runtime.block_on(client.call(request, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX))
    }

    fn describe(&self) -> String {
        let bare = self.request.valueless_parameters().find(|name| *name != "prefix");
        format!(
            "{} {}{}",
            self.request.method(),
            self.bucket.url(self.key),
            bare.map(|name| format!("?{name}")).unwrap_or_default()
        )
    }

    fn refused(&self, response: &Response<Bytes>) -> Error {
        let S3Error { mut code, mut message, .. } = responses::error(response.body());
        let status = response.status();
        if code.is_empty() {
            code = status.canonical_reason().unwrap_or_default().into();
            message = "the response has no details".into();
        }
        Error::Refused { request: self.describe(), status: status.as_u16(), code, message }
    }
}

pub fn header<'r>(response: &'r Response<Bytes>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Without quotes.
pub fn etag(response: &Response<Bytes>) -> Result<String> {
    Ok(header(response, "etag").ok_or(Error::Response("ETag"))?.trim_matches('"').into())
}

pub fn md5(bytes: &[u8]) -> [u8; 16] {
    <::md5::Md5 as ::md5::Digest>::digest(bytes).into()
}

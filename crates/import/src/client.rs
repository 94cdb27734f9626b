//! Signs, sends and retries the requests to both sides. A [`Source`] can send only GET and HEAD.

use crate::{Error, Result, limits, retries::Retries};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_s3::xml::Element;
use bulkhead_s3_client::{Request, Signer, responses};
use bulkhead_service::{
    Env,
    client::{Body, ClientError, ExternalClient, collect_body, full_body},
};
use bytes::Bytes;
use http::{Method, Response, header::CONTENT_LENGTH};
use md5::{Digest as _, Md5};
use serde::de::DeserializeOwned;
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

/// The address of an S3 service, and the credentials for it.
#[derive(Clone)]
pub struct Endpoint {
    /// Such as `https://s3.example.org:9000`, without a path.
    pub url: String,
    pub region: String,
    pub access_key_id: String,
    pub secret_access_key: String,
    /// The certificate authorities to trust instead of the system's.
    pub ca_bundle: Option<PathBuf>,
}

/// The service that is copied. Cheap to clone.
#[derive(Clone)]
pub struct Source(Arc<Client>);

impl Source {
    /// Sends no request.
    pub fn new(endpoint: Endpoint, env: Env) -> Result<Self> {
        Client::new("source", endpoint, &[], env).map(Self)
    }

    /// Starts a GET. An empty `key` addresses the bucket, and an empty `bucket` the service. MinIO's admin API is
    /// `get("minio", "admin/v3/...")`.
    pub fn get(&self, bucket: &str, key: &str) -> Call<'_> {
        Call { client: &self.0, request: Request::new(Method::GET, bucket, key) }
    }

    pub fn head(&self, bucket: &str, key: &str) -> Call<'_> {
        Call { client: &self.0, request: Request::new(Method::HEAD, bucket, key) }
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }

    pub fn env(&self) -> &Env {
        &self.0.env
    }
}

/// The account that receives the copy. Cheap to clone.
#[derive(Clone)]
pub struct Destination(Arc<Client>);

impl Destination {
    /// Sends no request. After a failed connection, the client changes to the next of `other_urls`.
    pub fn new(endpoint: Endpoint, other_urls: &[String], env: Env) -> Result<Self> {
        Client::new("destination", endpoint, other_urls, env).map(Self)
    }

    /// Starts an S3 request. An empty `key` addresses the bucket, and an empty `bucket` the service.
    pub fn request(&self, method: Method, bucket: &str, key: &str) -> Call<'_> {
        Call { client: &self.0, request: Request::new(method, bucket, key) }
    }

    /// Starts an IAM request.
    pub fn iam(&self, action: &str, parameters: &[(&str, &str)]) -> Call<'_> {
        Call { client: &self.0, request: Request::iam(form(action, "2010-05-08", parameters)) }
    }

    /// Starts an SNS request.
    pub fn sns(&self, action: &str, parameters: &[(&str, &str)]) -> Call<'_> {
        Call { client: &self.0, request: Request::sns(form(action, "2010-03-31", parameters)) }
    }

    pub fn env(&self) -> &Env {
        &self.0.env
    }
}

fn form(action: &str, version: &str, parameters: &[(&str, &str)]) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.append_pair("Action", action).append_pair("Version", version).extend_pairs(parameters).finish()
}

struct Client {
    side: &'static str,
    endpoint: Endpoint,
    /// The endpoint's URL, and its alternatives.
    urls: Vec<String>,
    url_index: AtomicUsize,
    signer: Signer,
    http: ExternalClient,
    env: Env,
    has_responded: AtomicBool,
}

impl Client {
    fn new(side: &'static str, mut endpoint: Endpoint, other_urls: &[String], env: Env) -> Result<Arc<Self>> {
        endpoint.url.truncate(endpoint.url.trim_end_matches('/').len());
        let host = endpoint.url.strip_prefix("https://").or(endpoint.url.strip_prefix("http://"));
        if host.is_none_or(|host| host.is_empty() || host.contains(['/', '?', '#', '@'])) {
            return Err(Error::Usage(format!("the {side}'s URL must have the form http[s]://HOST[:PORT]")));
        }

        let http = ExternalClient::for_url(&endpoint.url, endpoint.ca_bundle.as_deref())
            .map_err(|error| Error::Usage(error.to_string()))?;

        let Endpoint { region, access_key_id, secret_access_key, .. } = endpoint.clone();
        let signer = Signer { region, access_key_id, secret_access_key };

        let has_same_scheme = |url: &&String| url.starts_with("https:") == endpoint.url.starts_with("https:");
        let urls = [&endpoint.url].into_iter().chain(other_urls.iter().filter(has_same_scheme)).cloned().collect();
        Ok(Arc::new(Self {
            side,
            endpoint,
            urls,
            url_index: AtomicUsize::new(0),
            signer,
            http,
            env,
            has_responded: AtomicBool::new(false),
        }))
    }
}

/// A request that is being built. Its method cannot change.
#[derive(Clone)]
pub struct Call<'c> {
    client: &'c Client,
    request: Request,
}

impl Call<'_> {
    pub fn query(self, name: &str, value: &str) -> Self {
        Self { request: self.request.query(name, value), ..self }
    }

    /// `name` must be in lower case.
    pub fn header(self, name: &str, value: impl Into<String>) -> Self {
        Self { request: self.request.header(name.to_owned(), value), ..self }
    }

    /// Sets the body, and its `Content-MD5`, which many calls for settings require.
    pub fn body(self, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        Self { request: self.request.header("content-md5", BASE64.encode(Md5::digest(&body))).body(body), ..self }
    }

    /// Sends the request, with retries, and returns a successful response. The request may be executed more than once.
    pub async fn send(&self) -> Result<Response<Bytes>> {
        let response = self.send_for_any_status().await?;
        if response.status().is_success() { Ok(response) } else { Err(Error::rejected(self.describe(), &response)) }
    }

    /// Like [`Call::send`], but returns `None` if the server rejects the request with one of these error codes.
    pub async fn send_optional(&self, absent_codes: &[&str]) -> Result<Option<Response<Bytes>>> {
        match self.send().await {
            Err(error) if error.code().is_some_and(|code| absent_codes.contains(&code)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Like [`Call::send`], and parses an XML document with this root element.
    pub async fn xml<T: DeserializeOwned>(&self, root: &str) -> Result<T> {
        let response = self.send().await?;
        let document = match responses::root_element_name(response.body()) {
            Some(name) if name == root => responses::parse_xml(response.body()),
            Some(name) if name == "Error" => return Err(Error::rejected(self.describe(), &response)),
            _ => None,
        };

        document.ok_or_else(|| self.invalid_response(format!("expected a {root} document")))
    }

    /// Like [`Call::send`], and parses a JSON document.
    pub async fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(self.send().await?.body()).map_err(|error| self.invalid_response(error.to_string()))
    }

    /// Like [`Call::send`], but also returns a response whose status is an error that a retry would not fix.
    pub async fn send_for_any_status(&self) -> Result<Response<Bytes>> {
        let mut retries = Retries::new(&self.client.env);
        loop {
            let attempt = async { self.read_body(self.start(None).await?).await };
            let error = match self.with_timeout(attempt).await {
                Ok(response) if !responses::is_retryable(response.status(), response.body()) => return Ok(response),
                Ok(response) => Error::rejected(self.describe(), &response),
                Err(error) => error,
            };

            if !self.client.has_responded.load(Relaxed) {
                retries.time_max = limits::FIRST_CONTACT_TIME_MAX;
            }
            retries.pause_or_fail(error).await?;
        }
    }

    /// Sends the request once, and returns a successful response as soon as its headers arrive.
    pub(crate) async fn download(&self) -> Result<Response<Body>> {
        let attempt = async {
            let response = self.start(None).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            Err(Error::rejected(self.describe(), &self.read_body(response).await?))
        };

        self.with_timeout(attempt).await
    }

    /// Sends the request once with an unsigned body of `size` bytes. The caller must limit the time.
    pub(crate) async fn upload(&self, body: Body, size: u64) -> Result<Response<Bytes>> {
        let call = Self { request: self.request.clone().unsigned_payload(), ..*self };
        let response = self.read_body(call.start(Some((body, size))).await?).await?;
        if response.status().is_success() { Ok(response) } else { Err(Error::rejected(self.describe(), &response)) }
    }

    /// Describes the request for an error message.
    pub fn describe(&self) -> String {
        let subresource: String = self.request.valueless_parameters().take(1).map(|name| format!("?{name}")).collect();
        format!("{} {}{subresource} at the {}", self.request.method(), self.request.path(), self.client.side)
    }

    /// Parses a response to this call, whose outermost element must be `root`.
    pub(crate) fn parse_tree(&self, response: &Response<Bytes>, root: &str) -> Result<Element> {
        let element = Element::parse_response(response.body()).filter(|element| element.name == root);
        element.ok_or_else(|| self.invalid_response(format!("expected a {root} document")))
    }

    pub fn invalid_response(&self, reason: impl Into<String>) -> Error {
        Error::invalid_response(self.describe(), reason)
    }

    pub(crate) fn connection_error(&self, cause: ClientError) -> Error {
        Error::Connection { request: self.describe(), cause }
    }

    async fn start(&self, stream: Option<(Body, u64)>) -> Result<Response<Body>> {
        let Client { urls, url_index, signer, http: client, env, has_responded, .. } = self.client;
        let index = url_index.load(Relaxed);
        let signed = self.request.sign(signer, &urls[index % urls.len()], env.clock.wall_time());
        let (mut head, bytes) = signed.map_err(|cause| self.connection_error(cause))?.into_parts();

        let (body, size) = stream.unwrap_or_else(|| (full_body(bytes.clone()), bytes.len() as u64));
        if !head.method.is_safe() {
            head.headers.insert(CONTENT_LENGTH, size.into());
        }

        let response = client.send(http::Request::from_parts(head, body)).await;
        has_responded.fetch_or(response.is_ok(), Relaxed);
        url_index.fetch_max(index + usize::from(response.is_err()), Relaxed);
        response.map_err(|cause| self.connection_error(cause))
    }

    async fn read_body(&self, response: Response<Body>) -> Result<Response<Bytes>> {
        let (head, body) = response.into_parts();
        let body = collect_body(body, limits::RESPONSE_BYTES_MAX).await;
        Ok(Response::from_parts(head, body.map_err(|cause| self.connection_error(cause))?))
    }

    pub(crate) async fn with_timeout<T>(&self, attempt: impl Future<Output = Result<T>>) -> Result<T> {
        let result = tokio::time::timeout(limits::REQUEST_TIMEOUT, attempt).await;
        result.unwrap_or_else(|_| Err(self.connection_error(ClientError::TimedOut(limits::REQUEST_TIMEOUT))))
    }
}

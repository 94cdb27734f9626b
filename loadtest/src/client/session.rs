//! A client session, which sends one request at a time to one target over a single connection.

use super::{
    body::Payload,
    connection::{Connection, SendResult},
    outcome::{Outcome, Rejection, ResponseError, try_outcome},
    raw::{RawRequest, RawResponse},
    sign::{self, PayloadSigning, SigningCache},
    transport::{CustomNetwork, Transport},
};
use crate::{
    limits::{REQUEST_TIMEOUT, SHORT_RESPONSE_BYTES_MAX},
    tls::TlsClient,
};
use bulkhead_model::headers;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use serde::{Deserialize, de::DeserializeOwned};
use std::{
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// An access key with its secret, and the region for its signatures.
#[derive(Clone)]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub region: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials {{ access_key_id: {}, .. }}", self.access_key_id)
    }
}

/// The address to which requests are sent, and the credentials with which they are signed.
#[derive(Debug, Clone)]
pub struct S3Target {
    address: SocketAddr,
    /// Further addresses, such as the other nodes of a cell. A session stays with one address until it cannot connect
    /// to it.
    other_addresses: Arc<[SocketAddr]>,
    /// The `Host` header.
    host: String,
    credentials: Credentials,
    /// The source address of connections; `None` lets the kernel choose.
    source_ip: Option<IpAddr>,
    /// The TLS client, for HTTPS endpoints and for nodes whose S3 listener requires mutual TLS.
    tls: Option<TlsClient>,
}

/// Why an endpoint is invalid.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    #[error("the endpoint {0:?} must look like http://HOST:PORT (TLS is not supported)")]
    Endpoint(String),
    #[error("the endpoint's host cannot be resolved: {0}")]
    Resolve(#[from] std::io::Error),
}

impl S3Target {
    /// Creates a target for an endpoint such as `http://127.0.0.1:9000`.
    ///
    /// # Errors
    /// Fails if the endpoint is malformed or its host does not resolve.
    pub fn new(endpoint: &str, credentials: Credentials) -> Result<Self, TargetError> {
        let malformed = || TargetError::Endpoint(endpoint.to_owned());
        let host = endpoint.strip_prefix("http://").ok_or_else(malformed)?.trim_end_matches('/');
        let authority = if host.contains(':') { host.to_owned() } else { format!("{host}:80") };
        let address = authority.to_socket_addrs()?.next().ok_or_else(malformed)?;
        Ok(Self {
            address,
            other_addresses: Arc::default(),
            host: host.to_owned(),
            credentials,
            source_ip: None,
            tls: None,
        })
    }

    /// Returns a target with the same credentials whose only address is `address`.
    pub fn with_address(&self, address: SocketAddr) -> Self {
        let other_addresses = Arc::default();
        let host = address.to_string();
        Self { address, other_addresses, host, ..self.clone() }
    }

    /// Returns the same target over TLS, if `tls` is given. It is needed to connect directly to nodes that require
    /// mutual TLS.
    pub fn with_tls(self, tls: Option<TlsClient>) -> Self {
        Self { tls, ..self }
    }

    /// Returns a target with the same addresses and other credentials.
    pub fn with_credentials(&self, credentials: Credentials) -> Self {
        Self { credentials, ..self.clone() }
    }

    /// The same target with connections from `source_ip`, an address of this machine.
    pub fn with_source_ip(&self, source_ip: IpAddr) -> Self {
        Self { source_ip: Some(source_ip), ..self.clone() }
    }

    /// Creates a target for the nodes of a cell, bypassing the routers. Sessions are spread over the nodes.
    ///
    /// # Errors
    /// Fails if `nodes` is empty.
    pub fn for_nodes(nodes: &[SocketAddr], credentials: Credentials) -> Result<Self, TargetError> {
        let (address, other_addresses) = nodes.split_first().ok_or_else(|| TargetError::Endpoint("no node".into()))?;
        let host = address.to_string();
        let address = *address;
        Ok(Self { address, other_addresses: other_addresses.into(), host, credentials, source_ip: None, tls: None })
    }

    /// Returns the number of addresses over which sessions are spread.
    pub fn address_count(&self) -> usize {
        self.other_addresses.len() + 1
    }

    /// Returns the address at `address_index`, wrapping around.
    fn address_at(&self, address_index: usize) -> SocketAddr {
        match address_index % self.address_count() {
            0 => self.address,
            other => self.other_addresses[other - 1],
        }
    }

    /// Returns the credentials that sign requests.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns the address to which connections are opened.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The endpoint in the form that S3 tools accept.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.host)
    }
}

/// A client session. It opens its connection when first needed, and again if the connection is lost.
pub struct Session {
    target: Arc<S3Target>,
    transport: Transport,
    connection: Option<Connection>,
    signing_cache: SigningCache,
    payload_signing: PayloadSigning,
    timeout: Duration,
    /// Index of the target's address in use.
    address_index: usize,
}

/// Number of sessions so far, for spreading them over the addresses of their targets.
static SESSION_COUNT: AtomicUsize = AtomicUsize::new(0);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[derive(Default)]
struct ErrorDocument {
    #[serde(alias = "__type")]
    code: String,
    #[serde(alias = "message")]
    message: String,
}

impl Session {
    /// Creates a session that signs bodies according to `payload_signing`, with a timeout of [`REQUEST_TIMEOUT`].
    pub fn new(target: Arc<S3Target>, payload_signing: PayloadSigning) -> Self {
        let transport = Transport::Real;
        let signing_cache = SigningCache::default();
        let address_index = SESSION_COUNT.fetch_add(1, Ordering::Relaxed);
        Self {
            target,
            transport,
            connection: None,
            signing_cache,
            payload_signing,
            timeout: REQUEST_TIMEOUT,
            address_index,
        }
    }

    /// Uses connections and time from `network` instead of the real network and clock.
    pub fn with_network(mut self, network: Arc<dyn CustomNetwork>) -> Self {
        self.transport = Transport::Custom(network);
        self
    }

    /// Connects first to the target's address with this index, wrapping around.
    pub fn with_address_index(mut self, address_index: usize) -> Self {
        self.address_index = address_index;
        self
    }

    /// Waits at most `timeout` for a response, and for each part of its body.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns the target of the session's requests.
    pub fn target(&self) -> &Arc<S3Target> {
        &self.target
    }

    /// Returns the request line and headers of a signed request, including the final blank line. Tests that simulate
    /// misbehaving clients write this text to a socket themselves. `declared_len` is the Content-Length, if any.
    pub fn format_request_head(&mut self, raw_request: RawRequest<'_>, declared_len: Option<u64>) -> String {
        let request = self.build_request(raw_request);
        let mut text = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri());
        for (name, value) in request.headers().iter().filter(|(name, _)| *name != "content-length") {
            text.push_str(&format!("{name}: {}\r\n", String::from_utf8_lossy(value.as_bytes())));
        }
        if let Some(bytes) = declared_len {
            text.push_str(&format!("content-length: {bytes}\r\n"));
        }

        text.push_str("\r\n");
        text
    }

    /// Sends one request. A status from 200 to 299 is a success; its body is still to be read.
    pub fn send<'a>(&'a mut self, raw_request: RawRequest<'a>) -> BoxFuture<'a, Outcome<RawResponse>> {
        Box::pin(async move {
            let request = self.build_request(raw_request);
            // The connection is taken out and put back only after a successful exchange, so that the rest of an earlier
            // exchange is never read as the next response.
            let connection = self.connection.take();
            let exchange = tokio::time::timeout(self.timeout, self.exchange(connection, request)).await;
            let (connection, response) = try_outcome!(exchange.unwrap_or(Outcome::Unknown(ResponseError::TimedOut)));
            self.connection = Some(connection);

            let response = RawResponse::new(response, self.timeout);
            if response.status.is_success() { Outcome::Ok(response) } else { parse_rejection(response).await }
        })
    }

    /// Sends one request and reads the response's body, which may have up to `limit` bytes.
    pub(super) async fn send_and_read_body(&mut self, raw_request: RawRequest<'_>, limit: usize) -> Outcome<Bytes> {
        let response = try_outcome!(self.send(raw_request).await);
        response.read_body(limit).await
    }

    /// Sends one request and parses the XML response, which may have up to `limit` bytes.
    pub async fn send_and_parse_xml<T: DeserializeOwned>(
        &mut self,
        operation_name: &str,
        raw_request: RawRequest<'_>,
        limit: usize,
    ) -> Outcome<T> {
        let body = try_outcome!(self.send_and_read_body(raw_request, limit).await);
        match quick_xml::de::from_str(&String::from_utf8_lossy(&body)) {
            Ok(document) => Outcome::Ok(document),
            Err(error) => Outcome::Unknown(ResponseError::Malformed(format!("{operation_name}: {error}"))),
        }
    }

    /// Sends a request. If the server closed the connection while it was idle, nothing was written, so the request is
    /// sent once more on a new connection.
    async fn exchange(
        &mut self,
        connection: Option<Connection>,
        request: Request<Payload>,
    ) -> Outcome<(Connection, http::Response<hyper::body::Incoming>)> {
        let mut request = request;
        if let Some(mut connection) = connection {
            match connection.send(request).await {
                SendResult::Responded(response) => return Outcome::Ok((connection, response)),
                SendResult::ConnectionLost(error) => return Outcome::Unknown(error),
                SendResult::NotWritten(unsent) => request = unsent,
            }
        }

        let mut connection = try_outcome!(self.connect().await);
        match connection.send(request).await {
            SendResult::Responded(response) => Outcome::Ok((connection, response)),
            SendResult::ConnectionLost(error) => Outcome::Unknown(error),
            SendResult::NotWritten(_) => Outcome::Unsent("a new connection was closed at once".to_owned()),
        }
    }

    /// Connects, trying the next address if one does not respond. This is safe because nothing has been sent yet.
    async fn connect(&mut self) -> Outcome<Connection> {
        let target = &self.target;
        for _ in 0..target.other_addresses.len() {
            match self
                .transport
                .open(target.address_at(self.address_index), target.source_ip, target.tls.as_ref())
                .await
            {
                Outcome::Unsent(_) => self.address_index += 1,
                other => return other,
            }
        }
        self.transport.open(target.address_at(self.address_index), target.source_ip, target.tls.as_ref()).await
    }

    fn build_request(&mut self, raw_request: RawRequest<'_>) -> Request<Payload> {
        let target = &self.target;
        let now = self.transport.wall_time();
        let signature_headers = sign::sign(
            &raw_request,
            &target.host,
            &target.credentials,
            self.payload_signing,
            now,
            &mut self.signing_cache,
        );
        let query = raw_request.query_string();
        let uri = if query.is_empty() { raw_request.path() } else { format!("{}?{query}", raw_request.path()) };

        let mut request = Request::builder()
            .method(&raw_request.method)
            .uri(uri)
            .header("host", &target.host)
            .header("x-amz-date", signature_headers.date)
            .header("x-amz-content-sha256", signature_headers.content_sha256)
            .header("authorization", signature_headers.authorization);

        if raw_request.payload.is_empty() && matches!(raw_request.method, Method::PUT | Method::POST) {
            request = request.header("content-length", "0");
        }

        for (name, value) in &raw_request.headers {
            let value =
                HeaderValue::from_bytes(value.as_bytes()).expect("this crate puts no control characters in headers");
            request = request.header(HeaderName::from_static(name), value);
        }
        request.body(raw_request.payload).expect("path and header values are encoded by this crate")
    }
}

async fn parse_rejection(response: RawResponse) -> Outcome<RawResponse> {
    if response.status == StatusCode::NOT_MODIFIED {
        return Outcome::Rejected(Rejection {
            status: 304,
            code: "NotModified".into(),
            message: String::new(),
            retry_after_seconds: None,
            not_executed: true,
        });
    }

    let status = response.status.as_u16();
    let retry_after_seconds = response.header("retry-after").and_then(|seconds| seconds.parse().ok());
    let not_executed = response.header(headers::NOT_EXECUTED).is_some();
    let body = try_outcome!(response.read_body(SHORT_RESPONSE_BYTES_MAX).await);
    let text = String::from_utf8_lossy(&body);
    let ErrorDocument { code, message } =
        serde_json::from_str(&text).or_else(|_| quick_xml::de::from_str(&text)).unwrap_or_default();
    Outcome::Rejected(Rejection { status, code, message, retry_after_seconds, not_executed })
}

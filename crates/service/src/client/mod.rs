//! The HTTP client for calls between Bulkhead's processes: pooled HTTP/1.1, a bearer token, and a deadline on every
//! call. [`ExternalClient`] calls servers outside the fleet.
//!
//! The client never retries a call that may have been executed. [`ClientError`] indicates whether a failed call may
//! have been executed, and the caller decides whether to retry.

mod connector;
mod error;
mod external;
mod failover;
mod pool;
mod proxy;
mod resolver;
mod tcp;
mod transport;

pub use connector::{AsyncStream, Connector, Dialer, NetworkStream, Stream};
pub use error::ClientError;
pub use external::ExternalClient;
pub use failover::{FailoverClient, may_try_next_address};
pub use pool::{Pool, PoolError, ResponseBody};
pub use transport::Transport;

use crate::{auth::Token, limits, telemetry::trace_context, tls::ClientTls};
use bulkhead_model::{
    FleetId,
    api::{
        error::{ApiError, UNKNOWN_ERROR_CODE},
        typed_endpoint::{ResolvedEndpoint, has_body},
    },
    headers,
};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    error::Error,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tracing::Span;

/// The body of a request: in memory or streamed.
pub type Body = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// A body that is in memory.
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A client for calls to other Bulkhead processes. Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    token: Option<Token>,
    /// The id of the caller's fleet, which is sent with every call once it is set. Clones share it.
    fleet_id_header: Arc<OnceLock<HeaderValue>>,
    scheme: &'static str,
}

impl Client {
    /// Creates a client that sends `token` with every call, and that uses TLS if `tls` is given.
    pub fn new(token: Option<&Token>, tls: Option<ClientTls>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        Self {
            transport: Arc::new(Pool::<Body>::new(Connector::internal(tls, None), None)),
            token: token.cloned(),
            fleet_id_header: Arc::default(),
            scheme,
        }
    }

    /// Sends the caller's fleet id with every call, so that a process of another fleet rejects the call.
    #[must_use]
    pub fn with_fleet_id(self, fleet_id: FleetId) -> Self {
        let client = Self { fleet_id_header: Arc::default(), ..self };
        client.set_fleet_id(fleet_id);
        client
    }

    /// Like [`Client::with_fleet_id`], but for this client and all its clones. Does nothing if their fleet id is
    /// already set.
    pub fn set_fleet_id(&self, fleet_id: FleetId) {
        self.fleet_id_header
            .get_or_init(|| HeaderValue::try_from(fleet_id.to_string()).expect("a fleet id consists of hex digits"));
    }

    /// Returns a client that presents `token` on every call, and sends the calls through `transport` instead of the
    /// network.
    pub fn with_transport(transport: Arc<dyn Transport>, token: Option<&Token>) -> Self {
        Self { transport, token: token.cloned(), fleet_id_header: Arc::default(), scheme: "http" }
    }

    /// Builds a request for [`Client::send`] to `path` (with its query) at `address`.
    ///
    /// # Errors
    /// Returns [`ClientError::InvalidRequest`] if the path is not valid.
    pub fn build_request(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        body: Body,
    ) -> Result<Request<Body>, ClientError> {
        let uri = Uri::builder().scheme(self.scheme).authority(address.to_string()).path_and_query(path);
        let uri = uri.build().map_err(|error| ClientError::InvalidRequest(format!("{path}: {error}")))?;
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        Ok(request)
    }

    /// Sends a request with headers for this client's bearer token, the deadline and the current trace context. Returns
    /// the response as soon as its headers arrive, whatever its status. `timeout` does not cover the body of the
    /// response.
    ///
    /// # Errors
    /// Fails if there is no response within `timeout`.
    pub async fn send(&self, mut request: Request<Body>, timeout: Duration) -> Result<Response<Body>, ClientError> {
        let request_headers = request.headers_mut();
        if let Some(token) = &self.token {
            token.present_in(request_headers, header::AUTHORIZATION);
        }
        if let Some(fleet_id) = self.fleet_id_header.get() {
            request_headers.insert(headers::FLEET, fleet_id.clone());
        }

        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        request_headers.insert(headers::DEADLINE_MS, HeaderValue::from(timeout_ms));
        trace_context::inject(&Span::current(), request_headers);

        let result = tokio::time::timeout(timeout, self.transport.send(request)).await;
        result.unwrap_or(Err(ClientError::TimedOut(timeout)))
    }

    /// Sends a request and reads the whole response, at most `response_bytes_max` bytes, within `timeout`. Returns the
    /// response whatever its status.
    ///
    /// # Errors
    /// Fails if the response is not complete in time.
    pub fn call(
        &self,
        request: Request<Body>,
        timeout: Duration,
        response_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, ClientError>> {
        Box::pin(async move {
            let read_response = async {
                let (head, body) = self.send(request, timeout).await?.into_parts();
                Ok(Response::from_parts(head, collect_body(body, response_bytes_max).await?))
            };
            tokio::time::timeout(timeout, read_response).await.unwrap_or(Err(ClientError::TimedOut(timeout)))
        })
    }

    /// Like [`Client::send`], but an error status is returned as an error.
    ///
    /// # Errors
    /// Returns [`ClientError::Rejected`] with the peer's reason for any status but 2xx.
    pub fn open_stream(
        &self,
        request: Request<Body>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, ClientError>> {
        Box::pin(async move {
            let response = self.send(request, timeout).await?;
            if response.status().is_success() {
                return Ok(response);
            }

            let (head, body) = response.into_parts();
            let reason = tokio::time::timeout(timeout, collect_body(body, limits::ERROR_RESPONSE_BYTES_MAX)).await;
            let reason = reason.unwrap_or(Err(ClientError::TimedOut(timeout)))?;
            read_json::<()>(head.status, &reason)
                .and(Err(ClientError::MalformedResponse("the error response has no details".into())))
        })
    }

    /// Sends `payload`, if there is one, as JSON and reads the response as JSON. A response without a body (`204`) is
    /// read as `null`, so the response type may be `()`.
    ///
    /// # Errors
    /// Returns [`ClientError::Rejected`] with the peer's reason for any status but 2xx.
    pub async fn call_json<Q, R>(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        payload: Option<&Q>,
        timeout: Duration,
    ) -> Result<R, ClientError>
    where
        Q: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let body = match payload {
            Some(payload) => {
                serde_json::to_vec(payload).map_err(|error| ClientError::InvalidRequest(error.to_string()))?
            }
            None => Vec::new(),
        };

        let mut request = self.build_request(method, address, path, full_body(body))?;
        if payload.is_some() {
            request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }

        let response = self.call(request, timeout, limits::RESPONSE_BYTES_MAX).await?;
        read_json(response.status(), response.body())
    }

    /// Calls a typed endpoint.
    ///
    /// # Errors
    /// Fails like [`Client::call_json`].
    pub async fn call_endpoint<Req: Serialize + 'static, Resp: DeserializeOwned>(
        &self,
        address: SocketAddr,
        endpoint: impl Into<ResolvedEndpoint<Req, Resp>>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ClientError> {
        let ResolvedEndpoint { method, path, .. } = endpoint.into();
        self.call_json(method, address, &path, has_body::<Req>().then_some(request), timeout).await
    }
}

/// Reads a whole body of at most `bytes_max` bytes.
///
/// # Errors
/// Returns [`ClientError::MalformedResponse`] if the body is larger, and [`ClientError::ConnectionLost`] if the
/// connection closes before its end.
pub async fn collect_body(mut body: Body, bytes_max: usize) -> Result<Bytes, ClientError> {
    let size_hint = hyper::body::Body::size_hint(&body).lower().min(limits::RESPONSE_PREALLOCATION_BYTES_MAX);
    let mut buffer = BytesMut::with_capacity(bytes_max.min(size_hint as usize));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ClientError::ConnectionLost(error.to_string()))?;
        // Trailers are ignored.
        let Ok(data) = frame.into_data() else { continue };
        if buffer.len() + data.len() > bytes_max {
            return Err(ClientError::MalformedResponse(format!("it has more than {bytes_max} bytes")));
        }
        buffer.extend_from_slice(&data);
    }

    Ok(buffer.freeze())
}

fn read_json<R: DeserializeOwned>(status: StatusCode, body: &[u8]) -> Result<R, ClientError> {
    if status.is_success() {
        let text = if body.is_empty() { b"null" } else { body };
        return serde_json::from_slice(text).map_err(|error| ClientError::MalformedResponse(error.to_string()));
    }

    let error = serde_json::from_slice(body).unwrap_or_else(|_| {
        let excerpt = String::from_utf8_lossy(&body[..body.len().min(200)]);
        ApiError::new(UNKNOWN_ERROR_CODE, format!("{status}: {excerpt}"))
    });
    Err(ClientError::Rejected { status, error })
}

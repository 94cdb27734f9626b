//! Serves one client connection, from its first byte until it closes.
//!
//! Decides when a response must close the connection. hyper would keep it open after an early response to a request
//! with `Expect: 100-continue`, and a client that still waits for the `100` would mistake the next response for it.

use super::{
    BoxError, ClientAddress, ListenerOptions, RequestBody, TlsVersion,
    activity::{ActiveBody, Activity, ActivityStream},
    body::ReadProgress,
    erased_handler::{ErasedHandler, ResponseBody},
    http2,
    internal_client::InternalClient,
    minimum_rate::MinimumRate,
    paced_socket::PacedSocket,
    proxy_protocol, revoked_clients,
    timeout_stream::TimeoutStream,
};
use crate::{
    env::Clock,
    limits,
    tls::{VerifiedClient, certificate_errors},
};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Either;
use hyper::{body::Incoming, server::conn::http1, service::Service};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;

/// Identifies the client of a new connection. This is the TCP peer or, if the peer is a trusted proxy, the client that
/// the proxy reports. Returns `None` if the proxy sends no valid PROXY protocol header, or the server stops.
pub(super) async fn identify_client(
    stream: &mut TcpStream,
    peer: ClientAddress,
    options: &ListenerOptions,
    stop: &CancellationToken,
) -> Option<ClientInfo> {
    if !options.trusted_proxies.iter().any(|proxy| proxy.contains(peer.0.ip())) {
        return Some(ClientInfo::new(peer, None));
    }

    let reason = match stop.run_until_cancelled(timeout(options.header_timeout, proxy_protocol::read(stream))).await? {
        Ok(Ok(proxy_header)) => {
            return Some(ClientInfo::new(proxy_header.address.map_or(peer, ClientAddress), proxy_header.tls_version));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out waiting for the PROXY protocol header".to_owned(),
    };

    metrics::counter!("bulkhead_http_proxy_headers_refused_total", "server" => options.name).increment(1);
    tracing::debug!(server = options.name, proxy = %peer.0, why = reason, "a connection of a proxy was refused");
    None
}

/// Serves one connection until it closes or, once `stop` is cancelled, until its in-flight request has finished.
pub(super) async fn run(
    stream: TcpStream,
    client: ClientInfo,
    handler: ErasedHandler,
    options: &ListenerOptions,
    clock: &Clock,
    stop: &CancellationToken,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection ended before it was served");
        return;
    }

    let stream = PacedSocket::new(stream, clock.clone());
    let (tls, generation) = match (&options.mutual_tls, &options.tls) {
        (Some((mutual_tls, _)), _) => mutual_tls.current_server_config(),
        (None, Some(tls)) => (Arc::clone(tls), 0),
        (None, None) => return serve_http1(stream, client, None, handler, options, clock, stop).await,
    };

    // The future is boxed, so that a connection without TLS does not pay for its size.
    Box::pin(accept_tls(stream, (tls, generation), client, handler, options, clock, stop)).await;
}

async fn accept_tls(
    stream: PacedSocket,
    (tls, generation): (Arc<rustls::ServerConfig>, u64),
    client: ClientInfo,
    handler: ErasedHandler,
    options: &ListenerOptions,
    clock: &Clock,
    stop: &CancellationToken,
) {
    match timeout(limits::TLS_HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await {
        Ok(Ok(stream)) => {
            let session = stream.get_ref().1;
            let internal_client = options.mutual_tls.as_ref().map(|(tls, gate)| InternalClient {
                certificate: VerifiedClient::new(tls, generation, session),
                gate: gate.clone(),
            });
            let revocation = options.mutual_tls.as_ref().map(|(tls, _)| tls.revoked_keys().watch_peer(session));
            let mut revocation = revocation.unwrap_or_default();
            let mut handler = handler;
            if let Some(path) = options.path_for_revoked_clients.filter(|_| revocation.is_cancelled()) {
                handler = revoked_clients::restrict_to_path(handler, path);
                revocation = CancellationToken::new();
            }

            tokio::select! {
                biased;
                () = revocation.cancelled() => {
                    let reason = format!("refused the client {}, whose certificate is revoked", client.address.0.ip());
                    certificate_errors::warn_rate_limited(&reason, clock.now());
                }
                () = serve_tls(stream, client.clone(), internal_client, handler, options, clock, stop) => {}
            }
        }
        Ok(Err(error)) => {
            metrics::counter!("bulkhead_http_tls_handshakes_failed_total", "server" => options.name).increment(1);
            tracing::debug!(server = options.name, peer = %client.address.0, %error, "a TLS handshake failed");
            if let Some(reason) = certificate_errors::describe_handshake_failure(&error, client.address.0.ip()) {
                certificate_errors::warn_rate_limited(&reason, clock.now());
            }
        }
        Err(_) => {
            metrics::counter!("bulkhead_http_tls_handshakes_failed_total", "server" => options.name).increment(1);
            tracing::debug!(server = options.name, peer = %client.address.0, "a TLS handshake took too long");
        }
    }
}

async fn serve_tls(
    stream: TlsStream<PacedSocket>,
    client: ClientInfo,
    internal_client: Option<InternalClient>,
    handler: ErasedHandler,
    options: &ListenerOptions,
    clock: &Clock,
    stop: &CancellationToken,
) {
    let session = stream.get_ref().1;
    let client = ClientInfo { tls_version: session.protocol_version().and_then(TlsVersion::from_rustls), ..client };
    if internal_client.is_none() && session.alpn_protocol() == Some(http2::ALPN) {
        http2::serve(stream, client, handler, options, clock, stop).await;
    } else {
        serve_http1(stream, client, internal_client, handler, options, clock, stop).await;
    }
}

/// The client's address and TLS version, which are added to the extensions of each request.
#[derive(Debug, Clone)]
pub(super) struct ClientInfo {
    pub address: ClientAddress,
    pub tls_version: Option<TlsVersion>,
    pub activity: Activity,
}

impl ClientInfo {
    pub fn new(address: ClientAddress, tls_version: Option<TlsVersion>) -> Self {
        Self { address, tls_version, activity: Activity::default() }
    }

    /// Adds the client's address and TLS version to the request's extensions.
    pub fn attach_to<B>(&self, mut request: Request<B>) -> Request<B> {
        request.extensions_mut().insert(self.address);
        if let Some(tls) = self.tls_version {
            request.extensions_mut().insert(tls);
        }
        request
    }
}

/// Like [`run`], but serves HTTP/1.1 on a stream that is already set up, including any TLS handshake.
pub(super) async fn serve_http1<IO>(
    io: IO,
    client: ClientInfo,
    internal_client: Option<InternalClient>,
    handler: ErasedHandler,
    options: &ListenerOptions,
    clock: &Clock,
    stop: &CancellationToken,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let peer = client.address;
    let minimum_rate = MinimumRate::new(clock.clone(), options.slow_client_lag_max, options.bytes_per_second_min);
    let io = ActivityStream { io, activity: client.activity.clone() };
    let timeout_stream = TimeoutStream::new(io, options.header_timeout, options.stall_timeout, minimum_rate.clone());
    let service = ConnectionService {
        handler,
        client,
        internal_client,
        stall_timeout: options.stall_timeout,
        minimum_rate,
        has_ambiguous_framing: timeout_stream.ambiguous_framing_flag(),
        allows_read_pauses: timeout_stream.allows_read_pauses_flag(),
    };

    let buffer_size = options.buffer_policy.acquire();
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // hyper's timeout also covers the idle time between requests; `TimeoutStream` enforces the shorter timeout for
        // request headers.
        .header_read_timeout(options.idle_timeout)
        .max_header_size(limits::REQUEST_HEAD_BYTES_MAX)
        .max_buf_size(buffer_size.bytes)
        .serve_connection(TokioIo::new(timeout_stream), service);

    let result = tokio::select! {
        result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => Some(result),
        () = stop.cancelled() => None,
    };

    let result = match result {
        Some(result) => result,
        None => {
            Pin::new(&mut connection).graceful_shutdown();
            let mut drain_timer = pin!(sleep(options.drain_timeout));
            tokio::select! {
                result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => result,
                () = &mut drain_timer => {
                    tracing::warn!(server = options.name, peer = %peer.0, "aborted a request that did not finish in time");
                    return;
                }
            }
        }
    };

    match result {
        Ok(()) => connection.into_parts().io.into_inner().close().await,
        Err(error) => {
            tracing::debug!(server = options.name, peer = %peer.0, %error, "a connection broke");
            connection.into_parts().io.into_inner().close().await;
        }
    }
}

/// The handler together with the state of its connection.
struct ConnectionService {
    handler: ErasedHandler,
    client: ClientInfo,
    internal_client: Option<InternalClient>,
    stall_timeout: Duration,
    /// Detects a client that sends more slowly than the minimum rate. Each request body gets its own copy.
    minimum_rate: MinimumRate,
    has_ambiguous_framing: Arc<AtomicBool>,
    allows_read_pauses: Arc<AtomicBool>,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response<ActiveBody>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let active_request = self.client.activity.begin_request();
        let keep_active = move |body| ActiveBody { body, _request: active_request };
        if self.has_ambiguous_framing.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Ok(ambiguous_request_response().map(keep_active))));
        }

        if let Some(response) = self.internal_client.as_ref().and_then(|client| client.refusal(&mut request)) {
            return Box::pin(std::future::ready(Ok(response.map(keep_active))));
        }

        let has_expect_header = expects_continue(&request);
        let wrap_body = |incoming| {
            RequestBody::new(Either::Left(incoming), self.stall_timeout, self.minimum_rate.clone())
                .reporting_lag_to(&self.client.activity)
        };
        let request = self.client.attach_to(request.map(wrap_body));
        let progress = request.body().progress();
        let response_future = self.handler.call(request);
        let allows_read_pauses = Arc::clone(&self.allows_read_pauses);

        Box::pin(async move {
            let mut response = response_future.await?;
            allows_read_pauses
                .store(response.extensions().get::<super::AllowReadPauses>().is_some(), Ordering::Relaxed);
            if must_close(has_expect_header, &progress) {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response.map(keep_active))
        })
    }
}

fn expects_continue(request: &Request<Incoming>) -> bool {
    let expect = request.headers().get(header::EXPECT);
    expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Returns whether the connection cannot carry another request after this response.
///
/// If the response is sent before the request body has been read to its end, it is unknown where the next request
/// starts. A request with `Expect` and an empty body counts as read, but hyper sends no `100` for it, so its connection
/// is closed as well.
fn must_close(has_expect_header: bool, progress: &ReadProgress) -> bool {
    !progress.has_ended() || (has_expect_header && !progress.has_received_frame())
}

fn ambiguous_request_response() -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

//! One connection, from its first byte to its close.
//!
//! Decides when a response must close the connection. hyper would keep it open after an early response to a request with
//! `Expect: 100-continue`, and a client that still waits for the `100` would take the next response for it.

use super::{
    Boxed, Options, Peer, RequestBody, TlsVersion,
    body::Mark,
    erased::{ErasedHandler, ResponseBody, ResponseFuture},
    guard::Guard,
    http2,
    pace::MinimumRate,
    proxy_protocol,
};
use crate::{env::Clock, limits, tls::refusal};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Either;
use hyper::{body::Incoming, server::conn::http1, service::Service};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    future::poll_fn,
    io,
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
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// The client of a new connection: its peer or, if that is a proxy, the client that the proxy names. `None` if the proxy does not speak the
/// PROXY protocol, or the server stops.
pub(super) async fn client(
    stream: &mut TcpStream,
    peer: Peer,
    options: &Options,
    stop: &CancellationToken,
) -> Option<Client> {
    if !options.proxies.iter().any(|proxy| proxy.contains(peer.0.ip())) {
        return Some(Client { peer, tls: None });
    }
    let why = match stop.run_until_cancelled(timeout(options.head_patience, proxy_protocol::read(stream))).await? {
        Ok(Ok(named)) => return Some(Client { peer: named.address.map_or(peer, Peer), tls: named.tls }),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out waiting for the PROXY protocol header".to_owned(),
    };
    metrics::counter!("bulkhead_http_proxy_headers_refused_total", "server" => options.name).increment(1);
    tracing::debug!(server = options.name, proxy = %peer.0, why, "a connection of a proxy was refused");
    None
}

/// Serves one connection until it ends or, after `stop`, until its request in flight has ended.
pub(super) async fn run(
    stream: TcpStream,
    client: Client,
    handler: ErasedHandler,
    options: &Options,
    clock: &Clock,
    stop: &CancellationToken,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection ended before it was served");
        return;
    }
    if let Err(error) = keep_little_unsent(&stream) {
        // Serve it with the kernel's default.
        tracing::debug!(server = options.name, %error, "the kernel's unsent bytes could not be limited");
    }
    let Some(tls) = &options.tls else {
        return serve(stream, client, handler, options, clock, stop).await;
    };
    match timeout(limits::HANDSHAKE_TIMEOUT, TlsAcceptor::from(Arc::clone(tls)).accept(stream)).await {
        Ok(Ok(stream)) => {
            let session = stream.get_ref().1;
            let client = Client { tls: session.protocol_version().and_then(TlsVersion::of), ..client };
            if session.alpn_protocol() == Some(http2::ALPN) {
                http2::serve(stream, client, handler, options, clock, stop).await;
            } else {
                serve(stream, client, handler, options, clock, stop).await;
            }
        }
        Ok(Err(error)) => {
            metrics::counter!("bulkhead_http_tls_handshakes_failed_total", "server" => options.name).increment(1);
            tracing::debug!(server = options.name, peer = %client.peer.0, %error, "a TLS handshake failed");
            if let Some(why) = refusal::of_handshake(&error, client.peer.0.ip()) {
                refusal::warn(&why, clock.now());
            }
        }
        Err(_) => {
            metrics::counter!("bulkhead_http_tls_handshakes_failed_total", "server" => options.name).increment(1);
            tracing::debug!(server = options.name, peer = %client.peer.0, "a TLS handshake took too long");
        }
    }
}

/// Limits the unsent bytes in the kernel: they were read, checked and copied for a client that may never read them.
#[cfg(target_os = "linux")]
fn keep_little_unsent(stream: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(limits::UNSENT_BYTES_MAX)
}

#[cfg(not(target_os = "linux"))]
fn keep_little_unsent(_: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// The other end of a connection, as requests have it in their extensions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Client {
    pub peer: Peer,
    pub tls: Option<TlsVersion>,
}

impl Client {
    /// The request, with this client in its extensions.
    pub fn named_in<B>(self, mut request: Request<B>) -> Request<B> {
        request.extensions_mut().insert(self.peer);
        if let Some(tls) = self.tls {
            request.extensions_mut().insert(tls);
        }
        request
    }
}

/// As [`run`], on a stream that is ready for HTTP/1.1.
pub(super) async fn serve<IO>(
    io: IO,
    client: Client,
    handler: ErasedHandler,
    options: &Options,
    clock: &Clock,
    stop: &CancellationToken,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let peer = client.peer;
    let pace = MinimumRate::new(clock.clone(), options.slow_grace, options.bytes_per_second_min);
    let guard = Guard::new(io, options.head_patience, options.stall_patience, pace.clone());
    let service = PerConnection {
        handler,
        client,
        stall: options.stall_patience,
        pace,
        ambiguous: guard.ambiguous(),
        pausable: guard.pausable(),
    };
    let buffer = options.buffers.take();
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // hyper's limit covers the pause between requests too; the guard has the tighter one for heads.
        .header_read_timeout(options.idle_patience)
        .max_header_size(limits::HEAD_BYTES_MAX)
        .max_buf_size(buffer.bytes)
        .serve_connection(TokioIo::new(guard), service);
    let ended = tokio::select! {
        ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => Some(ended),
        () = stop.cancelled() => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            Pin::new(&mut connection).graceful_shutdown();
            let mut expired = pin!(sleep(options.drain_patience));
            tokio::select! {
                ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => ended,
                () = &mut expired => {
                    tracing::warn!(server = options.name, peer = %peer.0, "aborted a request that did not finish in time");
                    return;
                }
            }
        }
    };
    match ended {
        Ok(()) => connection.into_parts().io.into_inner().close().await,
        Err(error) => {
            tracing::debug!(server = options.name, peer = %peer.0, %error, "a connection broke");
            connection.into_parts().io.into_inner().close().await;
        }
    }
}

/// The handler with what is known about the connection.
struct PerConnection {
    handler: ErasedHandler,
    client: Client,
    stall: Duration,
    /// The initial state of each request body's pace.
    pace: MinimumRate,
    ambiguous: Arc<AtomicBool>,
    pausable: Arc<AtomicBool>,
}

impl Service<Request<Incoming>> for PerConnection {
    type Response = Response<ResponseBody>;
    type Error = Boxed;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        if self.ambiguous.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Ok(refusal())));
        }
        let expects = expects_continue(&request);
        let body = |incoming| RequestBody::new(Either::Left(incoming), self.stall, self.pace.clone());
        let request = self.client.named_in(request.map(body));
        let mark = request.body().mark();
        let answer = self.handler.call(request);
        let pausable = Arc::clone(&self.pausable);
        Box::pin(async move {
            let mut response = answer.await?;
            pausable.store(response.extensions().get::<super::Pausable>().is_some(), Ordering::Relaxed);
            if must_close(expects, &mark) {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response)
        })
    }
}

fn expects_continue(request: &Request<Incoming>) -> bool {
    let expect = request.headers().get(header::EXPECT);
    expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Whether the connection cannot carry another request after this answer.
///
/// After a response that comes before the end of the body, the start of the next request is unknown. An empty body with `Expect` has ended,
/// but hyper sends no `100` for it, so its connection is closed as well.
fn must_close(expects: bool, mark: &Mark) -> bool {
    !mark.has_ended() || (expects && !mark.was_received())
}

fn refusal() -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

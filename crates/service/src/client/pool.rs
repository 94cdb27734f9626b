//! A pool of HTTP/1.1 connections.
//!
//! The task that sends a request also drives its connection, until the response has ended. If each connection had a
//! task of its own, tasks would have to wake each other for every request, and small requests would be 10% slower.

use super::{Connector, Stream};
use crate::{
    buffers::{AssignedBufferSize, BufferSizePolicy},
    env::Clock,
    limits,
    tls::certificate_errors,
};
use bytes::Bytes;
use futures::{
    future::{Either, select},
    task::AtomicWaker,
};
use http::{
    HeaderValue, Request, Response, Uri,
    header::{self, Entry},
    uri::Authority,
};
use http_body::{Body, Frame, SizeHint};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1},
};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    error::Error,
    fmt,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
};
use tokio::{sync::oneshot, time::Instant};
use tower::Service as _;

type BoxError = Box<dyn Error + Send + Sync>;

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// No connection could be opened, so nothing was sent.
    #[error("no connection")]
    Unreachable(#[source] BoxError),
    /// A certificate was rejected, by this process or by the server: nothing was executed.
    #[error("{0}")]
    CertificateRejected(String),
    /// The connection ended: the request may have been executed.
    #[error("the connection was lost")]
    ConnectionLost(#[source] hyper::Error),
}

/// The bounds that the body of a request must meet to be sent through a [`Pool`].
pub trait PoolRequestBody: Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static {}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static> PoolRequestBody for B {}

/// A pool of open connections, keyed by address. Cheap to clone; clones share the connections.
pub struct Pool<B: PoolRequestBody>(Arc<PoolInner<B>>);

struct PoolInner<B: PoolRequestBody> {
    connector: Connector,
    buffer_policy: Option<BufferSizePolicy>,
    clock: Clock,
    destinations: Mutex<Destinations<B>>,
}

struct Destinations<B: PoolRequestBody> {
    by_address: HashMap<Authority, Destination<B>>,
    /// The time of the last cleanup, which closes connections that have been idle for too long.
    last_cleanup_at: Instant,
}

struct Destination<B: PoolRequestBody> {
    /// The idle connections, each with the time at which it became idle. The most recently used one is last.
    idle: Vec<(Instant, Box<PooledConnection<B>>)>,
    /// Requests that found no idle connection and are opening one. They accept a connection that becomes idle first.
    /// Their number is bounded by the requests in flight, which the callers limit.
    waiters: VecDeque<oneshot::Sender<Box<PooledConnection<B>>>>,
}

impl<B: PoolRequestBody> Pool<B> {
    /// Creates a pool. Without `buffer_policy`, connections use hyper's default buffer size.
    pub fn new(connector: Connector, buffer_policy: Option<BufferSizePolicy>) -> Self {
        let clock = Clock::system();
        let destinations = Mutex::new(Destinations { by_address: HashMap::new(), last_cleanup_at: clock.now() });
        Self(Arc::new(PoolInner { connector, buffer_policy, clock, destinations }))
    }

    /// Sends a request to the host in its URI and waits for the response headers. Adds the `Host` header if it is
    /// absent.
    ///
    /// The connection makes progress only while this future or the body of the response is polled. If the body is
    /// dropped before its end, and more of it is to come, the connection is closed.
    ///
    /// # Errors
    /// Fails if there is no response. A request that was not yet written when an idle connection turned out to be
    /// closed is sent on a new one.
    pub async fn request(&self, mut request: Request<B>) -> Result<Response<ResponseBody<B>>, PoolError> {
        let uri = std::mem::take(request.uri_mut());
        let Some(address) = uri.authority().cloned() else {
            return Err(PoolError::Unreachable("the URI has no host".into()));
        };
        *request.uri_mut() = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);

        if let Entry::Vacant(host_header) = request.headers_mut().entry(header::HOST) {
            let value = HeaderValue::from_bytes(address.as_str().as_bytes())
                .map_err(|error| PoolError::Unreachable(error.into()))?;
            host_header.insert(value);
        }

        let (mut conn, mut is_new) = self.0.acquire(&uri, &address).await?;
        // The loop runs at most twice, because only a reused connection is replaced, and always by a new one.
        loop {
            match conn.send(request).await {
                Ok(response) => {
                    let lease = ConnectionLease { conn: Some(conn), pool: Arc::clone(&self.0), address };
                    return Ok(response.map(|incoming| ResponseBody::new(incoming, lease)));
                }
                // hyper returns the request only if none of it was written.
                Err(mut error) => match error.take_message() {
                    Some(unsent) if !is_new => request = unsent,
                    _ => {
                        // Check for a certificate error here too. A TLS 1.3 server rejects the client's certificate
                        // only after the client has finished its handshake, but before it reads a request.
                        let error = error.into_error();
                        return Err(self
                            .0
                            .certificate_error(&address, &error)
                            .unwrap_or(PoolError::ConnectionLost(error)));
                    }
                },
            }

            (conn, is_new) = (self.0.connect(&uri, &address).await?, true);
        }
    }
}

impl<B: PoolRequestBody> PoolInner<B> {
    /// Returns an idle connection or a new one, and whether it is new. Connecting can be slow when many requests
    /// connect at once, so if another connection becomes idle first, that one is used instead.
    async fn acquire(&self, uri: &Uri, address: &Authority) -> Result<(Box<PooledConnection<B>>, bool), PoolError> {
        let idle_receiver = match self.take_idle(address) {
            Ok(conn) => return Ok((conn, false)),
            Err(idle_receiver) => idle_receiver,
        };

        match select(idle_receiver, pin!(self.connect(uri, address))).await {
            Either::Left((Ok(conn), _)) => Ok((conn, false)),
            Either::Left((Err(_), connecting)) => Ok((connecting.await?, true)),
            Either::Right((connect_result, mut idle_receiver)) => {
                if let Ok(conn) = idle_receiver.try_recv() {
                    self.release(address, conn);
                }
                Ok((connect_result?, true))
            }
        }
    }

    /// Returns the error for a connection that failed because of a certificate, or `None` for other failures. Also logs
    /// it, because many callers only count failures.
    fn certificate_error(&self, server: &Authority, error: &(dyn Error + 'static)) -> Option<PoolError> {
        let reason = self.connector.certificate_error(error, server.as_str())?;
        certificate_errors::warn_rate_limited(&reason, self.clock.now());
        Some(PoolError::CertificateRejected(reason))
    }

    async fn connect(&self, uri: &Uri, address: &Authority) -> Result<Box<PooledConnection<B>>, PoolError> {
        let mut connector = self.connector.clone();
        let tls_generation = connector.tls_generation();
        poll_fn(|cx| connector.poll_ready(cx)).await.map_err(PoolError::Unreachable)?;
        let stream = match connector.call(uri.clone()).await {
            Ok(stream) => stream,
            Err(error) => {
                return Err(self.certificate_error(address, &*error).unwrap_or(PoolError::Unreachable(error)));
            }
        };

        let mut http = http1::Builder::new();
        let buffer_size = self.buffer_policy.as_ref().map(BufferSizePolicy::acquire);
        if let Some(buffer_size) = &buffer_size {
            http.max_buf_size(buffer_size.bytes);
        }

        let (sender, connection) = http.handshake(stream).await.map_err(PoolError::ConnectionLost)?;
        Ok(Box::new(PooledConnection {
            sender,
            connection: Some(connection),
            wake_proxy: Arc::default(),
            tls_generation,
            _buffer_size: buffer_size,
        }))
    }

    /// Takes the most recently used idle connection, so that surplus connections become stale and are closed. If there
    /// is none, returns a receiver for the next connection that becomes idle.
    fn take_idle(
        &self,
        address: &Authority,
    ) -> Result<Box<PooledConnection<B>>, oneshot::Receiver<Box<PooledConnection<B>>>> {
        let now = self.clock.now();
        let mut destinations = self.destinations.lock();
        let destination = destinations.get_or_insert(address);
        match destination.idle.pop() {
            Some((idle_since, conn)) if !is_stale(idle_since, now) && self.has_current_tls(&conn) => Ok(conn),
            // If the most recently used connection is stale, all of them are.
            _ => {
                let (idle_sender, idle_receiver) = oneshot::channel();
                destination.waiters.retain(|waiter| !waiter.is_closed());
                destination.waiters.push_back(idle_sender);
                Err(idle_receiver)
            }
        }
    }

    fn has_current_tls(&self, conn: &PooledConnection<B>) -> bool {
        conn.tls_generation == self.connector.tls_generation()
    }

    fn release(&self, address: &Authority, mut conn: Box<PooledConnection<B>>) {
        if !self.has_current_tls(&conn) {
            return;
        }

        let now = self.clock.now();
        let mut destinations = self.destinations.lock();
        let destination = destinations.get_or_insert(address);
        while let Some(waiter) = destination.waiters.pop_front() {
            match waiter.send(conn) {
                Ok(()) => return,
                Err(returned) => conn = returned,
            }
        }

        if destination.idle.len() < limits::POOL_IDLE_CONNECTIONS_MAX {
            destination.idle.push((now, conn));
        }

        let stale =
            if is_stale(destinations.last_cleanup_at, now) { destinations.remove_stale(now) } else { Vec::new() };
        drop(destinations);
        // Closing connections requires system calls, so it is done after the lock is released.
        drop(stale);
    }
}

impl<B: PoolRequestBody> Destinations<B> {
    fn get_or_insert(&mut self, address: &Authority) -> &mut Destination<B> {
        if !self.by_address.contains_key(address) {
            self.by_address.insert(address.clone(), Destination { idle: Vec::new(), waiters: VecDeque::new() });
        }
        self.by_address.get_mut(address).expect("inserted if it was absent")
    }

    /// Removes and returns the stale connections of all destinations. Also removes destinations that have no idle
    /// connections and no waiters.
    fn remove_stale(&mut self, now: Instant) -> Vec<(Instant, Box<PooledConnection<B>>)> {
        self.last_cleanup_at = now;
        let mut stale = Vec::new();
        self.by_address.retain(|_, destination| {
            let stale_count = destination.idle.partition_point(|(idle_since, _)| is_stale(*idle_since, now));
            stale.extend(destination.idle.drain(..stale_count));
            !destination.idle.is_empty() || !destination.waiters.is_empty()
        });
        stale
    }
}

/// Returns whether the server may be about to close a connection that has been idle since `idle_since`.
fn is_stale(idle_since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(idle_since) > limits::POOL_IDLE_TIMEOUT
}

/// A pooled HTTP/1.1 connection.
struct PooledConnection<B: PoolRequestBody> {
    sender: http1::SendRequest<B>,
    /// `None` once the connection has closed. Dropping the connection hands an unsent request back to the caller.
    connection: Option<http1::Connection<Stream, B>>,
    wake_proxy: Arc<WakeProxy>,
    /// A connection is not reused after the certificate or the CA has changed.
    tls_generation: u64,
    _buffer_size: Option<AssignedBufferSize>,
}

impl<B: PoolRequestBody> PooledConnection<B> {
    #[expect(clippy::result_large_err, reason = "hyper returns the unsent request in its error")]
    async fn send(&mut self, request: Request<B>) -> Result<Response<Incoming>, TrySendError<Request<B>>> {
        let mut response = pin!(self.sender.try_send_request(request));
        let wake_proxy = Arc::clone(&self.wake_proxy);
        poll_fn(|cx| {
            wake_proxy.poll(cx, |cx| {
                self.drive(cx);
                response.as_mut().poll(cx)
            })
        })
        .await
    }

    /// Drives the connection: sends and receives as much as is possible without waiting. An error is reported through
    /// the pending request or the body of its response.
    fn drive(&mut self, cx: &mut Context<'_>) {
        self.connection.take_if(|connection| Pin::new(connection).poll(cx).is_ready());
    }

    /// Returns whether the connection can accept another request.
    fn is_reusable(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.sender.is_ready() {
            self.drive(cx);
        }
        self.connection.is_some() && self.sender.is_ready()
    }
}

/// The body of a response.
pub struct ResponseBody<B: PoolRequestBody> {
    /// Keep this field before `lease`. It must be dropped first, so that the connection learns that the rest of the
    /// body is not needed.
    incoming: Incoming,
    /// `None` when the body has ended.
    lease: Option<ConnectionLease<B>>,
}

/// A connection that is in use by one request. Dropping the lease returns the connection to the pool if it is reusable.
struct ConnectionLease<B: PoolRequestBody> {
    /// `None` only while the lease is being dropped.
    conn: Option<Box<PooledConnection<B>>>,
    pool: Arc<PoolInner<B>>,
    address: Authority,
}

impl<B: PoolRequestBody> ResponseBody<B> {
    fn new(incoming: Incoming, lease: ConnectionLease<B>) -> Self {
        let lease = (!incoming.is_end_stream()).then_some(lease);
        Self { incoming, lease }
    }
}

impl<B: PoolRequestBody> Drop for ConnectionLease<B> {
    fn drop(&mut self) {
        let Some(mut conn) = self.conn.take() else { return };
        // Remove the task's waker. Otherwise the idle connection would keep the task alive.
        conn.wake_proxy.task_waker.take();
        // No waker is needed: the next request polls the connection first, and registers its own.
        if conn.is_reusable(&mut Context::from_waker(Waker::noop())) {
            self.pool.release(&self.address, conn);
        }
    }
}

impl<B: PoolRequestBody> Body for ResponseBody<B> {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let body = self.get_mut();
        let incoming = &mut body.incoming;
        let frame = match &mut body.lease {
            Some(ConnectionLease { conn: Some(conn), .. }) => {
                let wake_proxy = Arc::clone(&conn.wake_proxy);
                ready!(wake_proxy.poll(cx, |cx| {
                    let frame = Pin::new(&mut *incoming).poll_frame(cx);
                    if frame.is_ready() {
                        return frame;
                    }
                    conn.drive(cx);
                    Pin::new(&mut *incoming).poll_frame(cx)
                }))
            }
            _ => ready!(Pin::new(&mut *incoming).poll_frame(cx)),
        };

        if frame.is_none() || body.incoming.is_end_stream() {
            body.lease = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

/// The connection is not being polled, so a wake-up goes to the task.
const NOT_POLLING: u8 = 0;
/// The connection is being polled.
const POLLING: u8 = 1;
/// The connection is being polled, and has to be polled again.
const POLL_AGAIN: u8 = 2;

/// A waker that forwards wake-ups to the task that drives a connection. The connection and the body of its response
/// also wake each other. If that happens while the task is polling them, the task polls them once more instead of being
/// scheduled again.
#[derive(Default)]
struct WakeProxy {
    task_waker: AtomicWaker,
    state: AtomicU8,
}

impl WakeProxy {
    fn poll<T>(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        mut poll_once: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.task_waker.register(cx.waker());
        let waker = Waker::from(Arc::clone(self));
        let mut proxy_cx = Context::from_waker(&waker);
        for _ in 0..limits::POOL_CONSECUTIVE_POLLS_MAX {
            self.state.store(POLLING, Ordering::SeqCst);
            let result = poll_once(&mut proxy_cx);
            let was_woken = self.state.swap(NOT_POLLING, Ordering::SeqCst) == POLL_AGAIN;
            // After a ready result the task will poll again anyway, so a wake-up can be ignored.
            if result.is_ready() || !was_woken {
                return result;
            }
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Wake for WakeProxy {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.compare_exchange(POLLING, POLL_AGAIN, Ordering::SeqCst, Ordering::SeqCst) == Err(NOT_POLLING) {
            self.task_waker.wake();
        }
    }
}

impl<B: PoolRequestBody> Clone for Pool<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B: PoolRequestBody> fmt::Debug for Pool<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("connector", &self.0.connector).finish_non_exhaustive()
    }
}

impl<B: PoolRequestBody> fmt::Debug for ResponseBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ResponseBody").field(&self.incoming).finish()
    }
}

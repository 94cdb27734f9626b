//! A pool of HTTP/1.1 connections.
//!
//! The task that sends a request also drives its connection, until the response has ended. If each connection had a task of its own, tasks would have to
//! wake each other for every request, and small requests would be a tenth slower.

use super::{Connector, Stream};
use crate::{
    buffers::{Buffer, Buffers},
    env::Clock,
    limits,
    tls::refusal,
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

type Boxed = Box<dyn Error + Send + Sync>;

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// No connection: nothing was sent.
    #[error("no connection")]
    Unreachable(#[source] Boxed),
    /// A certificate was refused, by this process or by the server: nothing was executed.
    #[error("{0}")]
    Untrusted(String),
    /// The connection ended: the request may have been executed.
    #[error("the connection was lost")]
    Lost(#[source] hyper::Error),
}

/// The body of a request.
pub trait SentBody: Body<Data = Bytes, Error: Into<Boxed>> + Send + Unpin + 'static {}

impl<B: Body<Data = Bytes, Error: Into<Boxed>> + Send + Unpin + 'static> SentBody for B {}

/// Open connections by address. Cheap to clone; clones share the connections.
pub struct Pool<B: SentBody>(Arc<Shared<B>>);

struct Shared<B: SentBody> {
    connector: Connector,
    buffers: Option<Buffers>,
    clock: Clock,
    hosts: Mutex<Hosts<B>>,
}

struct Hosts<B: SentBody> {
    by_address: HashMap<Authority, Host<B>>,
    /// When connections that had been idle for too long were last closed.
    swept: Instant,
}

struct Host<B: SentBody> {
    /// Connections without a request, and since when. The last used one is the last.
    idle: Vec<(Instant, Box<Conn<B>>)>,
    /// Requests that found none, and are opening one. No more than there are requests under way, whose number the callers limit.
    waiting: VecDeque<oneshot::Sender<Box<Conn<B>>>>,
}

impl<B: SentBody> Pool<B> {
    /// Without `buffers`, a connection buffers as much as hyper's default.
    pub fn new(connector: Connector, buffers: Option<Buffers>) -> Self {
        let clock = Clock::system();
        let hosts = Mutex::new(Hosts { by_address: HashMap::new(), swept: clock.now() });
        Self(Arc::new(Shared { connector, buffers, clock, hosts }))
    }

    /// Sends a request to the host in its URI and waits for the response to begin. Adds `Host` if it is absent.
    ///
    /// The connection makes progress only while this or the body of the response is polled. If the body is dropped before its end, and more of it is to
    /// come, the connection is closed.
    ///
    /// # Errors
    /// When there is no response. A request that was not yet written when an idle connection turned out to be closed is sent on a new one.
    pub async fn request(&self, mut request: Request<B>) -> Result<Response<ResponseBody<B>>, PoolError> {
        let to = std::mem::take(request.uri_mut());
        let Some(address) = to.authority().cloned() else {
            return Err(PoolError::Unreachable("the URI has no host".into()));
        };
        *request.uri_mut() = to.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        if let Entry::Vacant(host) = request.headers_mut().entry(header::HOST) {
            let value =
                HeaderValue::from_str(address.as_str()).map_err(|error| PoolError::Unreachable(error.into()))?;
            host.insert(value);
        }
        let (mut conn, mut is_new) = self.0.obtain(&to, &address).await?;
        // At most twice: only an idle connection is replaced, by a new one.
        loop {
            match conn.send(request).await {
                Ok(response) => {
                    let lease = Lease { conn: Some(conn), pool: Arc::clone(&self.0), address };
                    return Ok(response.map(|incoming| ResponseBody::new(incoming, lease)));
                }
                // hyper gives back only a request of which it has written nothing.
                Err(mut error) => match error.take_message() {
                    Some(unsent) if !is_new => request = unsent,
                    _ => {
                        // A server that speaks TLS 1.3 refuses a certificate after the client's handshake, but before it reads a request.
                        let error = error.into_error();
                        return Err(self.0.refusal(&address, &error).unwrap_or(PoolError::Lost(error)));
                    }
                },
            }
            (conn, is_new) = (self.0.connect(&to, &address).await?, true);
        }
    }
}

impl<B: SentBody> Shared<B> {
    /// An idle connection or a new one, and whether it is new. Connecting may take long when many do it at once, so the first connection that becomes
    /// idle meanwhile is used.
    async fn obtain(&self, to: &Uri, address: &Authority) -> Result<(Box<Conn<B>>, bool), PoolError> {
        let freed = match self.take(address) {
            Ok(conn) => return Ok((conn, false)),
            Err(freed) => freed,
        };
        match select(freed, pin!(self.connect(to, address))).await {
            Either::Left((Ok(conn), _)) => Ok((conn, false)),
            Either::Left((Err(_), connecting)) => Ok((connecting.await?, true)),
            Either::Right((connected, mut freed)) => {
                if let Ok(conn) = freed.try_recv() {
                    self.put(address, conn);
                }
                Ok((connected?, true))
            }
        }
    }

    /// The error for a connection that ended because of a certificate. Logs it too, because many callers only count failures.
    fn refusal(&self, server: &Authority, error: &(dyn Error + 'static)) -> Option<PoolError> {
        let why = self.connector.refusal(error, server.as_str())?;
        refusal::warn(&why, self.clock.now());
        Some(PoolError::Untrusted(why))
    }

    async fn connect(&self, to: &Uri, address: &Authority) -> Result<Box<Conn<B>>, PoolError> {
        let mut connector = self.connector.clone();
        poll_fn(|cx| connector.poll_ready(cx)).await.map_err(PoolError::Unreachable)?;
        let stream = match connector.call(to.clone()).await {
            Ok(stream) => stream,
            Err(error) => return Err(self.refusal(address, &*error).unwrap_or(PoolError::Unreachable(error))),
        };
        let mut http = http1::Builder::new();
        let buffer = self.buffers.as_ref().map(Buffers::take);
        if let Some(buffer) = &buffer {
            http.max_buf_size(buffer.bytes);
        }
        let (sender, connection) = http.handshake(stream).await.map_err(PoolError::Lost)?;
        Ok(Box::new(Conn { sender, connection: Some(connection), relay: Arc::default(), _buffer: buffer }))
    }

    /// The idle connection that was used last, so that connections that are not needed any more are closed. If there is none, the next one that becomes
    /// idle will arrive at the receiver.
    fn take(&self, address: &Authority) -> Result<Box<Conn<B>>, oneshot::Receiver<Box<Conn<B>>>> {
        let now = self.clock.now();
        let mut hosts = self.hosts.lock();
        let host = hosts.host(address);
        match host.idle.pop() {
            Some((since, conn)) if !is_stale(since, now) => Ok(conn),
            // If the last used one is stale, all are.
            _ => {
                let (free, freed) = oneshot::channel();
                host.waiting.retain(|waiting| !waiting.is_closed());
                host.waiting.push_back(free);
                Err(freed)
            }
        }
    }

    fn put(&self, address: &Authority, mut conn: Box<Conn<B>>) {
        let now = self.clock.now();
        let mut hosts = self.hosts.lock();
        let host = hosts.host(address);
        while let Some(waiting) = host.waiting.pop_front() {
            match waiting.send(conn) {
                Ok(()) => return,
                Err(unwanted) => conn = unwanted,
            }
        }
        if host.idle.len() < limits::POOL_IDLE_MAX {
            host.idle.push((now, conn));
        }
        let stale = if is_stale(hosts.swept, now) { hosts.sweep(now) } else { Vec::new() };
        drop(hosts);
        // Closing connections takes system calls, for which no other request should wait.
        drop(stale);
    }
}

impl<B: SentBody> Hosts<B> {
    fn host(&mut self, address: &Authority) -> &mut Host<B> {
        if !self.by_address.contains_key(address) {
            self.by_address.insert(address.clone(), Host { idle: Vec::new(), waiting: VecDeque::new() });
        }
        self.by_address.get_mut(address).expect("inserted if it was absent")
    }

    /// Removes the stale connections of all hosts, and hosts without any.
    fn sweep(&mut self, now: Instant) -> Vec<(Instant, Box<Conn<B>>)> {
        self.swept = now;
        let mut stale = Vec::new();
        self.by_address.retain(|_, host| {
            let count = host.idle.partition_point(|(since, _)| is_stale(*since, now));
            stale.extend(host.idle.drain(..count));
            !host.idle.is_empty() || !host.waiting.is_empty()
        });
        stale
    }
}

/// Whether the server may be about to close a connection that is idle since then.
fn is_stale(since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) > limits::POOL_IDLE_TIMEOUT
}

/// One connection.
struct Conn<B: SentBody> {
    sender: http1::SendRequest<B>,
    /// `None` when it has ended. Dropping it gives back a request that was not sent.
    connection: Option<http1::Connection<Stream, B>>,
    relay: Arc<Relay>,
    _buffer: Option<Buffer>,
}

impl<B: SentBody> Conn<B> {
    async fn send(&mut self, request: Request<B>) -> Result<Response<Incoming>, TrySendError<Request<B>>> {
        let mut response = pin!(self.sender.try_send_request(request));
        let relay = Arc::clone(&self.relay);
        poll_fn(|cx| {
            relay.poll(cx, |cx| {
                self.advance(cx);
                response.as_mut().poll(cx)
            })
        })
        .await
    }

    /// Sends and receives as much as is possible now. An error ends the request, or the body of its response.
    fn advance(&mut self, cx: &mut Context<'_>) {
        self.connection.take_if(|connection| Pin::new(connection).poll(cx).is_ready());
    }

    /// Whether it can take another request.
    fn is_free(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.sender.is_ready() {
            self.advance(cx);
        }
        self.connection.is_some() && self.sender.is_ready()
    }
}

/// The body of a response.
pub struct ResponseBody<B: SentBody> {
    /// Dropped before the lease, which only then sees that nobody wants the rest.
    incoming: Incoming,
    /// `None` when the body has ended.
    lease: Option<Lease<B>>,
}

/// A connection that belongs to a request until this is dropped.
struct Lease<B: SentBody> {
    /// `None` only while this is dropped.
    conn: Option<Box<Conn<B>>>,
    pool: Arc<Shared<B>>,
    address: Authority,
}

impl<B: SentBody> ResponseBody<B> {
    fn new(incoming: Incoming, lease: Lease<B>) -> Self {
        let lease = (!incoming.is_end_stream()).then_some(lease);
        Self { incoming, lease }
    }
}

impl<B: SentBody> Drop for Lease<B> {
    fn drop(&mut self) {
        let Some(mut conn) = self.conn.take() else { return };
        // Otherwise the idle connection would keep the task alive.
        conn.relay.task.take();
        // No waker is needed: the next request polls the connection first, and registers its own.
        if conn.is_free(&mut Context::from_waker(Waker::noop())) {
            self.pool.put(&self.address, conn);
        }
    }
}

impl<B: SentBody> Body for ResponseBody<B> {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let body = self.get_mut();
        let incoming = &mut body.incoming;
        let frame = match &mut body.lease {
            Some(Lease { conn: Some(conn), .. }) => {
                let relay = Arc::clone(&conn.relay);
                ready!(relay.poll(cx, |cx| {
                    let frame = Pin::new(&mut *incoming).poll_frame(cx);
                    if frame.is_ready() {
                        return frame;
                    }
                    conn.advance(cx);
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
const AWAY: u8 = 0;
/// The connection is being polled.
const POLLED: u8 = 1;
/// The connection is being polled, and has to be polled again.
const AGAIN: u8 = 2;

/// Wakes the task that waits for a connection. The connection and the body of its response also wake each other: while the task polls both, it only polls
/// them once more, and is not scheduled again.
#[derive(Default)]
struct Relay {
    task: AtomicWaker,
    state: AtomicU8,
}

impl Relay {
    fn poll<T>(self: &Arc<Self>, cx: &mut Context<'_>, mut step: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        self.task.register(cx.waker());
        let waker = Waker::from(Arc::clone(self));
        let mut inner = Context::from_waker(&waker);
        for _ in 0..limits::POOL_STEPS_MAX {
            self.state.store(POLLED, Ordering::SeqCst);
            let polled = step(&mut inner);
            let woken = self.state.swap(AWAY, Ordering::SeqCst) == AGAIN;
            // When it is ready, the task will poll again, so a wake-up may be forgotten.
            if polled.is_ready() || !woken {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.compare_exchange(POLLED, AGAIN, Ordering::SeqCst, Ordering::SeqCst) == Err(AWAY) {
            self.task.wake();
        }
    }
}

impl<B: SentBody> Clone for Pool<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B: SentBody> fmt::Debug for Pool<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("connector", &self.0.connector).finish_non_exhaustive()
    }
}

impl<B: SentBody> fmt::Debug for ResponseBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ResponseBody").field(&self.incoming).finish()
    }
}

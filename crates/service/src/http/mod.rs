//! The accept loop of every server: HTTP/1.1, and HTTP/2 where the server offers it with TLS, with limits for connections, request heads, waiting and drain.
//!
//! A handler is a `tower` service over [`RequestBody`], such as an axum `Router`. The peer's address is in the request's extensions as
//! [`Peer`]. Knows nothing of what is served.

mod body;
mod connection;
mod erased;
mod framing;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod guard;
mod http2;
mod pace;
mod proxy_protocol;
pub mod sources;
mod spelling;

pub use body::{BodyError, RequestBody};
pub use http2::ALPN as HTTP2;
pub use spelling::Spelling;

use crate::{Env, buffers::Buffers, client::Line, limits, simulated, tls::Wire};
use bulkhead_model::Network;
use bytes::Bytes;
use erased::ErasedHandler;
use http::{Request, Response};
use http_body::Body;
use sources::Sources;
use std::{
    error::Error,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::Service;

/// In the extensions of a response that the client may read at any rate, with pauses of up to an hour. The handler must bound the number of such responses.
#[derive(Debug, Clone, Copy)]
pub struct Pausable;

/// The address a request came from, in its extensions. For a connection through one of [`Options::proxies`], the client's that the proxy names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer(pub SocketAddr);

impl Peer {
    /// The source for connection limits: the address, or the first 64 bits of an IPv6 address.
    pub fn source(self) -> IpAddr {
        sources::network(self.0.ip())
    }
}

/// The TLS version of a client's connection, such as `1.3`, in the extensions of its requests. Absent with plain HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TlsVersion(pub &'static str);

impl TlsVersion {
    /// A proxy says that its client speaks TLS, but not which version.
    pub const UNKNOWN: Self = Self("unknown");

    fn of(version: rustls::ProtocolVersion) -> Option<Self> {
        match version {
            rustls::ProtocolVersion::TLSv1_2 => Some(Self("1.2")),
            rustls::ProtocolVersion::TLSv1_3 => Some(Self("1.3")),
            _ => None,
        }
    }
}

/// The options of a listener. Defaults come from [`limits`]; tests may tighten them.
#[derive(Debug, Clone)]
pub struct Options {
    /// For logs and metrics: `s3`, `admin`, `peer`, `api`.
    pub name: &'static str,
    pub connections_max: usize,
    /// Connections of one source address; the next is closed as soon as it is accepted.
    pub connections_per_source_max: usize,
    pub buffers: Buffers,
    pub head_patience: Duration,
    pub idle_patience: Duration,
    pub stall_patience: Duration,
    /// How far a client may fall behind the minimum rate, in either direction. Only time spent waiting for the client counts.
    pub slow_grace: Duration,
    pub bytes_per_second_min: u64,
    pub drain_patience: Duration,
    /// Peers that must begin each connection with a PROXY protocol header, which names the client. From others it is not HTTP, and refused.
    pub proxies: Arc<[Network]>,
    /// Speak TLS with this configuration.
    pub tls: Option<Arc<rustls::ServerConfig>>,
}

impl Options {
    /// Plain HTTP with the bounds of [`limits`].
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            connections_max: limits::CONNECTIONS_MAX,
            // Our own processes may all have one source; public listeners set a lower limit.
            connections_per_source_max: limits::CONNECTIONS_MAX,
            buffers: Buffers::some_wide(),
            head_patience: limits::HEAD_TIMEOUT,
            idle_patience: limits::IDLE_TIMEOUT,
            stall_patience: limits::STALL_TIMEOUT,
            slow_grace: limits::SLOW_GRACE,
            bytes_per_second_min: limits::BYTES_PER_SECOND_MIN,
            drain_patience: limits::DRAIN_TIMEOUT,
            proxies: Arc::default(),
            tls: None,
        }
    }

    /// Serves over `wire`: with mutual TLS, only our own processes can connect.
    #[must_use]
    pub fn over(self, wire: &Wire) -> Self {
        Self { tls: wire.server(), ..self }
    }
}

/// The requirements of a handler. Implemented for every `tower` service that meets them.
pub trait Handler<B>:
    Service<Request<RequestBody>, Response = Response<B>, Future: Send, Error: Into<Boxed>>
    + Clone
    + Send
    + Sync
    + Unpin
    + 'static
where
    B: Body<Data = Bytes, Error: Into<Boxed>> + Send + 'static,
{
}

impl<S, B> Handler<B> for S
where
    S: Service<Request<RequestBody>, Response = Response<B>, Future: Send, Error: Into<Boxed>>
        + Clone
        + Send
        + Sync
        + Unpin
        + 'static,
    B: Body<Data = Bytes, Error: Into<Boxed>> + Send + 'static,
{
}

/// Any error of a handler or of its body; the connection ends with it.
pub type Boxed = Box<dyn Error + Send + Sync>;

/// A server that accepts connections.
#[derive(Debug)]
pub struct Running {
    name: &'static str,
    /// The address it listens on, with the actual port when it was bound to port 0.
    pub address: SocketAddr,
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Running {
    /// Stops accepting, and waits for the requests in flight for at most [`Options::drain_patience`].
    pub async fn stop(self) {
        self.stop.cancel();
        self.connections.wait().await;
        tracing::info!(server = self.name, "drained");
    }
}

/// Like [`TcpListener::bind`], whose backlog of 128 lets the kernel drop the rest of a burst of connections. Those clients would wait for seconds.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(limits::LISTEN_BACKLOG)
}

/// Says what helps where the system only says what is wrong.
fn with_advice(error: io::Error) -> io::Error {
    let advice = match error.kind() {
        io::ErrorKind::AddrInUse => "another program uses this port: stop it, or configure another port",
        io::ErrorKind::AddrNotAvailable => "the address is not assigned to this machine; configure a local address",
        io::ErrorKind::PermissionDenied => "a port below 1024 needs root or the capability CAP_NET_BIND_SERVICE",
        _ => return error,
    };
    io::Error::new(error.kind(), advice)
}

/// Listens on `address` and serves until [`Running::stop`], or until all tasks of `env` are told to stop.
///
/// # Errors
/// When the address cannot be bound.
pub async fn serve<S, B>(env: &Env, address: SocketAddr, options: Options, handler: S) -> io::Result<Running>
where
    S: Handler<B>,
    B: Body<Data = Bytes, Error: Into<Boxed>> + Send + 'static,
{
    start(env, address, options, ErasedHandler::new(handler))
}

fn start(env: &Env, address: SocketAddr, options: Options, handler: ErasedHandler) -> io::Result<Running> {
    let stop = env.tasks.stopping().child_token();
    let mut running = Running { name: options.name, address, stop, connections: TaskTracker::new() };
    if let Some(machine) = simulated::current() {
        machine.listen(address, acceptor(env.clone(), options, handler));
        running.connections.close();
        return Ok(running);
    }
    let listener = listen(address).map_err(with_advice)?;
    running.address = listener.local_addr()?;
    tracing::info!(server = running.name, address = %running.address, "listening");
    let accepting = Accepting {
        env: env.clone(),
        slots: Arc::new(Semaphore::new(options.connections_max)),
        sources: Sources::new(options.connections_per_source_max),
        options: Arc::new(options),
        stop: running.stop.clone(),
        connections: running.connections.clone(),
    };
    env.tasks.spawn("accept", running.connections.track_future(accepting.run(listener, handler)));
    Ok(running)
}

fn acceptor(env: Env, options: Options, handler: ErasedHandler) -> simulated::Acceptor {
    Arc::new(move |line, peer| {
        let env = env.clone();
        let options = options.clone();
        let handler = handler.clone();
        let client = connection::Client { peer: Peer(peer), tls: None };
        Box::pin(
            async move { connection::serve(line, client, handler, &options, &env.clock, &env.tasks.stopping()).await },
        )
    })
}

/// Serves one connection that the caller accepted from `peer`, until it ends or all tasks of `env` are told to stop. Without TLS and without
/// a limit on the number of connections.
pub async fn serve_connection<IO, S, B>(env: &Env, io: IO, peer: SocketAddr, options: &Options, handler: S)
where
    IO: Line + 'static,
    S: Handler<B>,
    B: Body<Data = Bytes, Error: Into<Boxed>> + Send + 'static,
{
    let accept = acceptor(env.clone(), options.clone(), ErasedHandler::new(handler));
    accept(Box::new(io), peer).await;
}

/// Counts a connection while it is open, even if its handler panics.
struct Counted(metrics::Gauge);

impl Counted {
    fn new(open: metrics::Gauge) -> Self {
        open.increment(1);
        Self(open)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
        if std::thread::panicking() {
            metrics::counter!("bulkhead_http_connection_panics_total").increment(1);
        }
    }
}

struct Accepting {
    env: Env,
    slots: Arc<Semaphore>,
    sources: Sources,
    options: Arc<Options>,
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Accepting {
    async fn run(self, listener: TcpListener, handler: ErasedHandler) {
        let open = metrics::gauge!("bulkhead_http_connections", "server" => self.options.name);
        let refused = metrics::counter!("bulkhead_http_connections_refused_total", "server" => self.options.name);
        while let Some((mut stream, peer, slot)) = self.next(&listener).await {
            let options = Arc::clone(&self.options);
            let stop = self.stop.clone();
            let handler = handler.clone();
            let open = open.clone();
            let clock = self.env.clock.clone();
            let sources = self.sources.clone();
            let refused = refused.clone();
            let connection = async move {
                let counted = Counted::new(open);
                let Some(client) = connection::client(&mut stream, Peer(peer), &options, &stop).await else { return };
                // Behind a proxy, the limit is for each client and not for the proxy.
                let Some(source) = sources.enter(client.peer.0.ip()) else {
                    refused.increment(1);
                    return;
                };
                connection::run(stream, client, handler, &options, &clock, &stop).await;
                drop((counted, slot, source));
            };
            self.env.tasks.spawn("connection", self.connections.track_future(connection));
        }
        self.connections.close();
    }

    /// The next connection, once there is a slot for it; `None` when the server is to stop.
    async fn next(&self, listener: &TcpListener) -> Option<(TcpStream, SocketAddr, tokio::sync::OwnedSemaphorePermit)> {
        let accepted = async {
            let slot = Arc::clone(&self.slots).acquire_owned().await.expect("the semaphore is never closed");
            loop {
                match listener.accept().await {
                    Ok((stream, peer)) => return (stream, peer, slot),
                    Err(error) => {
                        tracing::warn!(server = self.options.name, %error, "a connection could not be accepted");
                        tokio::time::sleep(limits::ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        self.stop.run_until_cancelled(accepted).await
    }
}

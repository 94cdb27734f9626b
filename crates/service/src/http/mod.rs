//! The accept loop of every server. It serves HTTP/1.1, and HTTP/2 if the server offers it over TLS, and enforces
//! connection limits, header limits, timeouts and graceful draining.
//!
//! A handler is a `tower` service over [`RequestBody`], such as an axum `Router`. The peer's address is in the
//! request's extensions as [`ClientAddress`]. This module does not depend on the API that is served.

mod activity;
mod body;
mod body_pace;
mod client_connections;
mod connection;
mod erased_handler;
mod framing;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod header_case;
mod http2;
mod internal_client;
mod minimum_rate;
mod paced_socket;
mod proxy_protocol;
mod revoked_clients;
pub mod source_limiter;
mod timeout_stream;

pub use body::{BodyError, RequestBody};
pub use client_connections::ClientConnections;
pub use header_case::HeaderCase;
pub use http2::ALPN as HTTP2_ALPN;

use crate::{
    Env,
    access::Gate,
    budgets::Budgets,
    buffers::BufferSizePolicy,
    client::AsyncStream,
    limits, simulated_machine,
    tls::{MutualTls, TransportSecurity},
};
use bulkhead_model::IpNetwork;
use bytes::Bytes;
use erased_handler::ErasedHandler;
use http::{Request, Response};
use http_body::Body;
use source_limiter::SourceLimiter;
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

/// A response extension that allows the client to read at any rate, with pauses of up to an hour. The handler must
/// bound the number of such responses.
#[derive(Debug, Clone, Copy)]
pub struct AllowReadPauses;

/// A request extension with the client's address. For a connection through one of [`ListenerOptions::trusted_proxies`],
/// it is the client address that the proxy reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddress(pub SocketAddr);

impl ClientAddress {
    /// Returns the network to which the per-source connection limit applies: an IPv4 address, or the first 64 bits of
    /// an IPv6 address.
    pub fn source_network(self) -> IpAddr {
        source_limiter::source_network(self.0.ip())
    }
}

/// The TLS version of a client's connection, such as `1.3`, in the extensions of its requests. Absent with plain HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TlsVersion(pub &'static str);

impl TlsVersion {
    /// A proxy reported that its client uses TLS, but not which version.
    pub const UNKNOWN: Self = Self("unknown");

    fn from_rustls(version: rustls::ProtocolVersion) -> Option<Self> {
        match version {
            rustls::ProtocolVersion::TLSv1_2 => Some(Self("1.2")),
            rustls::ProtocolVersion::TLSv1_3 => Some(Self("1.3")),
            _ => None,
        }
    }
}

/// The options of a listener. Defaults come from [`limits`]; tests may tighten them.
#[derive(Debug, Clone)]
pub struct ListenerOptions {
    /// The listener's name in logs and metrics: `s3`, `admin`, `peer` or `api`.
    pub name: &'static str,
    /// The limits of a public listener. They replace the next two, which are for internal listeners.
    pub client_connections: Option<ClientConnections>,
    /// The maximum number of connections, if the process's [`Budgets`] allow that many.
    pub connections_max: usize,
    /// The maximum number of connections from one source address. Further connections are closed as soon as they are
    /// accepted.
    pub connections_per_source_max: usize,
    pub buffer_policy: BufferSizePolicy,
    pub header_timeout: Duration,
    pub idle_timeout: Duration,
    pub stall_timeout: Duration,
    /// How far a client may fall behind the minimum rate, in either direction. Only time spent waiting for the client
    /// counts.
    pub slow_client_lag_max: Duration,
    pub bytes_per_second_min: u64,
    pub drain_timeout: Duration,
    /// Peers that must start each connection with a PROXY protocol header, which identifies the client. From any other
    /// peer, such a header is rejected as invalid HTTP.
    pub trusted_proxies: Arc<[IpNetwork]>,
    /// The TLS configuration of a listener for external clients.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// The TLS configuration of an internal listener, and the gate that checks each of its requests.
    pub mutual_tls: Option<(MutualTls, Gate)>,
    /// If set, a client with a revoked key can still connect, but can request only this path.
    pub path_for_revoked_clients: Option<&'static str>,
}

impl ListenerOptions {
    /// Returns the options for plain HTTP, with the defaults from [`limits`].
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            client_connections: None,
            connections_max: limits::CONNECTIONS_MAX,
            // All Bulkhead processes may share one source address.
            connections_per_source_max: limits::CONNECTIONS_MAX,
            buffer_policy: BufferSizePolicy::with_limited_large_buffers(&Budgets::default()),
            header_timeout: limits::HEADER_TIMEOUT,
            idle_timeout: limits::IDLE_TIMEOUT,
            stall_timeout: limits::STALL_TIMEOUT,
            slow_client_lag_max: limits::SLOW_CLIENT_LAG_MAX,
            bytes_per_second_min: limits::BYTES_PER_SECOND_MIN,
            drain_timeout: limits::DRAIN_TIMEOUT,
            trusted_proxies: Arc::default(),
            tls: None,
            mutual_tls: None,
            path_for_revoked_clients: None,
        }
    }

    /// Returns the options of a public listener. The listeners that use clones of them share their limits.
    pub fn public(name: &'static str, budgets: &Budgets, connections_per_source_max: usize) -> Self {
        Self {
            client_connections: Some(ClientConnections::new(budgets.client_connections, connections_per_source_max)),
            buffer_policy: BufferSizePolicy::with_limited_large_buffers(budgets),
            ..Self::new(name)
        }
    }

    /// Applies the fleet's transport security. With mutual TLS, only Bulkhead's own processes can connect.
    #[must_use]
    pub fn with_transport_security(self, transport_security: &TransportSecurity, gate: Gate) -> Self {
        Self { mutual_tls: transport_security.mutual_tls().map(|tls| (tls.clone(), gate)), ..self }
    }
}

/// The requirements of a handler. Implemented for every `tower` service that meets them.
pub trait Handler<B>:
    Service<Request<RequestBody>, Response = Response<B>, Future: Send, Error: Into<BoxError>>
    + Clone
    + Send
    + Sync
    + Unpin
    + 'static
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
}

impl<S, B> Handler<B> for S
where
    S: Service<Request<RequestBody>, Response = Response<B>, Future: Send, Error: Into<BoxError>>
        + Clone
        + Send
        + Sync
        + Unpin
        + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
}

/// Any error of a handler or of its response body. It closes the connection.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// A server that accepts connections.
#[derive(Debug)]
pub struct ServerHandle {
    name: &'static str,
    /// The listening address, with the actual port if the server was bound to port 0.
    pub address: SocketAddr,
    stop: CancellationToken,
    connections: TaskTracker,
}

impl ServerHandle {
    /// Stops accepting, and waits for the requests in flight for at most [`ListenerOptions::drain_timeout`].
    pub async fn stop(self) {
        self.stop.cancel();
        self.connections.wait().await;
        tracing::info!(server = self.name, "drained");
    }
}

/// If this variable is set, a listener binds all addresses instead of its configured one. Others can then reach the
/// process through an address that is forwarded to it, such as that of a Kubernetes Service.
const FORWARDED_ADDRESS_VARIABLE: &str = "BULKHEAD_ADDRESS_IS_FORWARDED";

fn address_to_bind(address: SocketAddr) -> SocketAddr {
    if address.ip().is_loopback() || std::env::var_os(FORWARDED_ADDRESS_VARIABLE).is_none() {
        return address;
    }

    let wildcard: std::net::IpAddr = if address.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
    SocketAddr::new(wildcard, address.port())
}

/// Like [`TcpListener::bind`], but with a larger backlog. With the default backlog of 128, the kernel drops further
/// connections in a burst, and those clients wait for seconds.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address_to_bind(address))?;
    socket.listen(limits::LISTEN_BACKLOG)
}

/// Replaces the message of a bind error with advice on how to fix it.
fn with_advice(error: io::Error) -> io::Error {
    let advice = match error.kind() {
        io::ErrorKind::AddrInUse => "another program uses this port: stop it, or configure another port",
        io::ErrorKind::AddrNotAvailable => "the address is not assigned to this machine; configure a local address",
        io::ErrorKind::PermissionDenied => "a port below 1024 needs root or the capability CAP_NET_BIND_SERVICE",
        _ => return error,
    };
    io::Error::new(error.kind(), advice)
}

/// Listens on `address` and serves until [`ServerHandle::stop`] is called or the tasks of `env` are stopped.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn serve<S, B>(
    env: &Env,
    address: SocketAddr,
    options: ListenerOptions,
    handler: S,
) -> io::Result<ServerHandle>
where
    S: Handler<B>,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    start(env, address, options, ErasedHandler::new(handler))
}

fn start(env: &Env, address: SocketAddr, options: ListenerOptions, handler: ErasedHandler) -> io::Result<ServerHandle> {
    let stop = env.tasks.stop_token().child_token();
    let mut server = ServerHandle { name: options.name, address, stop, connections: TaskTracker::new() };
    if let Some(machine) = simulated_machine::current_machine() {
        machine.listen(address, new_acceptor(env.clone(), options, handler));
        server.connections.close();
        return Ok(server);
    }

    let listener = listen(address).map_err(with_advice)?;
    server.address.set_port(listener.local_addr()?.port());
    tracing::info!(server = server.name, address = %server.address, "listening");

    let accept_loop = AcceptLoop {
        env: env.clone(),
        connection_permits: Arc::new(Semaphore::new(options.connections_max.min(env.budgets.listener_connections))),
        source_limiter: SourceLimiter::new(options.connections_per_source_max),
        options: Arc::new(options),
        stop: server.stop.clone(),
        connections: server.connections.clone(),
    };

    env.tasks.spawn("accept", server.connections.track_future(accept_loop.run(listener, handler)));
    Ok(server)
}

fn new_acceptor(env: Env, options: ListenerOptions, handler: ErasedHandler) -> simulated_machine::Acceptor {
    Arc::new(move |stream, peer| {
        let env = env.clone();
        let options = options.clone();
        let handler = handler.clone();
        let client = connection::ClientInfo::new(ClientAddress(peer), None);
        Box::pin(async move {
            connection::serve_http1(stream, client, None, handler, &options, &env.clock, &env.tasks.stop_token()).await
        })
    })
}

/// Serves one connection that the caller accepted from `peer`, until it closes or the tasks of `env` are stopped. Uses
/// no TLS and applies no connection limit.
pub async fn serve_connection<IO, S, B>(env: &Env, io: IO, peer: SocketAddr, options: &ListenerOptions, handler: S)
where
    IO: AsyncStream + 'static,
    S: Handler<B>,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let accept = new_acceptor(env.clone(), options.clone(), ErasedHandler::new(handler));
    accept(Box::new(io), peer).await;
}

/// Counts a connection in the gauge of open connections until this guard is dropped, which also happens if the handler
/// panics.
struct ConnectionGaugeGuard(metrics::Gauge);

impl ConnectionGaugeGuard {
    fn new(open_connections: metrics::Gauge) -> Self {
        open_connections.increment(1);
        Self(open_connections)
    }
}

impl Drop for ConnectionGaugeGuard {
    fn drop(&mut self) {
        self.0.decrement(1);
        if std::thread::panicking() {
            metrics::counter!("bulkhead_http_connection_panics_total").increment(1);
        }
    }
}

struct AcceptLoop {
    env: Env,
    connection_permits: Arc<Semaphore>,
    source_limiter: SourceLimiter,
    options: Arc<ListenerOptions>,
    stop: CancellationToken,
    connections: TaskTracker,
}

impl AcceptLoop {
    async fn run(self, listener: TcpListener, handler: ErasedHandler) {
        let open_connections = metrics::gauge!("bulkhead_http_connections", "server" => self.options.name);
        let rejected_connections =
            metrics::counter!("bulkhead_http_connections_refused_total", "server" => self.options.name);
        let accept_all = async {
            match &self.options.client_connections {
                Some(clients) => self.accept_clients(&listener, clients, handler, open_connections).await,
                None => self.accept_peers(&listener, handler, open_connections, rejected_connections).await,
            }
        };

        self.stop.run_until_cancelled(accept_all).await;
        self.connections.close();
    }

    /// Accepts the connections of a public listener. None has to wait for another to finish.
    async fn accept_clients(
        &self,
        listener: &TcpListener,
        clients: &ClientConnections,
        handler: ErasedHandler,
        open_connections: metrics::Gauge,
    ) {
        loop {
            let (stream, peer) = self.accept_next(listener).await;
            let Some(admission) = clients.admit(&self.options).await else { continue };
            let clients = clients.clone();
            let options = Arc::clone(&self.options);
            let stop = self.stop.clone();
            let handler = handler.clone();
            let open_connections = open_connections.clone();
            let clock = self.env.clock.clone();

            let connection = async move {
                let _gauge_guard = ConnectionGaugeGuard::new(open_connections);
                clients.serve(admission, (stream, ClientAddress(peer)), handler, &options, &clock, &stop).await;
            };
            self.env.tasks.spawn_for_client("connection", self.connections.track_future(Box::pin(connection)));
        }
    }

    /// Accepts the connections of an internal listener. Those beyond the limit wait in the kernel's backlog.
    async fn accept_peers(
        &self,
        listener: &TcpListener,
        handler: ErasedHandler,
        open_connections: metrics::Gauge,
        rejected_connections: metrics::Counter,
    ) {
        loop {
            let permit =
                Arc::clone(&self.connection_permits).acquire_owned().await.expect("the semaphore is never closed");
            let (mut stream, peer) = self.accept_next(listener).await;
            let options = Arc::clone(&self.options);
            let stop = self.stop.clone();
            let handler = handler.clone();
            let open_connections = open_connections.clone();
            let clock = self.env.clock.clone();
            let source_limiter = self.source_limiter.clone();
            let rejected_connections = rejected_connections.clone();

            let connection = async move {
                let gauge_guard = ConnectionGaugeGuard::new(open_connections);
                let Some(client) = connection::identify_client(&mut stream, ClientAddress(peer), &options, &stop).await
                else {
                    return;
                };

                // Behind a proxy, the per-source connection limit applies to each client and not to the proxy.
                let Some(source_permit) = source_limiter.try_acquire(client.address.0.ip()) else {
                    rejected_connections.increment(1);
                    return;
                };

                connection::run(stream, client, handler, &options, &clock, &stop).await;
                drop((gauge_guard, permit, source_permit));
            };

            self.env.tasks.spawn_for_client("connection", self.connections.track_future(connection));
        }
    }

    async fn accept_next(&self, listener: &TcpListener) -> (TcpStream, SocketAddr) {
        loop {
            match listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::warn!(server = self.options.name, %error, "a connection could not be accepted");
                    tokio::time::sleep(limits::ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

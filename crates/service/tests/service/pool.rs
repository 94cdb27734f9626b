//! Tests of connection reuse in the client's connection pool.

use axum::{Extension, Router, routing::get};
use bulkhead_service::{
    Env,
    client::{AsyncStream, Connector, Dialer, Pool},
    http::{ClientAddress, ListenerOptions, ServerHandle, serve},
    limits::POOL_IDLE_TIMEOUT,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Empty};
use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex},
    net::TcpListener,
    time::{advance, timeout},
};

fn pool() -> Pool<Empty<Bytes>> {
    Pool::new(Connector::internal(None, None), None)
}

fn request(address: SocketAddr) -> Request<Empty<Bytes>> {
    Request::get(format!("http://{address}/")).body(Empty::new()).expect("a request")
}

async fn fetch(pool: &Pool<Empty<Bytes>>, address: SocketAddr) -> Bytes {
    let response = pool.request(request(address)).await.expect("a response");
    response.into_body().collect().await.expect("the whole body").to_bytes()
}

/// Starts a server that responds with the client's port at `/`, and with a large body at `/long`.
async fn start_server() -> ServerHandle {
    let respond_with_client_port = |Extension(ClientAddress(peer_address)): Extension<ClientAddress>| async move {
        peer_address.port().to_string()
    };
    let routes =
        Router::new().route("/", get(respond_with_client_port)).route("/long", get(async || vec![0; 16 << 20]));
    let any_port = "127.0.0.1:0".parse().expect("an address");
    serve(&Env::for_tests(1), any_port, ListenerOptions::new("test"), routes).await.expect("a free port")
}

/// Responds to one request.
async fn respond(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi").await
}

/// A dialer that counts connection attempts. The first `connections_max` attempts succeed and are served; later ones
/// hang.
struct CountingDialer {
    env: Env,
    connections_max: usize,
    connection_attempts: AtomicUsize,
}

impl CountingDialer {
    fn with_pool(connections_max: usize) -> (Arc<Self>, Pool<Empty<Bytes>>) {
        let dialer =
            Arc::new(Self { env: Env::for_tests(1), connections_max, connection_attempts: AtomicUsize::new(0) });
        let pool = Pool::new(Connector::Custom(Arc::clone(&dialer) as Arc<dyn Dialer>), None);
        (dialer, pool)
    }
}

impl Dialer for CountingDialer {
    fn dial(&self, _: &Uri) -> BoxFuture<'static, io::Result<Box<dyn AsyncStream>>> {
        if self.connection_attempts.fetch_add(1, Ordering::Relaxed) >= self.connections_max {
            return Box::pin(std::future::pending());
        }
        let (client, mut server) = duplex(1024);
        self.env.tasks.spawn("server", async move { while respond(&mut server).await.is_ok() {} });
        Box::pin(async move { Ok(Box::new(client) as Box<dyn AsyncStream>) })
    }
}

#[tokio::test]
async fn connection_is_reused_unless_a_large_body_is_left_unread() {
    let server = start_server().await;
    let pool = pool();
    let first_client_port = fetch(&pool, server.address).await;
    assert_eq!(fetch(&pool, server.address).await, first_client_port);
    drop(pool.request(request(server.address)).await.expect("a response"));
    assert_eq!(fetch(&pool, server.address).await, first_client_port);

    let mut large_body_request = request(server.address);
    *large_body_request.uri_mut() = format!("http://{}/long", server.address).parse().expect("a URI");
    drop(pool.request(large_body_request).await.expect("a response"));
    assert_ne!(fetch(&pool, server.address).await, first_client_port);
}

#[tokio::test]
async fn request_uses_a_new_connection_if_the_idle_one_was_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let pool = pool();
    let respond_once = async || {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        respond(&mut stream).await.expect("a request");
        stream
    };

    let (idle_stream, _) = tokio::join!(respond_once(), fetch(&pool, address));
    drop(idle_stream);
    // Make an unrelated request, so that the runtime has time to notice that the first connection was closed.
    fetch(&pool, start_server().await.address).await;

    let (_, body) = tokio::join!(respond_once(), fetch(&pool, address));
    assert_eq!(body, "hi");
}

#[tokio::test(start_paused = true)]
async fn connection_idle_for_too_long_is_not_reused() {
    let (dialer, pool) = CountingDialer::with_pool(2);
    let address = "192.0.2.1:80".parse().expect("an address");
    for (idle_time, expected_connections) in
        [(Duration::ZERO, 1), (POOL_IDLE_TIMEOUT / 2, 1), (POOL_IDLE_TIMEOUT * 2, 2)]
    {
        advance(idle_time).await;
        assert_eq!(fetch(&pool, address).await, "hi");
        assert_eq!(dialer.connection_attempts.load(Ordering::Relaxed), expected_connections, "after {idle_time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_request_takes_a_connection_that_becomes_idle() {
    let (_dialer, pool) = CountingDialer::with_pool(1);
    let address = "192.0.2.1:80".parse().expect("an address");
    let first_response = pool.request(request(address)).await.expect("a response");
    let second_request = async { tokio::join!(fetch(&pool, address), async { drop(first_response) }) };
    let (body, ()) = timeout(Duration::from_secs(60), second_request).await.expect("the first connection is used");
    assert_eq!(body, "hi");
}

//! When a connection to another process is used again.

use axum::{Extension, Router, routing::get};
use bulkhead_service::{
    Env,
    client::{Connector, Dial, Line, Pool},
    http::{Options, Peer, Running, serve},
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
    Pool::new(Connector::network(None, None), None)
}

fn request(address: SocketAddr) -> Request<Empty<Bytes>> {
    Request::get(format!("http://{address}/")).body(Empty::new()).expect("a request")
}

async fn ask(pool: &Pool<Empty<Bytes>>, address: SocketAddr) -> Bytes {
    let answer = pool.request(request(address)).await.expect("an answer");
    answer.into_body().collect().await.expect("the whole body").to_bytes()
}

/// A server that says from which port it is asked, and has a long answer too.
async fn start() -> Running {
    let says = |Extension(Peer(from)): Extension<Peer>| async move { from.port().to_string() };
    let routes = Router::new().route("/", get(says)).route("/long", get(async || vec![0; 16 << 20]));
    let any = "127.0.0.1:0".parse().expect("an address");
    serve(&Env::for_tests(1), any, Options::new("test"), routes).await.expect("a free port")
}

/// Answers one request.
async fn answer(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi").await
}

/// Opens so many connections, counts them, and answers requests on them. Further ones are never established.
struct Counted {
    env: Env,
    max: usize,
    connections: AtomicUsize,
}

impl Counted {
    fn pool(max: usize) -> (Arc<Self>, Pool<Empty<Bytes>>) {
        let counted = Arc::new(Self { env: Env::for_tests(1), max, connections: AtomicUsize::new(0) });
        let pool = Pool::new(Connector::Other(Arc::clone(&counted) as Arc<dyn Dial>), None);
        (counted, pool)
    }
}

impl Dial for Counted {
    fn dial(&self, _: &Uri) -> BoxFuture<'static, io::Result<Box<dyn Line>>> {
        if self.connections.fetch_add(1, Ordering::Relaxed) >= self.max {
            return Box::pin(std::future::pending());
        }
        let (client, mut server) = duplex(1024);
        self.env.tasks.spawn("server", async move { while answer(&mut server).await.is_ok() {} });
        Box::pin(async move { Ok(Box::new(client) as Box<dyn Line>) })
    }
}

#[tokio::test]
async fn a_connection_is_used_again_unless_much_of_an_answer_was_not_read() {
    let server = start().await;
    let pool = pool();
    let first = ask(&pool, server.address).await;
    assert_eq!(ask(&pool, server.address).await, first);
    drop(pool.request(request(server.address)).await.expect("an answer"));
    assert_eq!(ask(&pool, server.address).await, first);
    let mut long = request(server.address);
    *long.uri_mut() = format!("http://{}/long", server.address).parse().expect("a URI");
    drop(pool.request(long).await.expect("an answer"));
    assert_ne!(ask(&pool, server.address).await, first);
}

#[tokio::test]
async fn a_request_goes_over_another_connection_if_the_idle_one_was_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let pool = pool();
    let answer_once = async || {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        answer(&mut stream).await.expect("a request");
        stream
    };
    let (idle, _) = tokio::join!(answer_once(), ask(&pool, address));
    drop(idle);
    // While it waits for this answer, the runtime learns that the first connection was closed.
    ask(&pool, start().await.address).await;
    let (_, said) = tokio::join!(answer_once(), ask(&pool, address));
    assert_eq!(said, "hi");
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_the_server_may_be_about_to_close_is_not_used_again() {
    let (server, pool) = Counted::pool(2);
    let address = "192.0.2.1:80".parse().expect("an address");
    for (idle, connections) in [(Duration::ZERO, 1), (POOL_IDLE_TIMEOUT / 2, 1), (POOL_IDLE_TIMEOUT * 2, 2)] {
        advance(idle).await;
        assert_eq!(ask(&pool, address).await, "hi");
        assert_eq!(server.connections.load(Ordering::Relaxed), connections, "after {idle:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_for_a_connection_takes_one_that_becomes_idle() {
    let (_server, pool) = Counted::pool(1);
    let address = "192.0.2.1:80".parse().expect("an address");
    let first = pool.request(request(address)).await.expect("an answer");
    let second = async { tokio::join!(ask(&pool, address), async { drop(first) }) };
    let (said, ()) = timeout(Duration::from_secs(60), second).await.expect("the first connection is used");
    assert_eq!(said, "hi");
}

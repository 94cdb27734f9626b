//! Tests of the HTTP server's accept loop, limits and timeouts, using raw sockets.

use axum::{
    Router,
    body::Body,
    extract::Extension,
    http::{Request, StatusCode},
    middleware,
    response::Response,
    routing::{MethodRouter, get, put},
};
use bulkhead_model::IpNetwork;
use bulkhead_service::{
    Env,
    http::{ClientAddress, ClientConnections, HeaderCase, ListenerOptions, ServerHandle, serve},
};
use http_body_util::BodyExt as _;
use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::Notify,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(10);

fn options() -> ListenerOptions {
    ListenerOptions::new("test")
}

async fn consume_body(request: Request<Body>) -> (StatusCode, String) {
    match request.into_body().collect().await {
        Ok(body) => (StatusCode::OK, format!("stored {}", body.to_bytes().len())),
        Err(error) => (StatusCode::BAD_REQUEST, error.to_string()),
    }
}

fn routes() -> Router {
    Router::new()
        .route("/store", put(consume_body))
        .route("/refuse", put(|| async { StatusCode::FORBIDDEN }))
        .route("/peer", get(|Extension(peer): Extension<ClientAddress>| async move { peer.0.to_string() }))
}

/// Returns a route whose response never ends, a notification that the response was dropped, and the number of bytes
/// that it has produced.
fn endless_route() -> (MethodRouter, Arc<Notify>, Arc<AtomicUsize>) {
    let body_dropped = Arc::new(Notify::new());
    let produced_bytes = Arc::new(AtomicUsize::new(0));
    let drop_notifier = Arc::clone(&body_dropped);
    let byte_counter = Arc::clone(&produced_bytes);

    let route = get(move || {
        let guard = NotifyOnDrop(Arc::clone(&drop_notifier));
        let byte_counter = Arc::clone(&byte_counter);
        std::future::ready(Body::from_stream(futures::stream::repeat_with(move || {
            let _captured_guard = &guard;
            byte_counter.fetch_add(64 << 10, Ordering::Relaxed);
            Ok::<_, std::io::Error>(vec![0; 64 << 10])
        })))
    });
    (route, body_dropped, produced_bytes)
}

async fn start_server(options: ListenerOptions, routes: Router) -> ServerHandle {
    let any_port = "127.0.0.1:0".parse().expect("an address");
    serve(&Env::for_tests(1), any_port, options, routes).await.expect("a free port")
}

/// Sends `bytes`, and reads until the response contains `expected_text` or the server closes the connection.
async fn send_and_read(stream: &mut TcpStream, bytes: &str, expected_text: &str) -> String {
    stream.write_all(bytes.as_bytes()).await.expect("connected");
    read_until(stream, expected_text).await
}

async fn read_until(stream: &mut TcpStream, expected_text: &str) -> String {
    let mut response = Vec::new();
    let read = async {
        let mut buffer = [0; 4096];
        while !String::from_utf8_lossy(&response).contains(expected_text) {
            match stream.read(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(n) => response.extend_from_slice(&buffer[..n]),
            }
        }
    };

    timeout(TIMEOUT, read).await.expect("the response arrives in time");
    String::from_utf8(response).expect("text")
}

async fn connect(server: &ServerHandle) -> TcpStream {
    TcpStream::connect(server.address).await.expect("a connection")
}

/// Returns whether the server closes the connection without sending another byte.
async fn is_closed_by_server(stream: &mut TcpStream) -> bool {
    matches!(timeout(TIMEOUT, stream.read(&mut [0; 64])).await.expect("the read finishes in time"), Ok(0) | Err(_))
}

#[tokio::test]
async fn ambiguous_framing_is_rejected_and_closes_the_connection() {
    let server = start_server(options(), routes()).await;
    for framing_headers in [
        "Content-Length: 5\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 5",
        "Content-Length: 5\r\nContent-Length: 6",
        "Content-Length: 5, 6",
        "Content-Length: -5",
        "Transfer-Encoding: identity",
        "Transfer-Encoding: gzip, chunked",
        "X-Folded: a\r\n b\r\nContent-Length: 5",
        "Bad Name: a\r\nContent-Length: 5",
    ] {
        let mut stream = connect(&server).await;
        let request = format!("PUT /store HTTP/1.1\r\nHost: h\r\n{framing_headers}\r\n\r\n0\r\n\r\n");
        let response = send_and_read(&mut stream, &request, "\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{framing_headers:?}: {response}");
        assert!(is_closed_by_server(&mut stream).await, "{framing_headers:?}");
    }
}

#[tokio::test]
async fn invalid_chunk_size_is_rejected() {
    let server = start_server(options(), routes()).await;
    for chunk in ["zz\r\nabc\r\n", "-1\r\n", "ffffffffffffffffff\r\n", "3\r\nabcd\r\n0\r\n\r\n"] {
        let mut stream = connect(&server).await;
        let request = format!("PUT /store HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}");
        let response = send_and_read(&mut stream, &request, "\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{chunk:?}: {response}");
        assert!(is_closed_by_server(&mut stream).await, "{chunk:?}");
    }
}

#[tokio::test]
async fn status_100_continue_is_sent_when_the_handler_reads_the_body() {
    let server = start_server(options(), routes()).await;
    let mut stream = connect(&server).await;
    let head = "PUT /store HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n";
    assert_eq!(send_and_read(&mut stream, head, "\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
    let response = send_and_read(&mut stream, "abc", "stored").await;
    assert!(response.contains("stored 3") && !response.contains("connection: close"), "{response}");
    let second_response = send_and_read(&mut stream, "GET /peer HTTP/1.1\r\nHost: h\r\n\r\n", "127.0.0.1").await;
    assert!(second_response.starts_with("HTTP/1.1 200"), "the connection stays usable: {second_response}");
}

#[tokio::test]
async fn response_instead_of_100_continue_closes_the_connection() {
    let server = start_server(options(), routes()).await;
    for (path, length) in [("/refuse", 3), ("/refuse", 0), ("/store", 0)] {
        let mut stream = connect(&server).await;
        let head =
            format!("PUT {path} HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\n");
        let response = send_and_read(&mut stream, &head, "\r\n\r\n").await;
        assert!(
            !response.contains("100 Continue") && response.contains("connection: close"),
            "{path} {length}: {response}"
        );
    }
}

#[tokio::test]
async fn early_response_reaches_a_client_that_is_still_sending() {
    let server = start_server(options(), routes()).await;
    let mut stream = connect(&server).await;
    let head = "PUT /refuse HTTP/1.1\r\nHost: h\r\nContent-Length: 2000000\r\n\r\n";
    stream.write_all(head.as_bytes()).await.expect("connected");
    stream.write_all(&vec![b'x'; 1_500_000]).await.expect("the server continues to read");
    let response = read_until(&mut stream, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 403") && response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn header_timeout_closes_slow_requests_but_not_idle_connections() {
    let options = ListenerOptions { header_timeout: Duration::from_millis(100), ..options() };
    let server = start_server(options, routes()).await;
    let mut idle_stream = connect(&server).await;
    let mut slow_stream = connect(&server).await;
    slow_stream.write_all(b"GET /peer HTTP/1.1\r\nX-Slow: ").await.expect("connected");
    assert!(is_closed_by_server(&mut slow_stream).await);
    let response = send_and_read(&mut idle_stream, "GET /peer HTTP/1.1\r\nHost: h\r\n\r\n", "127.0.0.1").await;
    assert!(response.contains(&idle_stream.local_addr().expect("bound").to_string()), "the peer is named: {response}");
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let options = ListenerOptions { idle_timeout: Duration::from_millis(100), ..options() };
    let server = start_server(options, routes()).await;
    assert!(is_closed_by_server(&mut connect(&server).await).await);
}

#[tokio::test]
async fn stalled_body_is_an_error_for_the_handler() {
    let options = ListenerOptions { stall_timeout: Duration::from_millis(100), ..options() };
    let server = start_server(options, routes()).await;
    let mut stream = connect(&server).await;
    let request = "PUT /store HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\nabc";
    let response = send_and_read(&mut stream, request, "sent nothing").await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}

#[tokio::test]
async fn non_reading_client_is_disconnected_with_little_data_buffered() {
    let options = ListenerOptions { stall_timeout: Duration::from_millis(100), ..options() };
    let (endless_route, body_dropped, produced_bytes) = endless_route();
    let server = start_server(options, Router::new().route("/endless", endless_route)).await;
    let mut stream = connect(&server).await;
    stream.write_all(b"GET /endless HTTP/1.1\r\nHost: h\r\n\r\n").await.expect("connected");
    timeout(TIMEOUT, body_dropped.notified()).await.expect("the response body is dropped");

    // The limit allows for the TCP window, the kernel's unsent bytes, and the connection's buffer.
    let produced_bytes = produced_bytes.load(Ordering::Relaxed);
    assert!(produced_bytes <= 1 << 20, "{produced_bytes} bytes were produced");
}

#[tokio::test]
async fn response_that_allows_read_pauses_is_exempt_from_the_stall_timeout() {
    const RESPONSE_BYTES: usize = 8 << 20;
    let options = ListenerOptions { stall_timeout: Duration::from_millis(100), ..options() };
    let (endless_route, body_dropped, _) = endless_route();
    let pausable_route =
        get(|| async { (axum::Extension(bulkhead_service::http::AllowReadPauses), vec![0_u8; RESPONSE_BYTES]) });
    let server =
        start_server(options, Router::new().route("/endless", endless_route).route("/pausable", pausable_route)).await;
    let mut paused_stream = connect(&server).await;
    let mut stalled_stream = connect(&server).await;
    paused_stream.write_all(b"GET /pausable HTTP/1.1\r\nHost: h\r\n\r\n").await.expect("connected");
    paused_stream.read_exact(&mut [0]).await.expect("the response starts");
    stalled_stream.write_all(b"GET /endless HTTP/1.1\r\nHost: h\r\n\r\n").await.expect("connected");
    timeout(TIMEOUT, body_dropped.notified()).await.expect("the ordinary response is dropped");
    paused_stream.read_exact(&mut vec![0; RESPONSE_BYTES]).await.expect("the pausable response continues");
}

#[tokio::test]
async fn slow_reader_is_disconnected_even_without_stalling() {
    let options =
        ListenerOptions { slow_client_lag_max: Duration::from_millis(200), bytes_per_second_min: 1 << 40, ..options() };
    let (endless_route, body_dropped, _) = endless_route();
    let server = start_server(options, Router::new().route("/endless", endless_route)).await;
    let mut stream = connect(&server).await;
    stream.write_all(b"GET /endless HTTP/1.1\r\nHost: h\r\n\r\n").await.expect("connected");

    let mut buffer = vec![0; 16 << 10];
    let read_slowly = async {
        let mut ticker = tokio::time::interval(Duration::from_millis(20));
        while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {
            ticker.tick().await;
        }
    };

    timeout(TIMEOUT, async { tokio::join!(read_slowly, body_dropped.notified()) })
        .await
        .expect("the response is aborted");
}

#[tokio::test]
async fn slow_upload_is_rejected_even_without_stalling() {
    let options = ListenerOptions { slow_client_lag_max: Duration::from_millis(200), ..options() };
    let server = start_server(options, routes()).await;
    let (mut reader, mut writer) = connect(&server).await.into_split();
    writer.write_all(b"PUT /store HTTP/1.1\r\nHost: h\r\nContent-Length: 100000\r\n\r\n").await.expect("connected");

    let write_slowly = async {
        let mut ticker = tokio::time::interval(Duration::from_millis(20));
        while writer.write_all(b"x").await.is_ok() {
            ticker.tick().await;
        }
    };

    let mut response = Vec::new();
    let read_response = timeout(TIMEOUT, async {
        tokio::select! {
            read = reader.read_to_end(&mut response) => drop(read),
            () = write_slowly => {}
        }
    });

    read_response.await.expect("the connection closes in time");
    let response = String::from_utf8_lossy(&response);
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("too slowly"), "{response}");
}

#[tokio::test]
async fn per_ip_connection_limit_does_not_affect_other_ips() {
    let server = start_server(ListenerOptions { connections_per_source_max: 2, ..options() }, routes()).await;
    let request = "GET /peer HTTP/1.1\r\nHost: h\r\n\r\n";
    let mut open_streams = Vec::new();
    for _ in 0..2 {
        let mut stream = connect(&server).await;
        send_and_read(&mut stream, request, "127.0.0.1").await;
        open_streams.push(stream);
    }

    assert!(
        is_closed_by_server(&mut connect(&server).await).await,
        "a third connection from the same source is closed"
    );

    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.2:0".parse().expect("an address")).expect("loopback is a whole network");
    let mut other_source_stream = socket.connect(server.address).await.expect("a connection");
    assert!(send_and_read(&mut other_source_stream, request, "127.0.0.2").await.starts_with("HTTP/1.1 200"));
    drop(open_streams);

    let retry_until_served = async {
        // The server notices the closed connections a moment later.
        while !try_request(&server, request).await.starts_with("HTTP/1.1 200") {}
    };
    timeout(TIMEOUT, retry_until_served).await.expect("a new connection is accepted again");
}

#[tokio::test]
async fn connection_limit_applies_per_client_behind_a_proxy() {
    let proxies = [IpNetwork::parse("127.0.0.1").expect("an address")].into();
    let server = start_server(
        ListenerOptions { connections_per_source_max: 1, trusted_proxies: proxies, ..options() },
        routes(),
    )
    .await;
    let request =
        |client: &str| format!("PROXY TCP4 {client} 192.0.2.9 5000 80\r\nGET /peer HTTP/1.1\r\nHost: h\r\n\r\n");
    let mut first = connect(&server).await;
    let mut second = connect(&server).await;
    let mut third = connect(&server).await;
    assert!(send_and_read(&mut first, &request("192.0.2.1"), "192.0.2.1:5000").await.starts_with("HTTP/1.1 200"));

    assert_eq!(
        send_and_read(&mut second, &request("192.0.2.1"), "192.0.2.1:5000").await,
        "",
        "a second connection of the same client is closed"
    );

    assert!(send_and_read(&mut third, &request("192.0.2.2"), "192.0.2.2:5000").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn incomplete_proxy_header_times_out() {
    let proxies = [IpNetwork::parse("127.0.0.1").expect("an address")].into();
    let options = ListenerOptions { header_timeout: Duration::from_millis(100), trusted_proxies: proxies, ..options() };
    let server = start_server(options, routes()).await;
    let mut stream = connect(&server).await;
    stream.write_all(b"PROXY TCP4 192.0.2.1").await.expect("connected");
    assert!(is_closed_by_server(&mut stream).await);
}

async fn try_request(server: &ServerHandle, request: &str) -> String {
    let mut stream = connect(server).await;
    // A rejected connection may be closed before anything is written.
    if stream.write_all(request.as_bytes()).await.is_err() {
        return String::new();
    }
    read_until(&mut stream, "127.0.0.1").await
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let server = start_server(options(), routes()).await;
    let long_header = format!("X-Long: {}\r\n", "a".repeat(40 << 10));
    let many_headers = (0..101).map(|n| format!("X-{n}: a\r\n")).collect::<String>();
    for headers in [long_header, many_headers] {
        let mut stream = connect(&server).await;
        let response = send_and_read(&mut stream, &format!("GET /peer HTTP/1.1\r\n{headers}\r\n"), "\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 431"), "{response}");
    }
}

#[tokio::test]
async fn connection_beyond_the_limit_waits_until_another_closes() {
    let server = start_server(ListenerOptions { connections_max: 1, ..options() }, routes()).await;
    let request = "GET /peer HTTP/1.1\r\nHost: h\r\n\r\n";
    let mut first = connect(&server).await;
    send_and_read(&mut first, request, "127.0.0.1").await;

    let mut second = connect(&server).await;
    second.write_all(request.as_bytes()).await.expect("accepted by the kernel");
    assert!(
        timeout(Duration::from_millis(100), second.readable()).await.is_err(),
        "a connection beyond the limit was served"
    );
    drop(first);
    assert!(read_until(&mut second, "127.0.0.1").await.starts_with("HTTP/1.1 200"));
}

const PEER_REQUEST: &str = "GET /peer HTTP/1.1\r\nHost: h\r\n\r\n";

fn public_options(total_max: usize, per_source_max: usize) -> ListenerOptions {
    let timeout = Duration::from_hours(1);
    let client_connections = Some(ClientConnections::new(total_max, per_source_max));
    ListenerOptions { client_connections, header_timeout: timeout, idle_timeout: timeout, ..options() }
}

/// Connects from the address `127.0.0.host`.
async fn connect_from(server: &ServerHandle, host: u8) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, host], 0).into()).expect("loopback is a whole network");
    socket.connect(server.address).await.expect("a connection")
}

/// Starts an upload, and waits until its handler asks for the body.
async fn begin_upload(server: &ServerHandle, host: u8) -> TcpStream {
    let mut stream = connect_from(server, host).await;
    let head = "PUT /store HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n";
    assert!(send_and_read(&mut stream, head, "\r\n\r\n").await.starts_with("HTTP/1.1 100"));
    stream
}

async fn is_served(stream: &mut TcpStream) -> bool {
    send_and_read(stream, PEER_REQUEST, "127.0.0.").await.starts_with("HTTP/1.1 200")
}

#[tokio::test]
async fn new_client_replaces_the_connection_that_has_been_idle_for_longest() {
    let server = start_server(public_options(4, 4), routes()).await;
    let mut upload = begin_upload(&server, 2).await;
    let mut recently_used = connect_from(&server, 3).await;
    let mut unfinished = connect_from(&server, 4).await;
    unfinished.write_all(b"GET /peer HTTP/1.1\r\nHost").await.expect("connected");
    let mut used = connect_from(&server, 5).await;
    assert!(is_served(&mut used).await && is_served(&mut recently_used).await);

    let _second_upload = begin_upload(&server, 6).await;
    assert!(is_closed_by_server(&mut unfinished).await);
    let _third_upload = begin_upload(&server, 7).await;
    assert!(is_closed_by_server(&mut used).await);

    assert!(is_served(&mut recently_used).await);
    assert!(send_and_read(&mut upload, "x", "stored 1").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn client_is_refused_with_a_reason_if_no_connection_is_idle() {
    let (route, _, produced_bytes) = endless_route();
    let options = public_options(2, 2);
    let server = start_server(options.clone(), routes().route("/endless", route)).await;
    let second_listener = start_server(options, routes()).await;
    let mut upload = begin_upload(&server, 2).await;
    let mut download = connect_from(&server, 3).await;
    send_and_read(&mut download, "GET /endless HTTP/1.1\r\nHost: h\r\n\r\n", "200 OK").await;
    assert!(produced_bytes.load(Ordering::Relaxed) > 0);

    let mut refused = connect_from(&second_listener, 4).await;
    let response = send_and_read(&mut refused, PEER_REQUEST, "</Error>").await;
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("limit on open files"), "{response}");
    assert!(is_closed_by_server(&mut refused).await);

    send_and_read(&mut upload, "x", "stored 1").await;
    assert!(is_served(&mut connect_from(&second_listener, 4).await).await);
}

#[tokio::test]
async fn response_that_the_client_has_not_read_is_not_cut_off_for_a_new_client() {
    let routes = routes().route("/large", get(|| async { vec![b'a'; 16 << 20] }));
    let server = start_server(public_options(1, 1), routes).await;
    let mut download = connect_from(&server, 2).await;
    send_and_read(&mut download, "GET /large HTTP/1.1\r\nHost: h\r\n\r\n", "200 OK").await;

    let response = send_and_read(&mut connect_from(&server, 3).await, PEER_REQUEST, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    download.read_exact(&mut vec![0; 15 << 20]).await.expect("the response continues");
}

#[tokio::test]
async fn source_at_its_limit_replaces_only_its_own_idle_connections() {
    let server = start_server(public_options(8, 3), routes()).await;
    let mut other_source = connect_from(&server, 3).await;
    assert!(is_served(&mut other_source).await);
    let mut idle = connect_from(&server, 2).await;
    assert!(is_served(&mut idle).await);
    let _uploads = [begin_upload(&server, 2).await, begin_upload(&server, 2).await];

    let _last_upload = begin_upload(&server, 2).await;
    assert!(is_closed_by_server(&mut idle).await);
    let response = send_and_read(&mut connect_from(&server, 2).await, PEER_REQUEST, "</Error>").await;
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("Your address"), "{response}");
    assert!(is_served(&mut other_source).await);
}

#[tokio::test]
async fn shutdown_lets_the_in_flight_request_finish() {
    let request_arrived = Arc::new(Notify::new());
    let may_respond = Arc::new(Notify::new());
    let request_arrived_in_handler = Arc::clone(&request_arrived);
    let may_respond_in_handler = Arc::clone(&may_respond);
    let slow_route = get(move || async move {
        request_arrived_in_handler.notify_one();
        may_respond_in_handler.notified().await;
        "done"
    });

    let server = start_server(options(), Router::new().route("/slow", slow_route)).await;
    let mut stream = connect(&server).await;
    let mut idle_stream = connect(&server).await;
    stream.write_all(b"GET /slow HTTP/1.1\r\nHost: h\r\n\r\n").await.expect("connected");
    request_arrived.notified().await;

    let address = server.address;
    let finish_request = async {
        assert!(is_closed_by_server(&mut idle_stream).await, "idle connections close at once");
        assert!(TcpStream::connect(address).await.is_err(), "nothing new is accepted");
        may_respond.notify_one();
        read_until(&mut stream, "done").await
    };

    let ((), response) = tokio::join!(server.stop(), finish_request);
    assert!(response.contains("done") && response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn header_names_are_capitalized_as_in_s3() {
    let headers = [("etag", "a"), ("last-modified", "b"), ("x-amz-request-id", "c"), ("x-amz-meta-etag", "d")];
    let header_case = HeaderCase::for_s3();
    let routes = Router::new()
        .route("/whole", get(move || async move { (headers, "e") }))
        .route("/chunked", get(|| async { Body::from_stream(futures::stream::iter([Ok::<_, Infallible>("e")])) }));
    let header_case_layer =
        middleware::map_response(move |response: Response| std::future::ready(header_case.apply(response)));
    let server = start_server(options(), routes.layer(header_case_layer)).await;
    let fixed_length_response =
        send_and_read(&mut connect(&server).await, "GET /whole HTTP/1.1\r\nConnection: close\r\n\r\n", "\0").await;
    let names: BTreeSet<_> =
        fixed_length_response.lines().filter_map(|line| line.split_once(": ")).map(|(name, _)| name).collect();
    let expected = "Connection Content-Length Content-Type Date ETag Last-Modified x-amz-meta-etag x-amz-request-id";
    assert_eq!(names, expected.split(' ').collect(), "{fixed_length_response}");

    let chunked_response =
        send_and_read(&mut connect(&server).await, "GET /chunked HTTP/1.1\r\n\r\n", "\r\n\r\n").await;
    assert!(chunked_response.contains("\r\nTransfer-Encoding: chunked\r\n"), "{chunked_response}");
}

#[tokio::test]
async fn connection_burst_waits_in_the_backlog() {
    let server = start_server(options(), routes()).await;
    // These calls block the only thread, so the server accepts nothing meanwhile.
    let burst = (0..400).map(|_| std::net::TcpStream::connect_timeout(&server.address, TIMEOUT));
    assert_eq!(burst.collect::<Result<Vec<_>, _>>().expect("no connection is dropped").len(), 400);
}

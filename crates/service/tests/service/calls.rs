//! Tests of calls between Bulkhead processes over plain TCP.

use axum::{
    Json, Router,
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use bulkhead_model::{api::error::ApiError, headers};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, ClientError, Connector, ExternalClient, FailoverClient, Stream},
    http::{ListenerOptions, ServerHandle, serve},
};
use bytes::Bytes;
use http::{Method, Request};
use hyper_rustls::MaybeHttpsStream;
use std::{net::SocketAddr, time::Duration};
use tokio::net::TcpListener;
use tower::Service as _;

const TIMEOUT: Duration = Duration::from_secs(10);
const NO_BODY: Option<&()> = None;

fn token() -> Token {
    Token::new(&"t".repeat(32)).expect("long enough")
}

async fn echo_request(headers: HeaderMap, body: String) -> Json<Vec<String>> {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("-").to_owned();
    Json(vec![header("authorization"), header("content-type"), header(headers::DEADLINE_MS), body])
}

async fn respond_with_conflict() -> (StatusCode, Json<ApiError>) {
    (StatusCode::CONFLICT, Json(ApiError::new("conflict", "the name is taken")))
}

async fn start_server(options: ListenerOptions) -> ServerHandle {
    let routes = Router::new()
        .route("/describe", post(echo_request))
        .route("/user-agent", get(|headers: HeaderMap| async move { headers["user-agent"].as_bytes().to_vec() }))
        .route("/conflict", get(respond_with_conflict))
        .route("/broken", get(|| async { StatusCode::INTERNAL_SERVER_ERROR }))
        .route("/nothing", get(|| async { StatusCode::NO_CONTENT }))
        .route("/never", get(std::future::pending::<()>));
    let any_port = "127.0.0.1:0".parse().expect("an address");
    serve(&Env::for_tests(1), any_port, options, routes).await.expect("a free port")
}

/// Returns an address on which nothing listens.
async fn unused_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    listener.local_addr().expect("bound")
}

#[tokio::test]
async fn external_call_has_a_user_agent_unless_the_caller_sets_one() {
    let server = start_server(ListenerOptions::new("test")).await;
    let url = format!("http://localhost:{}/user-agent", server.address.port());
    let client = ExternalClient::for_untrusted_hosts(&url).expect("plain HTTP needs no CA");
    for (request, expected) in [(Request::get(&url), "Bulkhead"), (Request::get(&url).header("user-agent", "a"), "a")] {
        let response = client.call(request.body(Bytes::new()).expect("a request"), TIMEOUT, 100).await;
        assert_eq!(response.expect("a response").body(), expected);
    }
}

#[tokio::test]
async fn call_sends_bearer_token_deadline_and_json_body() {
    let server = start_server(ListenerOptions::new("test")).await;
    let client = Client::new(Some(&token()), None);
    let echoed: Vec<String> =
        client.call_json(Method::POST, server.address, "/describe", Some(&[1, 2]), TIMEOUT).await.expect("a response");
    assert_eq!(echoed, [&format!("Bearer {}", "t".repeat(32)), "application/json", "10000", "[1,2]"]);
    let () = client.call_json(Method::GET, server.address, "/nothing", NO_BODY, TIMEOUT).await.expect("no content");
}

#[tokio::test]
async fn errors_distinguish_rejection_unreachable_peer_and_timeout() {
    let server = start_server(ListenerOptions::new("test")).await;
    let client = Client::new(None, None);
    let result = client.call_json::<(), ()>(Method::GET, server.address, "/conflict", None, TIMEOUT).await;
    let rejection = result.expect_err("a conflict");
    assert_eq!(rejection.status(), Some(StatusCode::CONFLICT));
    assert_eq!(rejection.to_string(), "the name is taken (conflict) [409 Conflict]");
    assert!(!rejection.is_certainly_unsent());

    let unreachable = client.call_json::<(), ()>(Method::GET, unused_address().await, "/nothing", None, TIMEOUT).await;
    assert!(unreachable.expect_err("nothing listens on the address").is_certainly_unsent());

    let short_timeout = Duration::from_millis(50);
    let timeout_result = client.call_json::<(), ()>(Method::GET, server.address, "/never", None, short_timeout).await;
    assert_eq!(timeout_result, Err(ClientError::TimedOut(short_timeout)));
}

#[tokio::test]
async fn lost_connection_leaves_the_outcome_unknown() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let client = Client::new(None, None);
    let call = client.call_json::<(), ()>(Method::POST, address, "/", None, TIMEOUT);
    let close_without_response = async {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        tokio::io::AsyncReadExt::read(&mut stream, &mut [0; 1]).await.expect("a request");
    };

    let (outcome, ()) = tokio::join!(call, close_without_response);
    let error = outcome.expect_err("the connection closes without a response");
    assert!(matches!(error, ClientError::ConnectionLost(_)) && !error.is_certainly_unsent(), "{error}");
}

#[tokio::test]
async fn write_fails_over_if_nothing_was_sent() {
    let server = start_server(ListenerOptions::new("test")).await;
    let client = Client::new(None, None);
    let failover_client = FailoverClient::new(client.clone(), &[unused_address().await, server.address]);
    let echoed: Vec<String> = failover_client
        .call_json(Method::POST, "/describe", Some("hello"), TIMEOUT)
        .await
        .expect("the second address responds");
    assert_eq!(echoed[3], "\"hello\"");
    let client_without_addresses = FailoverClient::new(client, &[]);
    assert!(client_without_addresses.call_json::<(), ()>(Method::GET, "/nothing", None, TIMEOUT).await.is_err());
}

#[tokio::test]
async fn read_fails_over_after_a_server_error() {
    let failing_server = start_server(ListenerOptions::new("sick")).await;
    let routes = Router::new().route("/broken", get(|| async { Json("well") }));
    let any_port = "127.0.0.1:0".parse().expect("an address");
    let healthy_server =
        serve(&Env::for_tests(1), any_port, ListenerOptions::new("well"), routes).await.expect("a free port");
    let failover_client =
        FailoverClient::new(Client::new(None, None), &[failing_server.address, healthy_server.address]);
    let response: String =
        failover_client.call_json(Method::GET, "/broken", NO_BODY, TIMEOUT).await.expect("the second address responds");
    assert_eq!(response, "well");
}

#[tokio::test]
async fn only_idempotent_call_fails_over_from_a_hung_address() {
    let server = start_server(ListenerOptions::new("test")).await;
    // A server that accepts connections and never responds.
    let hung_listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let addresses = [hung_listener.local_addr().expect("bound"), server.address];
    let failover_client = FailoverClient::new(Client::new(None, None), &addresses);
    let short_timeout = Duration::from_millis(100);
    let non_idempotent_result =
        failover_client.call_json::<_, Vec<String>>(Method::POST, "/describe", Some("hello"), short_timeout).await;

    assert_eq!(
        non_idempotent_result,
        Err(ClientError::TimedOut(short_timeout)),
        "a call that may have been executed is not retried"
    );

    let echoed: Vec<String> = failover_client
        .call_json_idempotent(Method::POST, "/describe", Some("hello"), Duration::from_secs(2))
        .await
        .expect("a response");
    assert_eq!(echoed[3], "\"hello\"");
}

#[tokio::test]
async fn connector_limits_the_socket_receive_buffer() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let uri = format!("http://{}", listener.local_addr().expect("it is bound")).parse().expect("an address");
    let stream =
        Connector::internal(None, Some(16 << 10)).call(uri).await.expect("the listener accepts the connection");
    let Stream::Network(stream) = stream else { panic!("expected a network stream") };
    let MaybeHttpsStream::Http(stream) = stream.inner else { panic!("expected a plain HTTP stream") };
    let buffer_bytes = socket2::SockRef::from(stream.inner()).recv_buffer_size().expect("the buffer size is readable");
    // Linux doubles the requested size to allow for its own bookkeeping.
    assert!(buffer_bytes <= 2 * (16 << 10), "{buffer_bytes}");
}

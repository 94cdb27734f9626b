//! Tests of the HTTP/2 server, with an `h2` client connected through an in-memory pipe.

use super::*;
use crate::{
    Env,
    http::{ClientAddress, activity::Activity},
};
use axum::{
    Router,
    body::Body as AxumBody,
    http::HeaderMap,
    routing::{get, put},
};
use h2::client::{ResponseFuture, SendRequest};
use http_body_util::BodyExt as _;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const TEST_STALL_TIMEOUT: Duration = Duration::from_secs(5);

fn routes() -> Router {
    let read_upload = |body: AxumBody| async move {
        format!("stored {}", body.collect().await.expect("the body is complete").to_bytes().len())
    };
    let echo_target = |uri: Uri, headers: HeaderMap| async move { format!("{uri} at {:?}", headers[header::HOST]) };
    let endless_body =
        || async { AxumBody::from_stream(futures::stream::repeat_with(|| Ok::<_, std::io::Error>(vec![0; 64 << 10]))) };
    let failing_body = || async {
        let frames = [Ok("half of it"), Err(std::io::Error::other("the disk is gone"))];
        AxumBody::from_stream(futures::stream::iter(frames))
    };

    Router::new()
        .route("/named", get(echo_target).put(read_upload))
        .route("/endless", get(endless_body))
        .route("/broken", get(failing_body))
        .route("/refuse", put(|| async { StatusCode::FORBIDDEN }))
        .route("/never", get(std::future::pending::<()>).put(std::future::pending::<()>))
}

/// A connection to a server.
struct TestConnection {
    sender: SendRequest<Bytes>,
    /// Stops the server.
    stop: CancellationToken,
    /// Cancelled when the server has closed the connection.
    closed: CancellationToken,
}

async fn connect() -> TestConnection {
    let (client_io, server_io) = tokio::io::duplex(64 << 10);
    let env = Env::for_tests(1);
    let stop = CancellationToken::new();
    let closed = CancellationToken::new();
    let server_stop = stop.clone();
    let closed_guard = closed.clone().drop_guard();
    let clock = env.clock.clone();

    env.tasks.spawn("server", async move {
        let options = ListenerOptions { stall_timeout: TEST_STALL_TIMEOUT, ..ListenerOptions::new("test") };
        let client = ClientInfo::new(ClientAddress(([127, 0, 0, 1], 1).into()), None);
        serve(server_io, client, ErasedHandler::new(routes()), &options, &clock, &server_stop).await;
        drop(closed_guard);
    });

    let mut client = h2::client::Builder::new();
    // With smaller values, the client would report less capacity than the server grants, and one unread response would
    // use up the window of the whole connection.
    client.max_send_buffer_size(limits::HTTP2_LARGE_WINDOW_BYTES as usize).initial_connection_window_size(1 << 20);

    let (sender, connection) = client.handshake(client_io).await.expect("the handshake succeeds");
    env.tasks.spawn("client", async move { drop(connection.await) });
    TestConnection { sender: sender.ready().await.expect("the connection is ready"), stop, closed }
}

fn send_request(sender: &mut SendRequest<Bytes>, method: Method, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let is_end_of_stream = method == Method::GET;
    let request = Request::builder().method(method).uri(format!("https://bucket.example:8443{path}"));
    let request = request.header(header::EXPECT, "100-continue").body(()).expect("valid");
    sender.send_request(request, is_end_of_stream).expect("sent")
}

async fn read_body(response: ResponseFuture) -> Result<String, h2::Error> {
    let mut text = Vec::new();
    let mut body = response.await?.into_body();
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        text.extend_from_slice(&data);
    }
    Ok(String::from_utf8(text).expect("text"))
}

/// Waits until flow control allows the client to send `bytes` bytes.
async fn wait_for_capacity(upload: &mut SendStream<Bytes>, bytes: usize) {
    upload.reserve_capacity(bytes);
    while upload.capacity() < bytes {
        poll_fn(|cx| upload.poll_capacity(cx)).await.expect("an open request").expect("an open connection");
    }
}

#[tokio::test(start_paused = true)]
async fn upload_gets_100_continue_and_a_large_window() {
    let TestConnection { mut sender, .. } = connect().await;
    let (mut response, mut upload) = send_request(&mut sender, Method::PUT, "/named");
    let interim_response =
        poll_fn(|cx| response.poll_informational(cx)).await.expect("before the answer").expect("an open connection");
    assert_eq!(interim_response.status(), StatusCode::CONTINUE);
    upload.send_data(vec![0; 1 << 20].into(), true).expect("sent");
    assert_eq!(read_body(response).await.expect("a response"), "stored 1048576");

    let (response, _) = send_request(&mut sender, Method::GET, "/named?x=%20");
    assert_eq!(read_body(response).await.expect("a response"), r#"/named?x=%20 at "bucket.example:8443""#);

    // The handler never reads this body.
    let (_response, mut upload) = send_request(&mut sender, Method::PUT, "/never");
    wait_for_capacity(&mut upload, limits::HTTP2_LARGE_WINDOW_BYTES as usize / 2).await;
}

#[tokio::test(start_paused = true)]
async fn unread_response_resets_only_its_own_stream() {
    let TestConnection { mut sender, .. } = connect().await;
    let (unread_response, _) = send_request(&mut sender, Method::GET, "/endless");
    let mut unread_body = unread_response.await.expect("the response headers arrive").into_body();

    // The client never releases flow-control capacity, so the server cannot send more.
    let reset_error = loop {
        if let Err(error) = unread_body.data().await.expect("the body does not end") {
            break error;
        }
    };

    assert_eq!(reset_error.reason(), Some(Reason::CANCEL));
    let (response, _) = send_request(&mut sender, Method::GET, "/named");
    assert!(read_body(response).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn idle_timeout_applies_only_without_in_flight_requests() {
    let TestConnection { mut sender, closed, .. } = connect().await;
    let (response, _) = send_request(&mut sender, Method::GET, "/never");
    tokio::time::sleep(limits::IDLE_TIMEOUT * 3).await;
    assert!(!closed.is_cancelled());
    drop(response);
    timeout(limits::IDLE_TIMEOUT * 2, closed.cancelled()).await.expect("the idle connection is closed");
}

#[tokio::test(start_paused = true)]
async fn shutdown_drains_requests_and_aborts_slow_ones() {
    let TestConnection { mut sender, stop, closed } = connect().await;
    let (upload_response, mut upload) = send_request(&mut sender, Method::PUT, "/named");
    let (hanging_response, _) = send_request(&mut sender, Method::GET, "/never");
    wait_for_capacity(&mut upload, 1).await;
    stop.cancel();
    upload.send_data(Bytes::from_static(b"x"), true).expect("sent");
    assert_eq!(read_body(upload_response).await.expect("a response"), "stored 1");
    assert!(read_body(hanging_response).await.is_err());
    timeout(limits::DRAIN_TIMEOUT, closed.cancelled()).await.expect("the connection is closed");
}

#[tokio::test(start_paused = true)]
async fn early_rejection_is_delivered_before_the_stream_is_reset() {
    let TestConnection { mut sender, .. } = connect().await;
    let (response, mut upload) = send_request(&mut sender, Method::PUT, "/refuse");
    assert_eq!(response.await.expect("a response").status(), StatusCode::FORBIDDEN);
    assert!(futures::poll!(pin!(poll_fn(|cx| upload.poll_reset(cx)))).is_pending());
    let reset = timeout(limits::LINGER_TIMEOUT * 2, poll_fn(|cx| upload.poll_reset(cx)))
        .await
        .expect("the stream is reset in time");
    assert_eq!(reset.expect("an open connection"), Reason::NO_ERROR);
}

#[tokio::test(start_paused = true)]
async fn failed_response_body_resets_the_stream() {
    let TestConnection { mut sender, .. } = connect().await;
    let (response, _) = send_request(&mut sender, Method::GET, "/broken");
    let error = read_body(response).await.expect_err("the response body fails");
    assert_eq!(error.reason(), Some(Reason::INTERNAL_ERROR));
}

#[tokio::test(start_paused = true)]
async fn connection_is_busy_until_its_last_response_has_been_written() {
    const RESPONSE_BYTES: usize = 20_000;
    let (mut client_io, server_io) = tokio::io::duplex(1024);
    let activity = Activity::tracked();
    let client =
        ClientInfo { activity: activity.clone(), ..ClientInfo::new(ClientAddress(([127, 0, 0, 1], 1).into()), None) };
    let handler = ErasedHandler::new(Router::new().route("/", get(|| async { vec![b'a'; RESPONSE_BYTES] })));
    let env = Env::for_tests(1);
    let clock = env.clock.clone();
    env.tasks.spawn("server", async move {
        serve(server_io, client, handler, &ListenerOptions::new("test"), &clock, &CancellationToken::new()).await;
    });

    // The preface, empty settings, and `GET https://h/`. An `h2` client would read the response by itself.
    let request =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x06\x01\x05\0\0\0\x01\x82\x87\x84\x01\x01h";
    client_io.write_all(request).await.expect("an open connection");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(activity.idle_since(), None);

    let mut received = Vec::new();
    assert!(timeout(Duration::from_secs(1), client_io.read_to_end(&mut received)).await.is_err());
    assert!(received.len() > RESPONSE_BYTES && activity.idle_since().is_some());
}

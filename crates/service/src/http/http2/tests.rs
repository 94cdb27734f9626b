//! A client of `h2` at the other end of a pipe.

use super::*;
use crate::{Env, http::Peer};
use axum::{
    Router,
    body::Body as AxumBody,
    http::HeaderMap,
    routing::{get, put},
};
use h2::client::{ResponseFuture, SendRequest};
use http_body_util::BodyExt as _;
use std::time::Duration;

const STALL: Duration = Duration::from_secs(5);

fn routes() -> Router {
    let store =
        |body: AxumBody| async move { format!("stored {}", body.collect().await.expect("whole").to_bytes().len()) };
    let named = |uri: Uri, headers: HeaderMap| async move { format!("{uri} at {:?}", headers[header::HOST]) };
    let endless =
        || async { AxumBody::from_stream(futures::stream::repeat_with(|| Ok::<_, std::io::Error>(vec![0; 64 << 10]))) };
    let broken = || async {
        let pieces = [Ok("half of it"), Err(std::io::Error::other("the disk is gone"))];
        AxumBody::from_stream(futures::stream::iter(pieces))
    };
    Router::new()
        .route("/named", get(named).put(store))
        .route("/endless", get(endless))
        .route("/broken", get(broken))
        .route("/refuse", put(|| async { StatusCode::FORBIDDEN }))
        .route("/never", get(std::future::pending::<()>).put(std::future::pending::<()>))
}

/// A connection to a server.
struct Connected {
    requests: SendRequest<Bytes>,
    /// Stops the server.
    stop: CancellationToken,
    /// The server has ended the connection.
    ended: CancellationToken,
}

async fn connect() -> Connected {
    let (ours, theirs) = tokio::io::duplex(64 << 10);
    let env = Env::for_tests(1);
    let stop = CancellationToken::new();
    let ended = CancellationToken::new();
    let until = stop.clone();
    let end = ended.clone().drop_guard();
    let clock = env.clock.clone();
    env.tasks.spawn("server", async move {
        let options = Options { stall_patience: STALL, ..Options::new("test") };
        let client = Client { peer: Peer(([127, 0, 0, 1], 1).into()), tls: None };
        serve(theirs, client, ErasedHandler::new(routes()), &options, &clock, &until).await;
        drop(end);
    });
    let mut client = h2::client::Builder::new();
    // With less it would say that the server gives less room, and one unread answer would leave none for others.
    client.max_send_buffer_size(limits::HTTP2_WIDE_WINDOW_BYTES as usize).initial_connection_window_size(1 << 20);
    let (requests, connection) = client.handshake(ours).await.expect("settings");
    env.tasks.spawn("client", async move { drop(connection.await) });
    Connected { requests: requests.ready().await.expect("room for a request"), stop, ended }
}

fn ask(requests: &mut SendRequest<Bytes>, method: Method, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let ends = method == Method::GET;
    let request = Request::builder().method(method).uri(format!("https://bucket.example:8443{path}"));
    let request = request.header(header::EXPECT, "100-continue").body(()).expect("valid");
    requests.send_request(request, ends).expect("sent")
}

async fn read(answer: ResponseFuture) -> Result<String, h2::Error> {
    let mut text = Vec::new();
    let mut body = answer.await?.into_body();
    while let Some(piece) = body.data().await.transpose()? {
        body.flow_control().release_capacity(piece.len())?;
        text.extend_from_slice(&piece);
    }
    Ok(String::from_utf8(text).expect("text"))
}

/// Waits until the client may send so much.
async fn room(upload: &mut SendStream<Bytes>, bytes: usize) {
    upload.reserve_capacity(bytes);
    while upload.capacity() < bytes {
        poll_fn(|cx| upload.poll_capacity(cx)).await.expect("an open request").expect("an open connection");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_asks_first_is_told_to_go_on_and_may_then_send_much_at_once() {
    let Connected { mut requests, .. } = connect().await;
    let (mut answer, mut upload) = ask(&mut requests, Method::PUT, "/named");
    let told =
        poll_fn(|cx| answer.poll_informational(cx)).await.expect("before the answer").expect("an open connection");
    assert_eq!(told.status(), StatusCode::CONTINUE);
    upload.send_data(vec![0; 1 << 20].into(), true).expect("sent");
    assert_eq!(read(answer).await.expect("an answer"), "stored 1048576");
    let (answer, _) = ask(&mut requests, Method::GET, "/named?x=%20");
    assert_eq!(read(answer).await.expect("an answer"), r#"/named?x=%20 at "bucket.example:8443""#);

    // Nobody reads this body.
    let (_answer, mut upload) = ask(&mut requests, Method::PUT, "/never");
    room(&mut upload, limits::HTTP2_WIDE_WINDOW_BYTES as usize / 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_one_answer_loses_that_one_only() {
    let Connected { mut requests, .. } = connect().await;
    let (unread, _) = ask(&mut requests, Method::GET, "/endless");
    let mut unread = unread.await.expect("a head").into_body();
    // The client never gives back the room of what it received, so the server may send no more.
    let cut_off = loop {
        if let Err(error) = unread.data().await.expect("no end") {
            break error;
        }
    };
    assert_eq!(cut_off.reason(), Some(Reason::CANCEL));
    let (answer, _) = ask(&mut requests, Method::GET, "/named");
    assert!(read(answer).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_connection_ends_when_it_is_idle_and_not_while_a_request_is_in_flight() {
    let Connected { mut requests, ended, .. } = connect().await;
    let (answer, _) = ask(&mut requests, Method::GET, "/never");
    tokio::time::sleep(limits::IDLE_TIMEOUT * 3).await;
    assert!(!ended.is_cancelled());
    drop(answer);
    timeout(limits::IDLE_TIMEOUT * 2, ended.cancelled()).await.expect("it ends");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_stops_lets_requests_end_and_cuts_off_those_that_take_too_long() {
    let Connected { mut requests, stop, ended } = connect().await;
    let (ends, mut upload) = ask(&mut requests, Method::PUT, "/named");
    let (never, _) = ask(&mut requests, Method::GET, "/never");
    room(&mut upload, 1).await;
    stop.cancel();
    upload.send_data(Bytes::from_static(b"x"), true).expect("sent");
    assert_eq!(read(ends).await.expect("an answer"), "stored 1");
    assert!(read(never).await.is_err());
    timeout(limits::DRAIN_TIMEOUT, ended.cancelled()).await.expect("it ends");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_still_sending_sees_its_refusal_and_no_reset_with_it() {
    let Connected { mut requests, .. } = connect().await;
    let (refused, mut upload) = ask(&mut requests, Method::PUT, "/refuse");
    assert_eq!(refused.await.expect("an answer").status(), StatusCode::FORBIDDEN);
    assert!(futures::poll!(pin!(poll_fn(|cx| upload.poll_reset(cx)))).is_pending());
    let reset = timeout(limits::LINGER_TIMEOUT * 2, poll_fn(|cx| upload.poll_reset(cx))).await.expect("in time");
    assert_eq!(reset.expect("an open connection"), Reason::NO_ERROR);
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_breaks_off_does_not_look_whole() {
    let Connected { mut requests, .. } = connect().await;
    let (answer, _) = ask(&mut requests, Method::GET, "/broken");
    let error = read(answer).await.expect_err("half an answer");
    assert_eq!(error.reason(), Some(Reason::INTERNAL_ERROR));
}

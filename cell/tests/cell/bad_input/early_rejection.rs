//! Tests for requests that admission control rejects before their body is read. The connection stays usable where
//! possible.
//!
//! The requests have an expired deadline, so that the node rejects them even though it is not overloaded.

use super::client::{Client, TestRequest, TestResponse};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// A header that gives a request an expired deadline.
const EXPIRED_DEADLINE: (&str, &str) = ("x-bulkhead-deadline-ms", "0");
const LARGE_BODY_BYTES: usize = 32 << 20;

fn put_with_expired_deadline(body: &[u8]) -> TestRequest {
    TestRequest::new("PUT", "/bucket/refused").header(EXPIRED_DEADLINE.0, EXPIRED_DEADLINE.1).body(body)
}

/// The head of a request that keeps the connection open.
fn keep_alive_head(client: &Client, request: &TestRequest, length: usize) -> String {
    client.signed_head(request, length).replace("connection: close\r\n", "")
}

/// Reads one response from a connection that stays open.
async fn read_response(stream: &mut TcpStream) -> TestResponse {
    let mut bytes = Vec::new();
    loop {
        assert_ne!(stream.read_buf(&mut bytes).await.expect("the connection is whole"), 0, "it was closed");
        let text = String::from_utf8_lossy(&bytes);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        if body.len() >= length.expect("the response has a Content-Length") {
            return TestResponse::parse(&bytes);
        }
    }
}

fn assert_slow_down(response: &TestResponse) {
    super::assert_error(response, 503, "SlowDown");
    assert!(response.header("retry-after").is_some());
    assert!(
        response.header("x-bulkhead-not-executed").is_none(),
        "this header would make the router retry on other nodes, adding load for other accounts"
    );
}

pub async fn check_rejection_before_body_is_read(client: &Client) {
    // A small body is discarded, and the connection serves the next request.
    let mut stream = TcpStream::connect(client.address).await.expect("the node listens");
    let small_put = put_with_expired_deadline(&[7; 4_096]);
    for _ in 0..3 {
        let request = [keep_alive_head(client, &small_put, 4_096).as_bytes(), &small_put.body].concat();
        stream.write_all(&request).await.expect("open");
        let response = read_response(&mut stream).await;
        assert_slow_down(&response);
        assert_eq!(response.header("connection"), None);
    }

    stream
        .write_all(keep_alive_head(client, &TestRequest::new("GET", "/bucket/kept"), 0).as_bytes())
        .await
        .expect("open");
    let response = read_response(&mut stream).await;
    assert_eq!((response.status, response.body.as_slice()), (200, &b"kept"[..]));

    // A request with `Expect: 100-continue` is rejected without a `100 Continue` response. The connection is closed,
    // because the client may send the body anyway, and the node could not distinguish it from the next request.
    let expect_continue_put = put_with_expired_deadline(b"body").header("expect", "100-continue");
    let response = client.send_raw(client.signed_head(&expect_continue_put, 4).as_bytes()).await;
    assert_slow_down(&response);
    assert_eq!(response.header("connection"), Some("close"));

    // The node does not wait for a large body.
    let mut large_put = put_with_expired_deadline(b"");
    large_put.payload_hash = Some("UNSIGNED-PAYLOAD");
    let response = client.send_raw(keep_alive_head(client, &large_put, LARGE_BODY_BYTES).as_bytes()).await;
    assert_slow_down(&response);
    assert_eq!(response.header("connection"), Some("close"));
    assert_eq!(client.send(TestRequest::new("HEAD", "/bucket/refused")).await.status, 404);
}

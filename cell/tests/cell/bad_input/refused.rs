//! Requests that admission refuses before their body is read. The connection stays usable where that is possible.
//!
//! To be refused without any load, the requests have a deadline that has passed.

use super::client::{Answer, Ask, Client};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// The deadline of a request with this header has passed.
const OVER: (&str, &str) = ("x-bulkhead-deadline-ms", "0");
const LARGE: usize = 32 << 20;

fn put(body: &[u8]) -> Ask {
    Ask::new("PUT", "/bucket/refused").header(OVER.0, OVER.1).body(body)
}

/// The head of a request that keeps the connection open.
fn head(client: &Client, ask: &Ask, length: usize) -> String {
    client.signed_head(ask, length).replace("connection: close\r\n", "")
}

/// Reads one response from a connection that stays open.
async fn read_one(stream: &mut TcpStream) -> Answer {
    let mut bytes = Vec::new();
    loop {
        assert_ne!(stream.read_buf(&mut bytes).await.expect("the connection is whole"), 0, "it was closed");
        let text = String::from_utf8_lossy(&bytes);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        if body.len() >= length.expect("the answer has a length") {
            return Answer::parse(&bytes);
        }
    }
}

fn slow_down(answer: &Answer) {
    super::expect(answer, 503, "SlowDown");
    assert!(answer.header("retry-after").is_some());
    assert!(
        answer.header("x-bulkhead-not-executed").is_none(),
        "the router would try other nodes, at the cost of other accounts"
    );
}

pub async fn before_the_body_is_read(client: &Client) {
    // A small body is discarded, and the connection serves the next request.
    let mut stream = TcpStream::connect(client.address).await.expect("the node listens");
    let small = put(&[7; 4_096]);
    for _ in 0..3 {
        let request = [head(client, &small, 4_096).as_bytes(), &small.body].concat();
        stream.write_all(&request).await.expect("open");
        let answer = read_one(&mut stream).await;
        slow_down(&answer);
        assert_eq!(answer.header("connection"), None);
    }
    stream.write_all(head(client, &Ask::new("GET", "/bucket/kept"), 0).as_bytes()).await.expect("open");
    let answer = read_one(&mut stream).await;
    assert_eq!((answer.status, answer.body.as_slice()), (200, &b"kept"[..]));

    // A request with `Expect: 100-continue` is refused without asking for its body. The connection is closed, since the client may send the body all the
    // same, and the next request could not be told from it.
    let expecting = put(b"body").header("expect", "100-continue");
    let answer = client.raw(client.signed_head(&expecting, 4).as_bytes()).await;
    slow_down(&answer);
    assert_eq!(answer.header("connection"), Some("close"));

    // The node does not wait for a large body.
    let mut large = put(b"");
    large.payload = Some("UNSIGNED-PAYLOAD");
    let answer = client.raw(head(client, &large, LARGE).as_bytes()).await;
    slow_down(&answer);
    assert_eq!(answer.header("connection"), Some("close"));
    assert_eq!(client.send(Ask::new("HEAD", "/bucket/refused")).await.status, 404);
}

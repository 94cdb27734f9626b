//! Tests the client against a scripted server.

use super::*;
use crate::workload::ObjectContent;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// The server's reaction to the next request.
enum Reply {
    Respond(String),
    /// Closes the connection without a response.
    Hangup,
    /// Responds, then closes the connection without `Connection: close`.
    RespondAndHangup(String),
    /// Never responds.
    NoResponse,
}

fn http_response(status: &str, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n{headers}\r\n{body}", body.len())
}

/// A server that sends scripted replies in order over any number of connections and collects the requests, together
/// with a client session that targets it.
struct ScriptedServer {
    session: Session,
    server_task: JoinSet<Vec<String>>,
}

async fn start_server(replies: Vec<Reply>) -> ScriptedServer {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a loopback port is free");
    let endpoint = format!("http://{}", listener.local_addr().expect("the listener is bound"));
    let credentials = Credentials {
        access_key_id: "AKIAIOSFODNN7EXAMPLE".into(),
        secret_access_key: "secret".into(),
        region: "us-east-1".into(),
    };

    let target = Arc::new(S3Target::new(&endpoint, credentials).expect("the endpoint is valid"));
    let mut server_task = JoinSet::new();
    server_task.spawn(serve(listener, replies.into()));
    ScriptedServer {
        session: Session::new(target, PayloadSigning::Signed).with_timeout(Duration::from_millis(500)),
        server_task,
    }
}

async fn serve(listener: TcpListener, mut replies: VecDeque<Reply>) -> Vec<String> {
    let mut requests = Vec::new();
    while !replies.is_empty() {
        let (mut stream, _) = listener.accept().await.expect("the client connects");
        while let Some(request) = read_request(&mut stream).await {
            requests.push(request);
            match replies.pop_front() {
                Some(Reply::Respond(text)) => stream.write_all(text.as_bytes()).await.expect("the client reads"),
                Some(Reply::RespondAndHangup(text)) => {
                    stream.write_all(text.as_bytes()).await.expect("the client reads");
                    break;
                }
                Some(Reply::Hangup) | None => break,
                Some(Reply::NoResponse) => {
                    let mut rest = [0];
                    let _ = stream.read(&mut rest).await;
                    break;
                }
            }

            if replies.is_empty() {
                break;
            }
        }
    }

    requests
}

/// Head and body of the next request; `None` if the client closed the connection.
async fn read_request(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    let head_len = loop {
        if let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break end + 4;
        }
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    };

    let text = String::from_utf8_lossy(&bytes[..head_len]).to_lowercase();
    let length =
        text.lines().find_map(|line| line.strip_prefix("content-length: ")).map_or(0, |n| n.parse().expect("a number"));
    while bytes.len() < head_len + length {
        stream.read_buf(&mut bytes).await.ok()?;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

impl ScriptedServer {
    async fn received_requests(mut self) -> Vec<String> {
        drop(self.session);
        self.server_task.join_next().await.expect("it was spawned").expect("it does not panic")
    }
}

fn put_request(condition: WriteCondition) -> PutRequest<'static> {
    PutRequest {
        bucket: "b",
        key: "a key",
        content_version: 7,
        content: ObjectContent::new("a key", 7, 1000),
        condition,
    }
}

#[tokio::test]
async fn put_sends_length_version_and_condition() {
    let mut server = start_server(vec![Reply::Respond(http_response("200 OK", "ETag: \"e\"\r\n", ""))]).await;
    let response = server
        .session
        .put(&put_request(WriteCondition::IfAbsent))
        .await
        .require_ok("put")
        .expect("the server responded with 200");
    assert_eq!(response.etag, "\"e\"");

    let request = server.received_requests().await.remove(0);
    for expected_text in
        ["PUT /b/a%20key HTTP/1.1\r\n", "content-length: 1000\r\n", "x-amz-meta-version: 7\r\n", "if-none-match: *\r\n"]
    {
        assert!(request.contains(expected_text), "{expected_text:?} is not in {request}");
    }

    assert!(request.contains("SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-meta-version,"), "{request}");
}

#[tokio::test]
async fn error_document_becomes_rejection_with_code() {
    let body = "<?xml \
        version=\"1.0\"?><Error><Code>PreconditionFailed</Code><Message>no</Message><RequestId>x</RequestId></Error>";
    let mut server = start_server(vec![Reply::Respond(http_response("412 Precondition Failed", "", body))]).await;
    match server.session.put(&put_request(WriteCondition::IfAbsent)).await {
        Outcome::Rejected(rejection) => {
            assert_eq!(
                (rejection.status, rejection.code.as_str(), rejection.had_no_effect()),
                (412, "PreconditionFailed", true)
            );
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn lost_connection_leaves_outcome_unknown() {
    let mut server = start_server(vec![Reply::Hangup]).await;
    let outcome = server.session.put(&put_request(WriteCondition::Unconditional)).await;
    assert!(matches!(outcome, Outcome::Unknown(ResponseError::Disconnected(_))), "{outcome:?}");
    assert_eq!(server.received_requests().await.len(), 1, "the request must not be repeated");
}

#[tokio::test]
async fn ensure_object_always_sends_if_none_match() {
    let already_exists = http_response("412 Precondition Failed", "", "");
    let mut server = start_server(vec![Reply::Hangup, Reply::Respond(already_exists)]).await;
    server
        .session
        .ensure_object("b", "key", 1, ObjectContent::new("key", 1, 10))
        .await
        .require_ok("prepare")
        .expect("an existing object counts as success");

    let requests = server.received_requests().await;
    assert_eq!(requests.len(), 2);
    for request in requests {
        assert!(
            request.contains("if-none-match: *\r\n"),
            "without the condition, a late retry could overwrite a newer write: {request}"
        );
    }
}

#[tokio::test]
async fn timeout_leaves_outcome_unknown() {
    let mut server = start_server(vec![Reply::NoResponse]).await;
    let outcome = server.session.put(&put_request(WriteCondition::Unconditional)).await;
    assert!(matches!(outcome, Outcome::Unknown(ResponseError::TimedOut)), "{outcome:?}");
}

#[tokio::test]
async fn failed_connect_is_reported_as_unsent() {
    let mut server = start_server(Vec::new()).await;
    server.server_task.join_next().await;
    let outcome = server.session.put(&put_request(WriteCondition::Unconditional)).await;
    assert!(matches!(outcome, Outcome::Unsent(_)), "{outcome:?}");
}

#[tokio::test]
async fn request_after_timeout_uses_new_connection() {
    let ok = http_response("200 OK", "ETag: \"second\"\r\n", "");
    let mut server = start_server(vec![Reply::NoResponse, Reply::Respond(ok)]).await;
    assert!(matches!(server.session.put(&put_request(WriteCondition::Unconditional)).await, Outcome::Unknown(_)));
    let response = server
        .session
        .put(&put_request(WriteCondition::Unconditional))
        .await
        .require_ok("put")
        .expect("the server responded with 200");
    assert_eq!(response.etag, "\"second\"");
}

#[tokio::test]
async fn download_with_wrong_content_fails_verification() {
    let content = ObjectContent::new("k", 1, 8);
    let mut bytes = [0; 8];
    content.fill(0, &mut bytes);

    let text: String = bytes.iter().map(|byte| char::from(byte % 26 + b'a')).collect();
    let headers = "ETag: \"e\"\r\nx-amz-meta-version: 1\r\n";
    let mut server = start_server(vec![Reply::Respond(http_response("200 OK", headers, &text))]).await;
    let get_response = server.session.get("b", "k").await.require_ok("get").expect("the server responded with 200");
    assert_eq!((get_response.content_version, get_response.length), (Some(1), 8));

    let verification =
        get_response.verify(content, 0).await.require_ok("reading").expect("the whole body was received");
    assert!(verification.is_err(), "the wrong bytes must be detected");
}

#[tokio::test]
async fn interrupted_body_is_unknown_outcome_not_mismatch() {
    let head = "HTTP/1.1 200 OK\r\nETag: \"e\"\r\nContent-Length: 100\r\n\r\n".to_owned();
    let mut server = start_server(vec![Reply::RespondAndHangup(head)]).await;
    let get_response =
        server.session.get("b", "k").await.require_ok("get").expect("the response headers were received");
    let outcome = get_response.verify(ObjectContent::new("k", 1, 100), 0).await;
    assert!(matches!(outcome, Outcome::Unknown(ResponseError::Disconnected(_))), "{outcome:?}");
}

#[tokio::test]
async fn truncated_object_is_a_mismatch() {
    let mut server = start_server(vec![Reply::Respond(http_response("200 OK", "ETag: \"e\"\r\n", ""))]).await;
    let outcome = server.session.get_verified("b", "k", ObjectContent::new("k", 1, 100)).await;
    assert!(matches!(outcome, Outcome::Ok(Err(_))), "{outcome:?}");
}

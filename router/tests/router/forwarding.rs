//! Tests forwarding: which requests and headers reach the cell, and which requests the router responds to without
//! contacting a cell.

use crate::support::{
    ACCESS_KEY_ID, FakeNode, NodeAction, OTHER_ACCESS_KEY_ID, RouterFixture, add_cell_with_other_account, body_text,
    build_routing_table, connect, header_values, raw_request_head, send, send_as, send_raw, start_router,
    start_router_for, test_account_id, wait_until,
};
use bulkhead_model::{headers, routing::RoutingChange};
use bulkhead_service::client::{Body, full_body};
use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use std::sync::Arc;
use tokio::{io::AsyncWriteExt as _, sync::Semaphore};

#[tokio::test]
async fn request_is_forwarded_unchanged_with_routing_headers() {
    let fixture = RouterFixture::start(3).await;
    let mut stream = connect(fixture.router.s3_address()).await;
    let forged_headers = "x-bulkhead-account: 999999999999\r\nx-bulkhead-client: 192.0.2.1\r\nx-bulkhead-tls: 1.3\r\n";
    let header_lines = "x-request-id: mine\r\nX-Amz-Meta-A: b\r\nKeep-Alive: 5\r\nContent-Length: 5\r\n";
    let head =
        raw_request_head("PUT", "/bucket/a%20b//c%2Fd?x-id=PutObject&empty=", &[forged_headers, header_lines].concat());
    let response = send_raw(&mut stream, format!("{head}hello").as_bytes(), "hello").await;
    assert!(response.starts_with("HTTP/1.1 200") && !response.contains("x-bulkhead"), "{response}");

    let received = fixture.received_requests().pop().expect("one request");
    assert_eq!(
        (received.method.as_str(), received.target.as_str()),
        ("PUT", "/bucket/a%20b//c%2Fd?x-id=PutObject&empty=")
    );

    assert_eq!(received.header("host"), Some("localhost"));
    assert_eq!(received.header("authorization"), Some(format!("AWS {ACCESS_KEY_ID}:0").as_str()));
    assert_eq!(received.header("x-amz-meta-a"), Some("b"));
    assert_eq!(received.header("keep-alive"), None);
    assert_eq!(received.header(headers::ACCOUNT), Some(test_account_id().to_string().as_str()));
    assert_eq!(received.header(headers::SIGNER), Some(test_account_id().to_string().as_str()));
    assert_eq!(received.header(headers::EPOCH), Some("1"));
    assert_eq!((received.header(headers::CLIENT_IP), received.header(headers::TLS_VERSION)), (Some("127.0.0.1"), None));
    assert_eq!(received.header(headers::REQUEST_ID).map(str::len), Some(32));
    assert_eq!(received.body_bytes, 5);
}

#[tokio::test]
async fn signer_cell_issues_voucher_for_key_unknown_to_bucket_cell() {
    let bucket_owner_node = FakeNode::start().await;
    let signer_node = FakeNode::start().await;
    let mut table = build_routing_table(1, ("c1", 1), &[("c1", &[&bucket_owner_node])]);
    add_cell_with_other_account(&mut table, "c2", &[signer_node.address]);
    let (router, _control_plane, _dir) = start_router_for(table).await;
    let get =
        |target: &'static str| send_as(OTHER_ACCESS_KEY_ID, router.s3_address(), Method::GET, target, full_body(""));

    signer_node.enqueue_action(NodeAction::Reject(StatusCode::FORBIDDEN));
    let rejection = get("/bucket/a").await;
    assert_eq!(
        (rejection.status(), bucket_owner_node.received_requests().len()),
        (StatusCode::FORBIDDEN, 0),
        "{}",
        body_text(&rejection)
    );

    for target in ["/bucket/b", "/bucket/c"] {
        assert_eq!(get(target).await.status(), StatusCode::OK);
    }

    let credential_scope = format!("{OTHER_ACCESS_KEY_ID}/20261120/us-east-1/s3/aws4_request");
    let voucher_requests = header_values(&signer_node.received_requests(), headers::KEY_VOUCHER_REQUEST);
    assert_eq!(voucher_requests, vec![Some(credential_scope.clone()); 3], "each request needs its own voucher");

    let vouchers = header_values(&bucket_owner_node.received_requests(), headers::KEY_VOUCHER);
    assert_eq!(vouchers, [Some(credential_scope.clone()), Some(credential_scope)]);

    assert_eq!(send(router.s3_address(), Method::GET, "/bucket/d", full_body("")).await.status(), StatusCode::OK);
    assert_eq!(header_values(&bucket_owner_node.received_requests(), headers::KEY_VOUCHER).pop().flatten(), None);
}

/// A body of unknown length that consists of `frame_count` frames of 64 KiB.
fn large_body(frame_count: usize) -> Body {
    let frame_data = Bytes::from(vec![b'x'; 64 << 10]);
    let frames = (0..frame_count).map(move |_| Ok(hyper::body::Frame::data(frame_data.clone())));
    StreamBody::new(futures::stream::iter(frames)).boxed_unsync()
}

#[tokio::test]
async fn large_bodies_stream_both_ways() {
    let fixture = RouterFixture::start(3).await;
    let fixed_length =
        send(fixture.router.s3_address(), Method::PUT, "/bucket/k", full_body(vec![b'y'; 16 << 20])).await;
    assert_eq!((fixed_length.status(), fixed_length.body().len()), (StatusCode::OK, 16 << 20));
    let chunked = send(fixture.router.s3_address(), Method::PUT, "/bucket/k", large_body(256)).await;
    assert_eq!((chunked.status(), chunked.body().len()), (StatusCode::OK, 16 << 20));
}

#[tokio::test]
async fn client_gets_backpressure_while_cell_does_not_read() {
    let fixture = RouterFixture::start(1).await;
    let permits = Arc::new(Semaphore::new(0));
    fixture.nodes[0].enqueue_action(NodeAction::WaitForPermit(Arc::clone(&permits)));

    let mut stream = connect(fixture.router.s3_address()).await;
    stream
        .write_all(raw_request_head("PUT", "/bucket/k", "Content-Length: 67108864\r\n").as_bytes())
        .await
        .expect("connected");
    let body = vec![0; 64 << 20];
    let mut bytes_sent = 0;

    // The cell does not ask for the body, so the router does not read it, and the kernel's buffers fill.
    while let Ok(written) =
        tokio::time::timeout(std::time::Duration::from_millis(300), stream.write(&body[bytes_sent..])).await
    {
        bytes_sent += written.expect("connected");
    }

    assert!(bytes_sent < 32 << 20, "the router read {bytes_sent} bytes from the client although the cell read nothing");
    permits.add_permits(1);
    let response = send_raw(&mut stream, &body[bytes_sent..], "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[tokio::test]
async fn request_is_not_forwarded_until_its_body_starts() {
    let fixture = RouterFixture::start(1).await;
    let mut slow_stream = connect(fixture.router.s3_address()).await;
    let body = vec![b'x'; 100_000];
    let head = raw_request_head("PUT", "/bucket/slow", "Content-Length: 100000\r\n");
    slow_stream.write_all(head.as_bytes()).await.expect("connected");
    for byte in body[..100].chunks(1) {
        slow_stream.write_all(byte).await.expect("connected");
        assert_eq!(fixture.send(Method::GET, "/bucket/other", "").await.status(), StatusCode::OK);
    }

    assert!(
        fixture.received_requests().iter().all(|received| received.method == Method::GET),
        "the slow upload was forwarded before enough of its body had arrived"
    );

    let response = send_raw(&mut slow_stream, &body[100..], "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let put_request = fixture.received_requests().pop().expect("the PUT");
    assert_eq!((put_request.method, put_request.body_bytes), (Method::PUT, 100_000));
}

#[tokio::test]
async fn early_rejection_reaches_client_waiting_for_100_continue() {
    let fixture = RouterFixture::start_with_first_action(3, &NodeAction::Reject(StatusCode::FORBIDDEN)).await;
    let mut stream = connect(fixture.router.s3_address()).await;
    let head = raw_request_head("PUT", "/bucket/k", "Expect: 100-continue\r\nContent-Length: 1000000\r\n");
    let response = send_raw(&mut stream, head.as_bytes(), "refused by the cell").await;
    assert!(response.starts_with("HTTP/1.1 403") && response.contains("Connection: close"), "{response}");
}

#[tokio::test]
async fn client_gets_100_continue_when_body_is_needed() {
    for length in [5, 100_000] {
        let fixture = RouterFixture::start(1).await;
        let mut stream = connect(fixture.router.s3_address()).await;
        let head =
            raw_request_head("PUT", "/bucket/k", &format!("Expect: 100-continue\r\nContent-Length: {length}\r\n"));
        let interim_response = send_raw(&mut stream, head.as_bytes(), "\r\n\r\n").await;
        assert_eq!(interim_response, "HTTP/1.1 100 Continue\r\n\r\n", "{length}");

        let response = send_raw(&mut stream, &vec![b'x'; length], "\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 200") && !response.contains("Connection: close"), "{response}");
        let received = fixture.received_requests().pop().expect("one request");
        let has_expect_header = received.header("expect").is_some();
        assert_eq!(has_expect_header, length > 5, "a buffered body is sent without an Expect header");
    }
}

#[tokio::test]
async fn empty_put_with_expect_100_closes_connection() {
    let fixture = RouterFixture::start(3).await;
    let mut stream = connect(fixture.router.s3_address()).await;
    let head = raw_request_head("PUT", "/bucket/k", "Expect: 100-continue\r\nContent-Length: 0\r\n");
    let response = send_raw(&mut stream, head.as_bytes(), "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("Connection: close"), "{response}");
}

#[tokio::test]
async fn unroutable_requests_get_s3_errors() {
    let fixture = RouterFixture::start(1).await;
    let unknown_key_header = "Authorization: AWS AKIAZZZZZZZZZZZZZZZZ:0\r\n";
    for (request, status, code) in [
        (format!("GET /nowhere/k HTTP/1.1\r\nHost: h\r\n{unknown_key_header}\r\n"), 403, "InvalidAccessKeyId"),
        ("GET /nowhere/k HTTP/1.1\r\nHost: h\r\n\r\n".to_owned(), 404, "NoSuchBucket"),
        ("GET / HTTP/1.1\r\nHost: h\r\n\r\n".to_owned(), 403, "AccessDenied"),
        ("GET /bucket/k HTTP/1.1\r\n\r\n".to_owned(), 400, "InvalidRequest"),
        ("PATCH /bucket/k HTTP/1.1\r\nHost: h\r\n\r\n".to_owned(), 405, "MethodNotAllowed"),
        (raw_request_head("PUT", "/bucket/k", "Content-Length: 9000000000\r\n"), 400, "EntityTooLarge"),
    ] {
        let response = send_raw(&mut connect(fixture.router.s3_address()).await, request.as_bytes(), "</Error>").await;
        let expected = format!("<Code>{code}</Code>");
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(&expected),
            "{request}\n{response}"
        );
        assert!(response.contains("x-amz-request-id: ") && response.contains("<RequestId>"), "{response}");
    }

    assert!(fixture.received_requests().is_empty(), "a cell got a request");
}

#[tokio::test]
async fn known_bucket_routes_to_owner_and_unknown_bucket_to_signer() {
    let fixture = RouterFixture::start(1).await;
    for target in ["/bucket/k", "/unheard-of/k", "/"] {
        assert_eq!(fixture.send(Method::GET, target, "").await.status(), StatusCode::OK, "{target}");
    }
    assert_eq!(fixture.received_requests().len(), 3);
}

#[tokio::test]
async fn ambiguously_framed_requests_never_reach_a_cell() {
    let fixture = RouterFixture::start(1).await;
    for header_lines in [
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "X-Folded: a\r\n b\r\nContent-Length: 5\r\n",
        "Transfer-Encoding: chunked, identity\r\n",
        "Host: other\r\n",
    ] {
        let request = format!(
            "{}0\r\n\r\nGET /bucket/smuggled HTTP/1.1\r\nHost: h\r\n\r\n",
            raw_request_head("PUT", "/bucket/k", header_lines)
        );
        let response = send_raw(&mut connect(fixture.router.s3_address()).await, request.as_bytes(), "never").await;
        assert!(response.starts_with("HTTP/1.1 400"), "{header_lines:?}: {response}");
    }

    assert!(
        fixture.received_requests().iter().all(|received| received.target != "/bucket/k"),
        "{:?}",
        fixture.received_requests()
    );
}

#[tokio::test]
async fn bad_chunk_size_is_client_error() {
    let fixture = RouterFixture::start(1).await;
    let request = format!("{}zz\r\nabc\r\n", raw_request_head("PUT", "/bucket/k", "Transfer-Encoding: chunked\r\n"));
    let response = send_raw(&mut connect(fixture.router.s3_address()).await, request.as_bytes(), "</Error>").await;
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("IncompleteBody"), "{response}");
}

#[tokio::test]
async fn request_waits_for_new_key_to_reach_routing_table() {
    let fixture = RouterFixture::start(1).await;
    let key = "AKIANEWNEWNEWNEWNEWN";
    let request = format!("GET / HTTP/1.1\r\nHost: h\r\nAuthorization: AWS {key}:0\r\n\r\n");
    let mut stream = connect(fixture.router.s3_address()).await;
    stream.write_all(request.as_bytes()).await.expect("connected");
    fixture
        .control_plane
        .publish_change(RoutingChange::Key { key: key.parse().expect("a key id"), account: test_account_id() });
    let response = send_raw(&mut stream, b"", "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[tokio::test]
async fn router_serves_from_saved_table_while_control_plane_is_down() {
    let RouterFixture { nodes, control_plane, router: first_router, dir } = RouterFixture::start(1).await;
    let address = control_plane.address();
    assert!(first_router.stop().await);
    control_plane.stop().await;

    let second_router = start_router(dir.path(), address).await;
    let response = send(second_router.s3_address(), Method::PUT, "/bucket/k", full_body("hello")).await;
    assert_eq!((response.status(), body_text(&response)), (StatusCode::OK, "hello".to_owned()));
    assert_eq!(nodes[0].received_requests().len(), 1);
}

#[tokio::test]
async fn stale_table_returns_503_for_unknown_key_or_bucket() {
    let RouterFixture { nodes, control_plane, router: first_router, dir } = RouterFixture::start(1).await;
    let address = control_plane.address();
    assert!(first_router.stop().await);
    control_plane.stop().await;

    let second_router = start_router(dir.path(), address).await;
    for authorization_header in ["Authorization: AWS AKIAZZZZZZZZZZZZZZZZ:0\r\n", ""] {
        let request = format!("GET /nowhere/k HTTP/1.1\r\nHost: h\r\n{authorization_header}\r\n");
        let response = send_raw(&mut connect(second_router.s3_address()).await, request.as_bytes(), "</Error>").await;
        assert!(
            response.starts_with("HTTP/1.1 503") && response.contains("<Code>ServiceUnavailable</Code>"),
            "{response}"
        );
    }

    assert!(nodes[0].received_requests().is_empty());
}

#[tokio::test]
async fn router_shutdown_lets_in_flight_upload_finish() {
    let RouterFixture { nodes, router, .. } = RouterFixture::start(1).await;
    let permits = Arc::new(Semaphore::new(0));
    nodes[0].enqueue_action(NodeAction::WaitForPermit(Arc::clone(&permits)));

    let address = router.s3_address();
    let upload = send(address, Method::PUT, "/bucket/k", full_body(vec![0; 200_000]));
    let stop = async {
        wait_until(|| !nodes[0].received_requests().is_empty()).await;
        let shutdown = router.stop();
        permits.add_permits(1);
        shutdown.await
    };

    let (response, has_stopped) = tokio::join!(upload, stop);
    assert_eq!((response.status(), response.body().len(), has_stopped), (StatusCode::OK, 200_000, true));
}

#[tokio::test]
async fn unknown_key_gets_503_while_table_is_being_replaced() {
    let fixture = RouterFixture::start(1).await;
    fixture.control_plane.force_hanging_full_fetch().await;
    let response = send_as("BKNEWKEYNEWKEYNEWKEY", fixture.router.s3_address(), Method::GET, "/", full_body("")).await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "{}", body_text(&response));
}

#[tokio::test]
async fn full_table_is_fetched_only_if_digest_differs() {
    let fixture = RouterFixture::start(1).await;
    let count_fetches_after_update = async |version, epoch| {
        let fetches_before = fixture.control_plane.full_fetch_count();
        let table = build_routing_table(version, ("c1", epoch), &[("c1", &[&fixture.nodes[0]])]);
        fixture.control_plane.replace_table(table.clone());
        fixture.router.routing_table.request_digest_check();
        let table_update = fixture
            .router
            .routing_table
            .wait_for(crate::support::TIMEOUT, |router_table| (*router_table == table).then_some(()));
        table_update.await.expect("the router has the new table");
        fixture.control_plane.full_fetch_count() - fetches_before
    };

    assert_eq!(count_fetches_after_update(2, 2).await, 1);
    assert_eq!(count_fetches_after_update(3, 2).await, 0, "only the version has changed");
    assert_eq!(count_fetches_after_update(3, 3).await, 1, "the version is unchanged, but the entries differ");
}

//! Tests cell endpoints, the S3 listeners on a cell's nodes: which requests they serve directly, and which headers they
//! pass to the cell.

use crate::{
    support::{
        EndpointFixture, NodeAction, OTHER_ACCESS_KEY_ID, any_port, body_text, connect, connect_from, raw_request_head,
        send_as, send_raw,
    },
    tls::{tls_handshake, write_certificate},
};
use bulkhead_model::{AccessKeyId, AccountId, headers};
use bulkhead_router::endpoint::{EndpointConfig, EndpointTls};
use bulkhead_service::client::full_body;
use bytes::Bytes;
use http::{Method, StatusCode};
use std::sync::atomic::Ordering;

#[tokio::test]
async fn without_routers_local_requests_succeed_and_all_others_get_503() {
    let fixture = EndpointFixture::start().await;
    fixture.endpoint.set_routers(&[]);
    for (target, size) in [("/new-bucket", 0), ("/bucket/k?a=%2F", 10), ("/bucket/k", 1 << 20)] {
        let response = fixture.send(Method::PUT, target, vec![7; size]).await;
        assert_eq!((response.status(), response.body().len()), (StatusCode::OK, size));
        assert_eq!(fixture.local_node.received_requests().pop().expect("an in-process call").target, target);
    }

    assert_eq!(fixture.send(Method::GET, "/unknown/k", "").await.status(), 503);
    let other_account_key = AccessKeyId::for_user(AccountId::new(AccountId::FIRST + 1).expect("in range"), 7);
    for key in [OTHER_ACCESS_KEY_ID, other_account_key.as_str()] {
        assert_eq!(
            send_as(key, fixture.address(), Method::GET, "/bucket/k", full_body(Bytes::new())).await.status(),
            503
        );
    }

    let copy_request = raw_request_head("PUT", "/bucket/k", "x-amz-copy-source: /foreign/k\r\n");
    assert!(
        send_raw(&mut connect(fixture.address()).await, copy_request.as_bytes(), "\r\n")
            .await
            .starts_with("HTTP/1.1 503")
    );
    fixture.index.has_standby.store(true, Ordering::SeqCst);
    assert!(body_text(&fixture.send(Method::PUT, "/bucket/k", "x").await).contains("no router is available"));
    assert_eq!((fixture.local_node.received_requests().len(), fixture.peer_node.received_requests().len()), (3, 0));
}

#[tokio::test]
async fn older_node_cannot_mistake_virtual_hosted_request_for_path_style() {
    let fixture = EndpointFixture::start().await;
    for (bucket, node) in [("bucket", &*fixture.local_node), ("foreign", &fixture.c2_node)] {
        let request = format!("DELETE /other/k HTTP/1.1\r\nHost: {bucket}.123456789012.zone.test\r\n\r\n");
        send_raw(&mut connect(fixture.address()).await, request.as_bytes(), "\r\n").await;
        let target = node.received_requests().pop().expect("the node received a request").target;
        assert!(bulkhead_s3::BucketAndKey::parse(None, &target).is_err(), "{target} is a valid path-style address");
    }
}

#[tokio::test]
async fn peer_serves_request_if_local_node_cannot() {
    let fixture = EndpointFixture::start().await;
    for size in [10, 1 << 20] {
        fixture.local_node.enqueue_action(NodeAction::NoQuorum);
        assert_eq!(fixture.send(Method::PUT, "/bucket/k", vec![7; size]).await.body().len(), size);
        let [local_request, peer_request] = [&*fixture.local_node, &fixture.peer_node]
            .map(|node| node.received_requests().pop().expect("the node received a request"));
        assert_eq!(local_request.header(headers::REQUEST_ID), peer_request.header(headers::REQUEST_ID));
    }

    fixture.index.is_catching_up.store(true, Ordering::SeqCst);
    assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), 200);
    assert_eq!((fixture.local_node.received_requests().len(), fixture.peer_node.received_requests().len()), (2, 3));
}

#[tokio::test]
async fn cell_gets_real_client_address_and_tls_despite_forged_headers() {
    const FORGED_HEADERS: &str = "x-bulkhead-client: 192.0.2.1\r\nx-bulkhead-tls: 1.2\r\nx-bulkhead-unsettled: 1\r\n\
        x-bulkhead-epoch: 9\r\nx-bulkhead-relay-client: 192.0.2.1:1\r\nx-bulkhead-relay-target: /metrics\r\n\
        x-bulkhead-relay-unsettled-at: c1\r\nx-forwarded-for: 192.0.2.1\r\nx-request-id: mine\r\n";

    let fixture = EndpointFixture::start().await;
    let tls_files = write_certificate(fixture.dir.path());
    let tls = EndpointTls {
        listen: any_port(),
        certificates: vec![tls_files.clone()],
        account_certificate: false,
        redirect: false,
        http2: false,
    };
    let config = EndpointConfig { tls: Some(tls), ..EndpointConfig::new(any_port()) };
    let https_address = fixture.endpoint.listen(&config).await.expect("free ports").https.expect("configured").address;

    for (target, node) in [("/bucket/k", &*fixture.local_node), ("/foreign/k", &fixture.c2_node)] {
        let request = raw_request_head("GET", target, FORGED_HEADERS);
        let mut plain_stream = connect_from([127, 0, 0, 3], fixture.address()).await;
        let mut tls_stream =
            tls_handshake(connect_from([127, 0, 0, 3], https_address).await, &tls_files).await.expect("trusted");
        let response = send_raw(&mut plain_stream, request.as_bytes(), "\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 200") && !response.contains("x-bulkhead"), "{response}");
        send_raw(&mut tls_stream, request.as_bytes(), "\r\n\r\n").await;
        assert_eq!(node.received_requests().len(), 2);

        for (received, tls_version) in node.received_requests().iter().zip([None, Some("1.3")]) {
            let header_values =
                [headers::CLIENT_IP, headers::TLS_VERSION, headers::EPOCH, headers::RETRY_OF_UNKNOWN_OUTCOME]
                    .map(|name| received.header(name));
            assert_eq!(header_values, [Some("127.0.0.3"), tls_version, Some("1"), None]);
            assert_ne!(received.header(headers::REQUEST_ID), Some("mine"));
            assert!(!received.headers.keys().any(|name| name.as_str().contains("relay")), "{received:?}");
        }
    }
}

#[tokio::test]
async fn cell_decides_on_100_continue_and_malformed_body_is_client_error() {
    let fixture = EndpointFixture::start().await;
    for (target, node) in [("/bucket/k", &*fixture.local_node), ("/foreign/k", &fixture.c2_node)] {
        let head = raw_request_head("PUT", target, "Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n");
        node.enqueue_action(NodeAction::Reject(StatusCode::FORBIDDEN));
        let rejection = send_raw(&mut connect(fixture.address()).await, head.as_bytes(), "\r\n").await;
        assert!(rejection.starts_with("HTTP/1.1 403"), "{rejection}");
        for (body, expected) in [("5\r\nhello\r\n0\r\n\r\n", "hello"), ("5\r\nhello\r\nxx\r\n", "IncompleteBody")] {
            let mut stream = connect(fixture.address()).await;
            assert!(send_raw(&mut stream, head.as_bytes(), "\r\n\r\n").await.starts_with("HTTP/1.1 100"));
            let response = send_raw(&mut stream, body.as_bytes(), expected).await;
            assert!(response.contains(expected), "{target}: {response}");
        }
    }
}

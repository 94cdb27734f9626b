//! Tests requests that a cell endpoint (a node's own S3 listener) cannot serve and relays to a router.

use crate::support::{
    ACCOUNT_REQUESTS_MAX, EndpointFixture, FakeNode, MisbehavingNode, Misbehavior, NodeAction, TIMEOUT, any_port,
    body_text, build_routing_table, connect, raw_request_head, send_raw, start_router_for, wait_until,
};
use bulkhead_model::headers;
use bulkhead_service::{
    Env,
    http::{ListenerOptions, RequestBody, serve},
};
use bytes::Bytes;
use futures::future::join_all;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Empty};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::{io::AsyncWriteExt as _, time::timeout};

#[tokio::test]
async fn relayed_request_matches_request_sent_directly_to_router() {
    let fixture = EndpointFixture::start().await;
    for (method, target, extra_headers, body) in [
        ("GET", "/foreign/../a%2Fb//é?x=%20", "Range: bytes=0-1\r\n", ""),
        ("HEAD", "/foreign/k", "", ""),
        ("DELETE", "/foreign/k", "", ""),
        ("PUT", "/foreign/k", "Content-Length: 0\r\n", ""),
        ("PUT", "/foreign/k", "Content-Length: 5\r\n", "hello"),
    ] {
        let mut received = Vec::new();
        for address in [fixture.router.s3_address(), fixture.address()] {
            let request = raw_request_head(method, target, extra_headers) + body;
            let response = send_raw(&mut connect(address).await, request.as_bytes(), "\r\n\r\n").await;
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            let mut last_request = fixture.c2_node.received_requests().pop().expect("a request");
            last_request.headers.remove(headers::REQUEST_ID);
            received.push((last_request.method, last_request.target, last_request.headers, last_request.body_bytes));
        }

        assert_eq!(received[0], received[1]);
    }
}

#[tokio::test]
async fn relay_requires_machine_token_and_reaches_no_other_admin_route() {
    let fixture = EndpointFixture::start().await;
    let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n";
    assert!(send_raw(&mut connect(fixture.address()).await, request, "</Error>").await.contains("NoSuchBucket"));
    for (token_char, status) in [("x", "401"), ("t", "200")] {
        let relay_headers = format!(
            "x-bulkhead-relay-token: Bearer {}\r\nx-bulkhead-relay-target: /bucket/k\r\n\
             x-bulkhead-relay-accepts-stale: 1\r\nx-bulkhead-relay-client: 192.0.2.1:1\r\nx-request-id: {:032}\r\n",
            token_char.repeat(32),
            1
        );

        let request = raw_request_head("GET", "/relay", &relay_headers);
        let response = send_raw(&mut connect(fixture.router.admin_address()).await, request.as_bytes(), "\r\n").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
}

#[tokio::test]
async fn write_during_move_reaches_new_cell_with_same_request_id() {
    let fixture = EndpointFixture::start().await;
    fixture.route_account_to_c2().await;
    fixture.local_node.set_default_action(NodeAction::AccountMoved);
    for size in [0, 10, 1 << 20] {
        let response = fixture.send(Method::PUT, "/bucket/k", vec![7; size]).await;
        assert_eq!((response.status().as_u16(), response.body().len()), (200, size));
        let [old_cell_request, new_cell_request] = [&*fixture.local_node, &fixture.c2_node]
            .map(|node| node.received_requests().pop().expect("the node received a request"));
        assert_eq!(old_cell_request.header(headers::REQUEST_ID), new_cell_request.header(headers::REQUEST_ID));
    }

    assert_eq!((fixture.c1_node.received_requests().len(), fixture.c2_node.received_requests().len()), (0, 3));
}

#[tokio::test]
async fn write_with_unknown_outcome_is_resolved_by_old_cell() {
    let fixture = EndpointFixture::start().await;
    fixture.route_account_to_c2().await;
    fixture.local_node.set_default_action(NodeAction::OutcomeUnknown);
    fixture.peer_node.set_default_action(NodeAction::AccountMoved);
    assert_eq!(fixture.send(Method::PUT, "/bucket/k", "x").await.status(), 200);

    let old_cell_request = fixture.c1_node.received_requests().pop().expect("the router asks the old cell");
    assert_eq!(
        (old_cell_request.header(headers::EPOCH), old_cell_request.header(headers::RETRY_OF_UNKNOWN_OUTCOME)),
        (Some("1"), Some("1"))
    );
    assert!(fixture.c2_node.received_requests().is_empty());

    fixture.c1_node.set_default_action(NodeAction::AccountMoved);
    assert_eq!(fixture.send(Method::PUT, "/bucket/k", "x").await.status(), 200);
    assert_eq!(fixture.c2_node.received_requests().len(), 1);

    fixture.endpoint.set_routers(&[]);
    assert_eq!(fixture.send(Method::PUT, "/bucket/k", "x").await.status(), 500);
}

#[tokio::test]
async fn request_is_retried_while_signer_or_copy_source_account_is_moving() {
    let fixture = EndpointFixture::start().await;
    for size in [0, 10, 1 << 20] {
        fixture.local_node.enqueue_action(NodeAction::OtherAccountMoving);
        fixture.c1_node.enqueue_action(NodeAction::OtherAccountMoving);
        let response = fixture.send(Method::PUT, "/bucket/k", vec![7; size]).await;
        assert_eq!((response.status().as_u16(), response.body().len()), (200, size));
    }
}

#[tokio::test]
async fn dead_unresponsive_and_older_routers_are_skipped() {
    let fixture = EndpointFixture::start().await;
    let stopped_router = FakeNode::start().await;
    let older_router = FakeNode::start().await;
    let unresponsive_router = MisbehavingNode::start(Misbehavior::NoResponse).await;
    let dead_address = stopped_router.address;
    stopped_router.stop().await;
    fixture.endpoint.set_routers(&[dead_address, older_router.address]);
    assert!(body_text(&fixture.send(Method::PUT, "/foreign/k", "x").await).contains("no router is available"));

    // The working router gets no preference until it has responded to a probe, so the first requests also reach the
    // faulty routers.
    fixture.endpoint.set_routers(&[
        unresponsive_router.address,
        unresponsive_router.address,
        unresponsive_router.address,
        dead_address,
        older_router.address,
        fixture.router.admin_address(),
    ]);

    let sizes = [0, 10, 100_000].repeat(8);
    let responses = join_all(sizes.iter().map(|size| fixture.send(Method::PUT, "/foreign/k", vec![7; *size]))).await;
    for (response, size) in responses.iter().zip(sizes) {
        assert_eq!((response.status().as_u16(), response.body().len()), (200, size), "{}", body_text(response));
    }
    assert!(unresponsive_router.request_count() > 0);
}

#[tokio::test]
async fn router_with_stale_table_is_used_only_as_last_resort() {
    let fixture = EndpointFixture::start().await;
    let table = build_routing_table(1, ("c1", 1), &[("c1", &[&fixture.c1_node])]);
    let (stale_router, partitioned_control_plane, _dir) = start_router_for(table).await;
    partitioned_control_plane.force_hanging_full_fetch().await;
    stale_router.routing_table.set_up_to_date(false);
    fixture.route_account_to_c2().await;
    fixture.index.has_standby.store(true, Ordering::SeqCst);

    for (other_router, expected) in
        [(fixture.router.admin_address(), (0, 16)), (stale_router.admin_address(), (16, 16))]
    {
        fixture.endpoint.set_routers(&[stale_router.admin_address(), other_router]);
        join_all((0..16).map(|_| fixture.send(Method::PUT, "/bucket/k", "x"))).await;
        assert_eq!((fixture.c1_node.received_requests().len(), fixture.c2_node.received_requests().len()), expected);
    }
}

#[tokio::test]
async fn write_accepted_by_router_is_not_retried() {
    let fixture = EndpointFixture::start().await;
    let accepted_count = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&accepted_count);
    let crashing_service = tower::service_fn(move |request: Request<RequestBody>| {
        counter.fetch_add(u32::from(request.method() != Method::HEAD), Ordering::SeqCst);
        async move {
            request.into_body().collect().await.expect("a body");
            Err::<Response<Empty<Bytes>>, _>("the router crashes")
        }
    });

    let fake_router = serve(&Env::for_tests(6), any_port(), ListenerOptions::new("admin"), crashing_service)
        .await
        .expect("a free port");
    fixture.endpoint.set_routers(&[fake_router.address]);
    for (method, body, expected) in
        [(Method::PUT, "x", (500, 1)), (Method::DELETE, "", (500, 1)), (Method::GET, "", (503, 4))]
    {
        let status = fixture.send(method, "/foreign/k", body).await.status().as_u16();
        assert_eq!((status, accepted_count.swap(0, Ordering::SeqCst)), expected);
    }
}

#[tokio::test]
async fn concurrent_relays_are_limited_and_do_not_block_local_requests() {
    bulkhead_service::open_files::raise_open_file_limit().expect("the open-file limit can be raised");
    let fixture = EndpointFixture::start().await;
    let pending_count = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&pending_count);
    let hang = async move || {
        counter.fetch_add(1, Ordering::SeqCst);
        std::future::pending::<()>().await;
    };

    let routes = axum::Router::new().route("/relay", axum::routing::get(hang));
    let fake_router =
        serve(&Env::for_tests(6), any_port(), ListenerOptions::new("admin"), routes).await.expect("a free port");
    fixture.endpoint.set_routers(&[fake_router.address]);

    let mut client_streams = Vec::new();
    for count in 1..=ACCOUNT_REQUESTS_MAX {
        let mut stream = connect(fixture.address()).await;
        stream.write_all(raw_request_head("GET", "/foreign/k", "").as_bytes()).await.expect("connected");
        timeout(TIMEOUT, wait_until(|| u64::from(pending_count.load(Ordering::SeqCst)) == count))
            .await
            .expect("relayed");
        client_streams.push(stream);
    }

    assert!(body_text(&fixture.send(Method::GET, "/foreign/k", "").await).contains("SlowDown"));
    assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), 200);
}

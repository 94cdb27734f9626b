//! Requests that a cell endpoint relays to a router.

use crate::support::{
    Act, Babble, CellEndpoint, ControlPlane, FakeNode, RawNode, TIMEOUT, any, connect, raw_head, router, table, talk,
    text, until,
};
use bulkhead_model::headers;
use bulkhead_router::limits;
use bulkhead_service::{
    Env,
    http::{Options, RequestBody, serve},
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
async fn the_cell_sees_a_relayed_request_as_if_the_client_had_called_the_router() {
    let cell = CellEndpoint::start().await;
    for (method, target, more, body) in [
        ("GET", "/foreign/../a%2Fb//é?x=%20", "Range: bytes=0-1\r\n", ""),
        ("HEAD", "/foreign/k", "", ""),
        ("DELETE", "/foreign/k", "", ""),
        ("PUT", "/foreign/k", "Content-Length: 0\r\n", ""),
        ("PUT", "/foreign/k", "Content-Length: 5\r\n", "hello"),
    ] {
        let mut seen = Vec::new();
        for to in [cell.router.s3(), cell.address()] {
            let request = raw_head(method, target, more) + body;
            let response = talk(&mut connect(to).await, request.as_bytes(), "\r\n\r\n").await;
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            let mut last = cell.c2.seen().pop().expect("a request");
            last.headers.remove(headers::REQUEST_ID);
            seen.push((last.method, last.target, last.headers, last.bytes));
        }
        assert_eq!(seen[0], seen[1]);
    }
}

#[tokio::test]
async fn the_relay_requires_the_machine_token_and_reaches_no_other_admin_route() {
    let cell = CellEndpoint::start().await;
    let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n";
    assert!(talk(&mut connect(cell.address()).await, request, "</Error>").await.contains("NoSuchBucket"));
    for (letter, status) in [("x", "401"), ("t", "200")] {
        let envelope = format!(
            "x-bulkhead-relay-token: Bearer {}\r\nx-bulkhead-relay-target: /bucket/k\r\n\
             x-bulkhead-relay-accepts-stale: 1\r\nx-bulkhead-relay-client: 192.0.2.1:1\r\nx-request-id: {:032}\r\n",
            letter.repeat(32),
            1
        );
        let request = raw_head("GET", "/relay", &envelope);
        let response = talk(&mut connect(cell.router.admin()).await, request.as_bytes(), "\r\n").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
}

#[tokio::test]
async fn a_write_that_meets_a_move_follows_the_account_under_the_same_id() {
    let cell = CellEndpoint::start().await;
    cell.route_to_c2().await;
    cell.local.otherwise(Act::Moved);
    for size in [0, 10, 1 << 20] {
        let response = cell.send(Method::PUT, "/bucket/k", vec![7; size]).await;
        assert_eq!((response.status().as_u16(), response.body().len()), (200, size));
        let [first, second] = [&*cell.local, &cell.c2].map(|node| node.seen().pop().expect("a try"));
        assert_eq!(first.header(headers::REQUEST_ID), second.header(headers::REQUEST_ID));
    }
    assert_eq!((cell.c1.seen().len(), cell.c2.seen().len()), (0, 3));
}

#[tokio::test]
async fn a_write_with_an_open_outcome_is_settled_by_the_old_cell() {
    let cell = CellEndpoint::start().await;
    cell.route_to_c2().await;
    cell.local.otherwise(Act::Unsettled);
    cell.peer.otherwise(Act::Moved);
    assert_eq!(cell.send(Method::PUT, "/bucket/k", "x").await.status(), 200);
    let asked = cell.c1.seen().pop().expect("the router asks the old cell");
    assert_eq!((asked.header(headers::EPOCH), asked.header(headers::UNSETTLED)), (Some("1"), Some("1")));
    assert!(cell.c2.seen().is_empty());

    cell.c1.otherwise(Act::Moved);
    assert_eq!(cell.send(Method::PUT, "/bucket/k", "x").await.status(), 200);
    assert_eq!(cell.c2.seen().len(), 1);

    cell.endpoint.set_routers(&[]);
    assert_eq!(cell.send(Method::PUT, "/bucket/k", "x").await.status(), 500);
}

#[tokio::test]
async fn a_request_is_retried_while_its_signer_or_copy_source_moves() {
    let cell = CellEndpoint::start().await;
    for size in [0, 10, 1 << 20] {
        cell.local.next(Act::GuestMoving);
        cell.c1.next(Act::GuestMoving);
        let response = cell.send(Method::PUT, "/bucket/k", vec![7; size]).await;
        assert_eq!((response.status().as_u16(), response.body().len()), (200, size));
    }
}

#[tokio::test]
async fn dead_silent_and_older_routers_are_skipped() {
    let cell = CellEndpoint::start().await;
    let stopped = FakeNode::start().await;
    let older = FakeNode::start().await;
    let silent = RawNode::start(Babble::Nothing).await;
    let dead = stopped.address;
    stopped.stop().await;
    cell.endpoint.set_routers(&[dead, older.address]);
    assert!(text(&cell.send(Method::PUT, "/foreign/k", "x").await).contains("no router is available"));

    // Until a router has answered a probe, the others are as likely to be chosen.
    cell.endpoint.set_routers(&[
        silent.address,
        silent.address,
        silent.address,
        dead,
        older.address,
        cell.router.admin(),
    ]);
    let sizes = [0, 10, 100_000].repeat(8);
    let responses = join_all(sizes.iter().map(|size| cell.send(Method::PUT, "/foreign/k", vec![7; *size]))).await;
    for (response, size) in responses.iter().zip(sizes) {
        assert_eq!((response.status().as_u16(), response.body().len()), (200, size), "{}", text(response));
    }
    assert!(silent.requests() > 0);
}

#[tokio::test]
async fn a_router_without_the_control_plane_is_used_only_if_there_is_no_other() {
    let cell = CellEndpoint::start().await;
    let dir = tempfile::tempdir().expect("a directory");
    let partitioned = ControlPlane::start(table(1, ("c1", 1), &[("c1", &[&cell.c1])])).await;
    let stale = router(dir.path(), partitioned.address()).await;
    partitioned.reset().await;
    stale.table.heard(false);
    cell.route_to_c2().await;
    cell.index.has_standby.store(true, Ordering::SeqCst);
    for (other, expected) in [(cell.router.admin(), (0, 16)), (stale.admin(), (16, 16))] {
        cell.endpoint.set_routers(&[stale.admin(), other]);
        join_all((0..16).map(|_| cell.send(Method::PUT, "/bucket/k", "x"))).await;
        assert_eq!((cell.c1.seen().len(), cell.c2.seen().len()), expected);
    }
}

#[tokio::test]
async fn a_write_that_a_router_has_accepted_is_not_sent_again() {
    let cell = CellEndpoint::start().await;
    let accepted = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&accepted);
    let crashes = tower::service_fn(move |request: Request<RequestBody>| {
        counter.fetch_add(u32::from(request.method() != Method::HEAD), Ordering::SeqCst);
        async move {
            request.into_body().collect().await.expect("a body");
            Err::<Response<Empty<Bytes>>, _>("the router crashes")
        }
    });
    let router = serve(&Env::for_tests(6), any(), Options::new("admin"), crashes).await.expect("a free port");
    cell.endpoint.set_routers(&[router.address]);
    for (method, body, expected) in
        [(Method::PUT, "x", (500, 1)), (Method::DELETE, "", (500, 1)), (Method::GET, "", (503, 4))]
    {
        let status = cell.send(method, "/foreign/k", body).await.status().as_u16();
        assert_eq!((status, accepted.swap(0, Ordering::SeqCst)), expected);
    }
}

#[tokio::test]
async fn relayed_requests_are_bounded_and_leave_room_for_local_ones() {
    bulkhead_service::open_files::raise().expect("allowed");
    let cell = CellEndpoint::start().await;
    let held = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&held);
    let hold = async move || {
        counter.fetch_add(1, Ordering::SeqCst);
        std::future::pending::<()>().await;
    };
    let routes = axum::Router::new().route("/relay", axum::routing::get(hold));
    let router = serve(&Env::for_tests(6), any(), Options::new("admin"), routes).await.expect("a free port");
    cell.endpoint.set_routers(&[router.address]);
    let mut clients = Vec::new();
    for count in 1..=limits::IN_FLIGHT_PER_ACCOUNT_MAX {
        let mut stream = connect(cell.address()).await;
        stream.write_all(raw_head("GET", "/foreign/k", "").as_bytes()).await.expect("connected");
        timeout(TIMEOUT, until(|| u64::from(held.load(Ordering::SeqCst)) == count)).await.expect("relayed");
        clients.push(stream);
    }
    assert!(text(&cell.send(Method::GET, "/foreign/k", "").await).contains("SlowDown"));
    assert_eq!(cell.send(Method::GET, "/bucket/k", "").await.status(), 200);
}

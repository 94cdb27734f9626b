//! Tests that failures are isolated: nodes that stop responding, cells that hang or send garbage, and the number of
//! attempts that each failure causes.

use crate::support::{
    ACCESS_KEY_ID, ACCOUNT_REQUESTS_MAX, FakeControlPlane, FakeNode, MisbehavingNode, Misbehavior, NodeAction,
    OTHER_ACCESS_KEY_ID, RouterFixture, TIMEOUT, add_cell_with_other_account, body_text, build_routing_table, connect,
    connect_from, raw_request_head, send, send_as, start_router_for, wait_until,
};
use bulkhead_model::headers;
use bulkhead_router::{RunningRouter, limits};
use bulkhead_service::{
    client::{Body, Client, full_body},
    env::Clock,
};
use futures::{
    StreamExt as _,
    future::{join, join_all},
    poll, stream,
};
use http::{Method, Request, StatusCode, header};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{io::AsyncWriteExt as _, sync::Semaphore, time::timeout};

/// A router with one healthy cell and one faulty cell.
struct TwoCellFixture {
    router: RunningRouter,
    healthy_nodes: Vec<FakeNode>,
    faulty_nodes: Vec<MisbehavingNode>,
    _control_plane: FakeControlPlane,
    _dir: TempDir,
}

impl TwoCellFixture {
    async fn start(misbehavior: Misbehavior) -> Self {
        let mut healthy_nodes = Vec::new();
        let mut faulty_nodes = Vec::new();
        for _ in 0..3 {
            healthy_nodes.push(FakeNode::start().await);
            faulty_nodes.push(MisbehavingNode::start(misbehavior).await);
        }

        let healthy_node_refs: Vec<&FakeNode> = healthy_nodes.iter().collect();
        let mut table = build_routing_table(1, ("c1", 1), &[("c1", &healthy_node_refs)]);
        add_cell_with_other_account(
            &mut table,
            "c2",
            &faulty_nodes.iter().map(|node| node.address).collect::<Vec<_>>(),
        );

        let (router, control_plane, dir) = start_router_for(table).await;
        Self { router, healthy_nodes, faulty_nodes, _control_plane: control_plane, _dir: dir }
    }

    async fn request(&self, access_key_id: &str, method: Method) -> (StatusCode, String) {
        let response = send_as(access_key_id, self.router.s3_address(), method, "/", full_body("")).await;
        (response.status(), body_text(&response))
    }
}

fn signed_request(client: &Client, fixture: &RouterFixture, method: Method, body: &'static str) -> Request<Body> {
    let address = fixture.router.s3_address();
    let mut request = client.build_request(method, address, "/bucket/k", full_body(body)).expect("a target");
    request.headers_mut().insert(header::AUTHORIZATION, format!("AWS {ACCESS_KEY_ID}:0").parse().expect("a value"));
    request
}

#[tokio::test]
async fn hanging_cell_does_not_delay_other_cells() {
    const HANGING_REQUESTS: usize = 120;
    let fixture = TwoCellFixture::start(Misbehavior::NoResponse).await;
    let mut hanging_requests =
        stream::iter((0..HANGING_REQUESTS).map(|_| fixture.request(OTHER_ACCESS_KEY_ID, Method::GET)))
            .buffer_unordered(HANGING_REQUESTS);
    let healthy_requests = async {
        wait_until(|| fixture.faulty_nodes.iter().map(MisbehavingNode::request_count).sum::<u64>() >= 100).await;
        let started_at = Clock::system().now();
        for _ in 0..100 {
            assert_eq!(fixture.request(ACCESS_KEY_ID, Method::GET).await.0, StatusCode::OK);
        }
        started_at.elapsed()
    };

    tokio::select! {
        elapsed = healthy_requests => assert!(elapsed < limits::ATTEMPT_TIMEOUT, "{elapsed:?} for 100 requests to the \
            healthy cell"),
        () = async { while hanging_requests.next().await.is_some() {} } => panic!("the hanging requests ended first"),
    }

    assert_eq!(fixture.healthy_nodes.iter().map(|node| node.received_requests().len()).sum::<usize>(), 100);
}

#[tokio::test]
async fn client_that_never_sends_its_body_takes_no_concurrency_slot() {
    bulkhead_service::open_files::raise_open_file_limit().expect("the open-file limit can be raised");
    let fixture = RouterFixture::start(1).await;
    let mut idle_streams = Vec::new();
    for _ in 0..=ACCOUNT_REQUESTS_MAX {
        let mut stream = connect(fixture.router.s3_address()).await;
        let head = raw_request_head("PUT", "/bucket/k", "Content-Length: 100000\r\n");
        stream.write_all(head.as_bytes()).await.expect("connected");
        idle_streams.push(stream);
    }

    for _ in 0..100 {
        assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), StatusCode::OK);
    }
    assert_eq!(fixture.received_requests().len(), 100, "the uploads without a body must not reach a node");
}

#[tokio::test]
async fn unauthenticated_client_cannot_use_up_an_accounts_concurrency_quota() {
    bulkhead_service::open_files::raise_open_file_limit().expect("the open-file limit can be raised");
    let fixture = RouterFixture::start(1).await;
    fixture.nodes[0].set_default_action(NodeAction::WaitForPermit(Arc::new(Semaphore::new(0))));

    let mut unauthenticated_streams = Vec::new();
    for number in 1..=ACCOUNT_REQUESTS_MAX {
        let mut stream = connect_from([127, 0, 0, 2], fixture.router.s3_address()).await;
        stream.write_all(raw_request_head("GET", "/bucket/k", "").as_bytes()).await.expect("connected");
        unauthenticated_streams.push(stream);

        // The requests are sent in batches, because a node that is too busy to respond to the router's probes is
        // considered down.
        if number.is_multiple_of(32) || number == ACCOUNT_REQUESTS_MAX {
            let all_forwarded = async {
                while fixture.received_requests().len() < unauthenticated_streams.len() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            timeout(TIMEOUT, all_forwarded).await.expect("all requests within the quota are forwarded");
        }
    }

    fixture.nodes[0].set_default_action(NodeAction::Echo);
    for _ in 0..10 {
        assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn unresponsive_cell_fails_fast_without_affecting_others() {
    let fixture = TwoCellFixture::start(Misbehavior::NoResponse).await;
    // The requests are concurrent so that every node receives one. The router detects that a node is down only by
    // sending requests to it.
    for (status, body) in join_all((0..12).map(|_| fixture.request(OTHER_ACCESS_KEY_ID, Method::GET))).await {
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body}");
    }

    let wait_for_fast_rejection = async {
        loop {
            let started_at = Clock::system().now();
            let (status, body) = fixture.request(OTHER_ACCESS_KEY_ID, Method::GET).await;
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body}");
            if body.contains("not available at the moment") && started_at.elapsed() < limits::HEDGE_DELAY_MIN {
                return;
            }
        }
    };

    timeout(TIMEOUT * 3, wait_for_fast_rejection).await.expect("the breaker opens");
    assert_eq!(fixture.request(ACCESS_KEY_ID, Method::GET).await.0, StatusCode::OK);
}

#[tokio::test]
async fn invalid_response_is_read_up_to_a_limit_and_becomes_server_error() {
    for (misbehavior, expected) in [
        (Misbehavior::NotHttp, StatusCode::BAD_GATEWAY),
        (Misbehavior::BadStatus, StatusCode::BAD_GATEWAY),
        (Misbehavior::EndlessHeaders, StatusCode::BAD_GATEWAY),
        (Misbehavior::TruncatedHead, StatusCode::SERVICE_UNAVAILABLE),
        // A HEAD response has no body, so the truncated body causes no error.
        (Misbehavior::TruncatedBody, StatusCode::OK),
    ] {
        let fixture = TwoCellFixture::start(misbehavior).await;
        let (status, _) = fixture.request(OTHER_ACCESS_KEY_ID, Method::HEAD).await;
        assert_eq!(status, expected, "{misbehavior:?}");
        let bytes_sent: u64 = fixture.faulty_nodes.iter().map(MisbehavingNode::bytes_sent).sum();
        assert!(bytes_sent < 64 << 20, "{misbehavior:?}: the router read {bytes_sent} bytes");
        assert_eq!(fixture.request(ACCESS_KEY_ID, Method::GET).await.0, StatusCode::OK, "{misbehavior:?}");
    }
}

#[tokio::test]
async fn endless_interim_responses_stop_when_client_disconnects() {
    let fixture = TwoCellFixture::start(Misbehavior::EndlessInterimResponses).await;
    assert!(timeout(Duration::from_millis(500), fixture.request(OTHER_ACCESS_KEY_ID, Method::GET)).await.is_err());
    let wait_until_sending_stops = async {
        let mut previous_bytes = u64::MAX;
        while previous_bytes != fixture.faulty_nodes.iter().map(MisbehavingNode::bytes_sent).sum::<u64>() {
            previous_bytes = fixture.faulty_nodes.iter().map(MisbehavingNode::bytes_sent).sum();
            assert_eq!(fixture.request(ACCESS_KEY_ID, Method::GET).await.0, StatusCode::OK);
        }
    };

    timeout(TIMEOUT, wait_until_sending_stops).await.expect("the router closes its connection to the node");
}

#[tokio::test]
async fn write_with_invalid_response_has_unknown_outcome() {
    let fixture = TwoCellFixture::start(Misbehavior::NotHttp).await;
    let (status, body) = fixture.request(OTHER_ACCESS_KEY_ID, Method::PUT).await;
    assert!(
        status == StatusCode::INTERNAL_SERVER_ERROR && body.contains("<Code>InternalError</Code>"),
        "{status} {body}"
    );
}

#[tokio::test]
async fn hedging_avoids_waiting_for_unresponsive_node() {
    let fixture = RouterFixture::start(3).await;
    fixture.nodes[1].stop_responding();
    for n in 0..60 {
        let started_at = Clock::system().now();
        let method = if n % 2 == 0 { Method::GET } else { Method::PUT };
        assert_eq!(fixture.send(method, "/bucket/k", "hello").await.status(), StatusCode::OK);
        assert!(
            started_at.elapsed() < limits::ATTEMPT_TIMEOUT,
            "request {n} waited for the full timeout of the unresponsive node"
        );
    }

    let wasted_attempts = fixture.nodes[1].received_requests().len();
    assert!(wasted_attempts <= 6, "{wasted_attempts} of 60 requests went to the unresponsive node");
}

#[tokio::test]
async fn long_copy_does_not_make_its_node_look_slow() {
    const COPY_DURATION: Duration = Duration::from_millis(600);
    const WRITES: usize = 40;
    // The body is large enough that the router does not prefer the leader, as it does for small writes. The test cannot
    // use reads, because they would all go to the account's preferred node.
    let body = vec![b'x'; 20 << 10];
    let fixture = RouterFixture::start(2).await;
    let permits = Arc::new(Semaphore::new(0));
    fixture.enqueue_on_all(&NodeAction::WaitForPermit(Arc::clone(&permits)));

    let client = Client::new(None, None);
    let mut request = signed_request(&client, &fixture, Method::PUT, "");
    request.headers_mut().insert("x-amz-copy-source", "/bucket/other".parse().expect("a value"));

    let mut copy = std::pin::pin!(client.call(request, TIMEOUT, 1 << 20));
    assert!(timeout(COPY_DURATION, copy.as_mut()).await.is_err(), "the copy is still pending");
    permits.add_permits(100);
    assert_eq!(copy.await.expect("a response").status(), StatusCode::OK);

    let copy_node_index = fixture
        .nodes
        .iter()
        .position(|node| !node.received_requests().is_empty())
        .expect("one of the nodes made the copy");
    // The nodes hold back their responses to the writes. The router can therefore compare the nodes only by their
    // requests in flight and by any latency that it recorded for the copy.
    let permits = Arc::new(Semaphore::new(0));
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::WaitForPermit(Arc::clone(&permits))));

    let count_writes_and_release_them = async {
        wait_until(|| fixture.received_requests().len() > WRITES).await;
        let copy_node_writes = fixture.nodes[copy_node_index].received_requests().len() - 1;
        permits.add_permits(WRITES * 4);
        copy_node_writes
    };

    let writes = (0..WRITES).map(|_| fixture.send(Method::PUT, "/bucket/k", body.clone()));
    let (copy_node_writes, responses) = timeout(TIMEOUT, join(count_writes_and_release_them, join_all(writes)))
        .await
        .expect("the nodes get all writes");
    assert!(responses.iter().all(|response| response.status() == StatusCode::OK));
    assert!(
        copy_node_writes >= WRITES / 4,
        "{copy_node_writes} of {WRITES} writes went to the node that made the copy"
    );
}

#[tokio::test]
async fn rejected_hedge_with_unresponsive_node_reports_unknown_outcome() {
    let fixture = RouterFixture::start(2).await;
    fixture.nodes[0].stop_responding();
    fixture.nodes[1].set_default_action(NodeAction::Reject(StatusCode::SERVICE_UNAVAILABLE));

    let send_until_node_0_is_reached = async {
        loop {
            let status = fixture.send(Method::PUT, "/bucket/k", "hello").await.status();
            if !fixture.nodes[0].received_requests().is_empty() {
                return status;
            }
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "only the rejecting node was tried");
        }
    };

    let status =
        timeout(TIMEOUT, send_until_node_0_is_reached).await.expect("a request soon reaches the unresponsive node");
    assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR, "the unresponsive node may have executed the write");
}

#[tokio::test]
async fn rejected_hedge_waits_for_attempt_still_in_progress() {
    let fixture = RouterFixture::start(2).await;
    let permits = Arc::new(Semaphore::new(0));
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::Reject(StatusCode::SERVICE_UNAVAILABLE)));
    fixture.nodes[0].enqueue_action(NodeAction::WaitForPermit(Arc::clone(&permits)));

    let mut pending_put = None;
    let send_until_node_0_is_reached = async {
        while pending_put.is_none() {
            let rejections_before = fixture.nodes[1].received_requests().len();
            let mut put = Box::pin(fixture.send(Method::PUT, "/bucket/k", "hello"));
            let both_reached = wait_until(|| {
                !fixture.nodes[0].received_requests().is_empty()
                    && fixture.nodes[1].received_requests().len() != rejections_before
            });
            tokio::select! {
                response = put.as_mut() => assert!(fixture.nodes[0].received_requests().is_empty(), "{}", response.status()),
                () = both_reached => pending_put = Some(put),
            }
        }
    };

    timeout(TIMEOUT, send_until_node_0_is_reached).await.expect("a request soon reaches the slow node");
    let mut put = pending_put.expect("the loop ends only with a pending PUT");
    // Make more round trips, to give the rejection of the hedged request time to reach the router.
    for _ in 0..20 {
        fixture.send(Method::DELETE, "/bucket/other", "").await;
    }

    assert!(poll!(put.as_mut()).is_pending(), "the rejection was forwarded while the other node was still working");
    permits.add_permits(1);
    assert_eq!(put.await.status(), StatusCode::OK, "the slow node executed the write that the other node rejected");

    let writes = fixture.nodes[0].received_requests().iter().filter(|request| request.method == Method::PUT).count();
    assert_eq!(writes, 1, "the slow node received the write only once");
}

#[tokio::test]
async fn large_upload_is_retried_if_node_never_asks_for_body() {
    let fixture = RouterFixture::start(2).await;
    let permits = Arc::new(Semaphore::new(0));
    fixture.enqueue_on_all(&NodeAction::WaitForPermit(Arc::clone(&permits)));
    let put = timeout(TIMEOUT, fixture.send(Method::PUT, "/bucket/k", vec![b'x'; 1 << 20])).await;
    assert_eq!(put.expect("a response in time").status(), StatusCode::OK);
    let body_sizes: Vec<usize> =
        fixture.received_requests().iter().map(|request| request.body_bytes).filter(|bytes| *bytes > 0).collect();
    assert_eq!(body_sizes, [1 << 20], "the body was read once");
}

#[tokio::test]
async fn large_upload_stays_on_busy_but_responsive_node() {
    let fixture = RouterFixture::start(1).await;
    let permits = Arc::new(Semaphore::new(0));
    fixture.nodes[0].enqueue_action(NodeAction::WaitForPermit(Arc::clone(&permits)));

    let clock = Clock::system();
    let mut put = Box::pin(fixture.send(Method::PUT, "/bucket/k", vec![b'x'; 1 << 20]));
    let started_at = clock.now();
    while clock.now() < started_at + limits::CONTINUE_TIMEOUT * 4 / 3 {
        assert!(poll!(put.as_mut()).is_pending());
        assert_eq!(fixture.send(Method::GET, "/bucket/other", "").await.status(), StatusCode::OK);
    }

    permits.add_permits(1);
    assert_eq!(put.await.status(), StatusCode::OK);
    let puts = fixture.nodes[0].received_requests().iter().filter(|request| request.method == Method::PUT).count();
    assert_eq!(puts, 1, "the upload stayed queued at the node and was not resent");
}

#[tokio::test]
async fn router_throttles_rejected_writes_until_cell_accepts_again() {
    const REQUESTS: usize = 300;
    let fixture = RouterFixture::start(1).await;
    let node = &fixture.nodes[0];
    node.set_default_action(NodeAction::Reject(StatusCode::SERVICE_UNAVAILABLE));

    let client = Client::new(None, None);
    let put = async || {
        let request = signed_request(&client, &fixture, Method::PUT, "hello");
        client.call(request, TIMEOUT, 1 << 20).await.expect("a response, on a connection that stays usable")
    };

    let mut retry_after_count = 0;
    for _ in 0..REQUESTS {
        let response = put().await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        retry_after_count += usize::from(response.headers().contains_key(header::RETRY_AFTER));
    }

    let forwarded = node.received_requests().len();
    assert!(forwarded < REQUESTS * 2 / 3, "the node saw {forwarded} of {REQUESTS}");
    assert_eq!(retry_after_count, REQUESTS - forwarded, "every rejection by the router has a Retry-After header");
    node.set_default_action(NodeAction::Echo);
    assert_eq!(
        fixture.send(Method::DELETE, "/bucket/k", "").await.status(),
        StatusCode::OK,
        "deletes are not throttled"
    );

    let wait_until_throttling_stops = async {
        let mut consecutive_successes = 0;
        while consecutive_successes < 50 {
            consecutive_successes = if put().await.status() == StatusCode::OK { consecutive_successes + 1 } else { 0 };
        }
    };

    timeout(TIMEOUT, wait_until_throttling_stops).await.expect("all writes are soon forwarded again");
}

/// Makes all nodes fail continuously, in each of the possible ways. The total number of attempts must stay within the
/// retry budget, and no request may exceed the maximum number of attempts.
#[tokio::test]
async fn attempts_are_bounded_for_every_kind_of_failure() {
    const REQUESTS: usize = 300;
    let empty_semaphore = Arc::new(Semaphore::new(0));
    for failure in [
        NodeAction::NotExecuted,
        NodeAction::OutcomeUnknown,
        NodeAction::CloseBeforeBody,
        NodeAction::CloseDuringBody,
        NodeAction::AccountMoved,
        NodeAction::WaitForPermit(empty_semaphore),
        NodeAction::Reject(StatusCode::INTERNAL_SERVER_ERROR),
    ] {
        let fixture = RouterFixture::start(3).await;
        fixture.nodes.iter().for_each(|node| node.set_default_action(failure.clone()));
        let started_at = Clock::system().now();
        let send_request = |n: usize| {
            let address = fixture.router.s3_address();
            let method = if n.is_multiple_of(2) { Method::GET } else { Method::PUT };
            // The client gives up early, because only the requests that the cell receives matter.
            async move {
                let _ =
                    timeout(Duration::from_millis(1500), send(address, method, "/bucket/k", full_body("hello"))).await;
            }
        };

        stream::iter((0..REQUESTS).map(send_request)).buffer_unordered(100).collect::<Vec<()>>().await;
        let bound = REQUESTS as f64 * (1.0 + limits::RETRY_CREDIT_PER_REQUEST_MAX)
            + limits::RETRY_BUDGET_MAX
            + limits::RETRIES_PER_SECOND_MIN * started_at.elapsed().as_secs_f64();
        let attempts = fixture.received_requests();
        assert!(attempts.len() as f64 <= bound, "{failure:?}: {} attempts for {REQUESTS} requests", attempts.len());

        let mut attempts_by_request: HashMap<String, u32> = HashMap::new();
        for request in &attempts {
            *attempts_by_request
                .entry(request.header(headers::REQUEST_ID).unwrap_or_default().to_owned())
                .or_default() += 1;
        }

        let most_attempts = attempts_by_request.values().max().copied().unwrap_or_default();
        assert!(most_attempts <= limits::ATTEMPTS_MAX, "{failure:?}: one request caused {most_attempts} attempts");
    }
}

/// In the long run, a cell that fails every request receives at most 10% more attempts than there are requests.
#[tokio::test]
async fn failing_cell_gets_at_most_ten_percent_extra_attempts() {
    const REQUESTS: usize = 6_000;
    let fixture = RouterFixture::start(3).await;
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::NotExecuted));

    let started_at = Clock::system().now();
    let client = Client::new(None, None);
    let send_request = |_| async {
        let request = signed_request(&client, &fixture, Method::GET, "");
        client.call(request, TIMEOUT, 1 << 20).await.expect("a response");
    };

    stream::iter((0..REQUESTS).map(send_request)).buffer_unordered(64).collect::<Vec<()>>().await;
    let earned_and_refilled_retries = REQUESTS as f64 * limits::RETRY_CREDIT_PER_REQUEST_MAX
        + limits::RETRIES_PER_SECOND_MIN * started_at.elapsed().as_secs_f64();
    let attempts = fixture.received_requests().len() as f64;
    assert!(
        attempts <= REQUESTS as f64 + earned_and_refilled_retries + limits::RETRY_BUDGET_MAX,
        "{attempts} attempts for {REQUESTS} requests"
    );
}

#[tokio::test]
async fn concurrent_requests_all_succeed_with_one_dead_node() {
    let mut fixture = RouterFixture::start(3).await;
    fixture.nodes.pop().expect("three nodes").stop().await;
    let responses = join_all((0..100).map(|_| fixture.send(Method::PUT, "/bucket/k", "hello"))).await;
    assert!(responses.iter().all(|response| response.status() == StatusCode::OK));
}

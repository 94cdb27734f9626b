//! Tests when the router retries a request, and when it must not.

use crate::support::{
    ACCESS_KEY_ID, FakeNode, NodeAction, RouterFixture, TIMEOUT, body_text, build_routing_table, connect,
    header_values, send_raw, test_account_id, wait_until,
};
use bulkhead_model::headers;
use bulkhead_router::limits;
use futures::{StreamExt as _, stream};
use http::{Method, StatusCode, header};
use std::sync::Arc;
use tokio::sync::Semaphore;

const SMALL_BODY: &str = "hello";

fn large_body() -> Vec<u8> {
    vec![b'x'; 1 << 20]
}

/// Asserts that all attempts had the same request id, and returns it.
fn assert_single_request_id(fixture: &RouterFixture) -> String {
    let mut ids = header_values(&fixture.received_requests(), headers::REQUEST_ID);
    ids.dedup();
    assert_eq!(ids.len(), 1, "{ids:?}");
    ids.remove(0).expect("an id")
}

fn move_account_to_new_cell(fixture: &RouterFixture, new_cell_node: &FakeNode) {
    let table = build_routing_table(2, ("c2", 2), &[("c1", &[&fixture.nodes[0]]), ("c2", &[new_cell_node])]);
    fixture.control_plane.replace_table(table);
}

#[tokio::test]
async fn unexecuted_write_is_retried_on_another_node_with_same_id() {
    for body in [SMALL_BODY.as_bytes().to_vec(), large_body()] {
        let fixture = RouterFixture::start_with_first_action(2, &NodeAction::NotExecuted).await;
        let response = fixture.send(Method::PUT, "/bucket/k", body.clone()).await;
        assert_eq!((response.status(), response.body().len()), (StatusCode::OK, body.len()));
        assert_eq!(fixture.received_requests().len(), 3, "each node rejected the write once");
        assert_single_request_id(&fixture);
    }
}

#[tokio::test]
async fn small_write_is_retried_with_same_id_after_lost_connection() {
    let fixture = RouterFixture::start_with_first_action(1, &NodeAction::CloseDuringBody).await;
    let response = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await;
    assert_eq!((response.status(), body_text(&response).as_str()), (StatusCode::OK, SMALL_BODY));
    assert_single_request_id(&fixture);
}

#[tokio::test]
async fn sqs_message_is_retried_as_write_even_if_large_or_in_url() {
    for (method, body) in [("POST", large_body()), ("GET", Vec::new())] {
        let fixture = RouterFixture::start_with_first_action(1, &NodeAction::OutcomeUnknown).await;
        let authorization_header =
            format!("Authorization: AWS4-HMAC-SHA256 Credential={ACCESS_KEY_ID}/20260101/us-east-1/sqs/aws4_request");
        let head = format!(
            "{method} /?Action=SendMessage HTTP/1.1\r\nHost: localhost\r\n{authorization_header}\r\nContent-Length: \
             {}\r\n\r\n",
            body.len()
        );

        let response =
            send_raw(&mut connect(fixture.router.s3_address()).await, &[head.into_bytes(), body].concat(), "\r\n\r\n")
                .await;
        assert!(response.starts_with("HTTP/1.1 200"), "{method}");
        assert_eq!(fixture.received_requests()[1].header(headers::RETRY_OF_UNKNOWN_OUTCOME), Some("1"), "{method}");
        assert_single_request_id(&fixture);
    }
}

#[tokio::test]
async fn rejected_retry_of_possibly_executed_write_reports_unknown_outcome() {
    for (method, rejection, expected) in [
        (Method::PUT, StatusCode::SERVICE_UNAVAILABLE, StatusCode::INTERNAL_SERVER_ERROR),
        (Method::PUT, StatusCode::FORBIDDEN, StatusCode::INTERNAL_SERVER_ERROR),
        (Method::PUT, StatusCode::PRECONDITION_FAILED, StatusCode::PRECONDITION_FAILED),
        (Method::GET, StatusCode::SERVICE_UNAVAILABLE, StatusCode::SERVICE_UNAVAILABLE),
    ] {
        let fixture = RouterFixture::start(1).await;
        fixture.nodes[0].set_default_action(NodeAction::Reject(rejection));
        assert_eq!(
            fixture.send(method.clone(), "/bucket/k", SMALL_BODY).await.status(),
            rejection,
            "a rejection of the first attempt is passed through"
        );

        fixture.enqueue_on_all(&NodeAction::CloseDuringBody);
        assert_eq!(
            fixture.send(method, "/bucket/k", SMALL_BODY).await.status(),
            expected,
            "the first attempt loses its connection and the retry is rejected"
        );
    }
}

#[tokio::test]
async fn retry_has_unknown_outcome_header_if_earlier_attempt_may_have_executed() {
    for (method, action, expected) in [
        (Method::PUT, NodeAction::CloseDuringBody, true),
        (Method::PUT, NodeAction::OutcomeUnknown, true),
        (Method::PUT, NodeAction::NotExecuted, false),
        (Method::GET, NodeAction::CloseDuringBody, false),
    ] {
        let fixture = RouterFixture::start_with_first_action(1, &action).await;
        assert_eq!(fixture.send(method.clone(), "/bucket/k", SMALL_BODY).await.status(), StatusCode::OK);
        let values = header_values(&fixture.received_requests(), headers::RETRY_OF_UNKNOWN_OUTCOME);
        let unknown_outcome_flags: Vec<bool> = values.iter().map(Option::is_some).collect();
        assert_eq!(unknown_outcome_flags, [false, expected], "{method} {action:?}");
    }
}

#[tokio::test]
async fn request_is_not_retried_after_two_lost_connections() {
    for (method, expected) in
        [(Method::PUT, StatusCode::INTERNAL_SERVER_ERROR), (Method::GET, StatusCode::SERVICE_UNAVAILABLE)]
    {
        let fixture = RouterFixture::start_with_first_action(3, &NodeAction::CloseDuringBody).await;
        assert_eq!(fixture.send(method, "/bucket/k", SMALL_BODY).await.status(), expected);
        let attempts_per_node: Vec<usize> = fixture.nodes.iter().map(|node| node.received_requests().len()).collect();
        assert_eq!(attempts_per_node.iter().sum::<usize>(), 2, "{attempts_per_node:?}");
        assert!(attempts_per_node.iter().all(|attempts| *attempts <= 1), "{attempts_per_node:?}");
    }
}

#[tokio::test]
async fn partly_sent_large_write_is_not_retried_and_has_unknown_outcome() {
    let fixture = RouterFixture::start_with_first_action(2, &NodeAction::CloseDuringBody).await;
    let response = fixture.send(Method::PUT, "/bucket/k", large_body()).await;
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    assert!(body_text(&response).contains("<Code>InternalError</Code>"));
    assert_eq!(fixture.received_requests().len(), 1);
}

#[tokio::test]
async fn small_write_with_unknown_outcome_is_retried_with_same_id() {
    let fixture = RouterFixture::start_with_first_action(2, &NodeAction::OutcomeUnknown).await;
    let response = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await;
    assert_eq!((response.status(), body_text(&response).as_str()), (StatusCode::OK, SMALL_BODY));
    assert_eq!(fixture.received_requests().len(), 3, "each node reported an unknown outcome once");
    assert_single_request_id(&fixture);
}

#[tokio::test]
async fn large_write_with_unknown_outcome_is_not_retried_and_returns_500() {
    let fixture = RouterFixture::start_with_first_action(2, &NodeAction::OutcomeUnknown).await;
    let response = fixture.send(Method::PUT, "/bucket/k", large_body()).await;
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    assert!(!response.headers().contains_key(headers::OUTCOME_UNKNOWN));
    assert_eq!(fixture.received_requests().len(), 1);
}

#[tokio::test]
async fn large_writes_avoid_a_node_that_failed_one() {
    let fixture = RouterFixture::start(2).await;
    // Only the node that serves this request gets a measured latency, so the other one appears faster.
    assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), StatusCode::OK);
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::OutcomeUnknown));

    for _ in 0..2 {
        let response = fixture.send(Method::PUT, "/bucket/k", large_body()).await;
        assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    }

    let writes_per_node = fixture
        .nodes
        .iter()
        .map(|node| node.received_requests().iter().filter(|request| request.method == Method::PUT).count());
    assert_eq!(Vec::from_iter(writes_per_node), [1, 1]);
}

#[tokio::test]
async fn large_write_is_retried_if_connection_is_lost_before_body() {
    let fixture = RouterFixture::start_with_first_action(1, &NodeAction::CloseBeforeBody).await;
    let response = fixture.send(Method::PUT, "/bucket/k", large_body()).await;
    assert_eq!((response.status(), response.body().len()), (StatusCode::OK, 1 << 20));
}

#[tokio::test]
async fn upload_with_unread_body_returns_503_not_unknown_outcome() {
    let fixture = RouterFixture::start(2).await;
    fixture.nodes[0].set_default_action(NodeAction::CloseBeforeBody);
    fixture.nodes[1].set_default_action(NodeAction::Reject(StatusCode::SERVICE_UNAVAILABLE));

    let send_until_node_0_is_reached = async {
        loop {
            let status = fixture.send(Method::PUT, "/bucket/k", large_body()).await.status();
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "no node has read any of the body");
            if !fixture.nodes[0].received_requests().is_empty() {
                return;
            }
        }
    };

    tokio::time::timeout(TIMEOUT, send_until_node_0_is_reached)
        .await
        .expect("a request soon reaches the node that closes connections");
}

#[tokio::test]
async fn unreachable_node_fails_no_requests() {
    let mut fixture = RouterFixture::start(3).await;
    fixture.nodes.pop().expect("three nodes").stop().await;
    for n in 0..20 {
        let body = if n % 2 == 0 { large_body() } else { SMALL_BODY.into() };
        assert_eq!(fixture.send(Method::PUT, "/bucket/k", body).await.status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn restarted_node_is_used_again() {
    let mut fixture = RouterFixture::start(2).await;
    let stopped_node = fixture.nodes.pop().expect("two nodes");
    let address = stopped_node.address;
    stopped_node.stop().await;
    for _ in 0..10 {
        assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), StatusCode::OK);
    }

    let restarted_node = FakeNode::start_at(address).await;
    let send_until_node_is_reached = async {
        while restarted_node.received_requests().is_empty() {
            fixture.send(Method::GET, "/bucket/k", "").await;
        }
    };

    tokio::time::timeout(TIMEOUT, send_until_node_is_reached).await.expect("the node is used again");
}

#[tokio::test]
async fn small_writes_succeed_across_an_election() {
    let fixture = RouterFixture::start(3).await;
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::NotExecuted));
    let put = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY);
    let election = async {
        wait_until(|| fixture.received_requests().len() >= 8).await;
        fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::Echo));
    };

    let (response, ()) = tokio::join!(put, election);
    assert_eq!(response.status(), StatusCode::OK);
    assert_single_request_id(&fixture);
}

#[tokio::test]
async fn without_quorum_each_node_is_tried_once_and_error_is_forwarded() {
    let fixture = RouterFixture::start(3).await;
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::NoQuorum));
    for (method, body) in
        [(Method::PUT, SMALL_BODY.as_bytes().to_vec()), (Method::PUT, large_body()), (Method::GET, vec![])]
    {
        let attempts_before = fixture.received_requests().len();
        let response = fixture.send(method, "/bucket/k", body).await;
        assert_eq!(
            (response.status(), body_text(&response).as_str()),
            (StatusCode::SERVICE_UNAVAILABLE, "the others are gone")
        );

        assert_eq!(
            fixture.received_requests().len() - attempts_before,
            3,
            "every node is tried, because only one of them might be partitioned"
        );
    }
}

#[tokio::test]
async fn request_reaches_the_node_that_has_quorum() {
    let fixture = RouterFixture::start(3).await;
    fixture.nodes[1..].iter().for_each(|node| node.set_default_action(NodeAction::NoQuorum));
    for _ in 0..10 {
        assert_eq!(fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await.status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn write_started_before_quorum_loss_reports_unknown_outcome() {
    let fixture = RouterFixture::start(3).await;
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::NoQuorum));
    fixture.enqueue_on_all(&NodeAction::OutcomeUnknown);
    let response = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await;
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    assert!(body_text(&response).contains("may have succeeded"), "{}", body_text(&response));
    assert!(response.headers().contains_key(header::RETRY_AFTER));
}

#[tokio::test]
async fn exhausted_retry_budget_returns_the_cell_error() {
    const CLIENTS: usize = 400;
    let fixture = RouterFixture::start(3).await;
    fixture.nodes.iter().for_each(|node| node.set_default_action(NodeAction::NotExecuted));

    let started_at = bulkhead_service::env::Clock::system().now();
    let puts = stream::iter((0..CLIENTS).map(|_| fixture.send(Method::PUT, "/bucket/k", SMALL_BODY)));
    // Some requests keep retrying for as long as the budget's minimum refill allows, so only half are awaited.
    let failed_responses = puts.buffer_unordered(CLIENTS).take(CLIENTS / 2).collect::<Vec<_>>();
    for response in
        tokio::time::timeout(TIMEOUT, failed_responses).await.expect("the router gives up on half of the requests")
    {
        assert_eq!(
            (response.status(), body_text(&response).as_str()),
            (StatusCode::SERVICE_UNAVAILABLE, "the cell is busy")
        );
        assert!(!response.headers().contains_key(headers::NOT_EXECUTED));
    }

    let allowed_retries = limits::RETRY_BUDGET_MAX
        + limits::RETRY_CREDIT_PER_REQUEST_MAX * CLIENTS as f64
        + limits::RETRIES_PER_SECOND_MIN * started_at.elapsed().as_secs_f64();
    let attempts = fixture.received_requests().len();
    assert!(
        attempts as f64 <= CLIENTS as f64 + allowed_retries + 1.0,
        "{attempts} attempts, but the budget allows only {allowed_retries} retries"
    );
}

#[tokio::test]
async fn ordinary_error_response_is_never_retried() {
    for status in [StatusCode::INTERNAL_SERVER_ERROR, StatusCode::SERVICE_UNAVAILABLE, StatusCode::PRECONDITION_FAILED]
    {
        let fixture = RouterFixture::start_with_first_action(3, &NodeAction::Reject(status)).await;
        let response = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await;
        assert_eq!((response.status(), body_text(&response).as_str()), (status, "refused by the cell"));
        assert_eq!(fixture.received_requests().len(), 1);
    }
}

#[tokio::test]
async fn request_follows_moved_account() {
    let fixture = RouterFixture::start(1).await;
    let new_cell_node = FakeNode::start().await;
    fixture.nodes[0].set_default_action(NodeAction::AccountMoved);
    move_account_to_new_cell(&fixture, &new_cell_node);

    let response = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await;
    assert_eq!((response.status(), body_text(&response).as_str()), (StatusCode::OK, SMALL_BODY));
    let request = new_cell_node.received_requests().pop().expect("one request");
    assert_eq!(request.header(headers::EPOCH), Some("2"));
    assert_eq!(request.header(headers::ACCOUNT), Some(test_account_id().to_string().as_str()));
    assert_eq!(request.header(headers::REQUEST_ID), fixture.received_requests()[0].header(headers::REQUEST_ID));
}

#[tokio::test]
async fn account_that_no_cell_serves_gets_slow_down() {
    let fixture = RouterFixture::start(1).await;
    fixture.nodes[0].set_default_action(NodeAction::AccountMoved);
    let response = fixture.send(Method::PUT, "/bucket/k", SMALL_BODY).await;
    let body = body_text(&response);
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.contains("<Code>SlowDown</Code>") && body.contains("account_moves"), "{body}");
}

#[tokio::test]
async fn possibly_executed_write_is_resolved_at_old_cell_before_new_cell() {
    let fixture = RouterFixture::start(1).await;
    let old_cell_node = &fixture.nodes[0];
    let new_cell_node = FakeNode::start().await;
    let permits = Arc::new(Semaphore::new(0));
    old_cell_node.enqueue_action(NodeAction::OutcomeUnknown);
    old_cell_node.enqueue_action(NodeAction::AccountMovedAfterPermit(Arc::clone(&permits)));
    old_cell_node.set_default_action(NodeAction::AccountMoved);

    let move_account = async {
        wait_until(|| old_cell_node.received_requests().len() >= 2).await;
        move_account_to_new_cell(&fixture, &new_cell_node);
        // Wait until the router has the new table, by sending a read that cannot succeed before then.
        assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), StatusCode::OK);
        // Simulate that the first attempt was executed after all: the old cell now returns its recorded outcome.
        old_cell_node.set_default_action(NodeAction::Echo);
        permits.add_permits(1);
    };

    let put_and_move = futures::future::join(fixture.send(Method::PUT, "/bucket/k", SMALL_BODY), move_account);
    let (put_response, ()) =
        tokio::time::timeout(TIMEOUT, put_and_move).await.expect("the PUT and the move both finish");
    let new_cell_methods: Vec<_> =
        new_cell_node.received_requests().into_iter().map(|request| request.method).collect();
    assert_eq!((put_response.status(), new_cell_methods), (StatusCode::OK, vec![Method::GET]));
}

#[tokio::test]
async fn disconnected_client_frees_its_concurrency_slot() {
    let fixture = RouterFixture::start(1).await;
    let permits = Arc::new(Semaphore::new(0));
    fixture.nodes[0].enqueue_action(NodeAction::WaitForPermit(Arc::clone(&permits)));

    // The client disconnects once its request has reached the node.
    tokio::select! {
        response = fixture.send(Method::GET, "/bucket/k", "") => panic!("the node did not wait: {}", response.status()),
        () = wait_until(|| !fixture.received_requests().is_empty()) => {}
    }

    assert_eq!(fixture.send(Method::GET, "/bucket/k", "").await.status(), StatusCode::OK);
    assert_eq!(fixture.received_requests().len(), 2, "the disconnected client's request was not retried");
}

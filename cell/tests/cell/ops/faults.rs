//! Tests how a cell responds to requests after losing nodes, or while its disks are full.

use super::harness::{EXTENT_BYTES, TestCell, test_data};
use bulkhead_cell_admission::{quarantine::Quarantine, rates::RateLimiter};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_index::cell_key::CellKey;
use bulkhead_cell_limits::DISK_RESERVE_BYTES;
use bulkhead_cell_ops::{OpError, queues::content::MessageContent, sqs::SqsOps};
use bulkhead_cell_s3::RequestGuards;
use bulkhead_model::{EffectiveLimits, NodeId, headers};
use bulkhead_service::auth::Token;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use std::{sync::Arc, time::Duration};
use tower::ServiceExt as _;

/// Retries a call with the same request id, as a router does, as long as the call was not executed or its outcome is
/// unknown.
async fn retry_until_executed<T, F: Future<Output = Result<T, OpError>>>(call: impl Fn() -> F) -> T {
    for _ in 0..100 {
        match call().await {
            Ok(value) => return value,
            Err(OpError::NotExecuted(_) | OpError::OutcomeUnknown(_)) => {
                tokio::time::sleep(Duration::from_millis(100)).await
            }
            Err(other) => panic!("{other}"),
        }
    }
    panic!("never executed");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_reads_continue_after_leader_stops() {
    let cell = TestCell::start_with_bucket().await;
    let bodies = [test_data(100), test_data(5 << 20)];
    for (n, body) in bodies.iter().enumerate() {
        cell.put(n, &format!("before/{n}"), body.clone()).await.expect("stored");
    }

    let leader = cell.nodes.iter().position(|node| node.is_leader()).expect("a formed cell has a leader");
    cell.nodes[leader].stop().await;
    for (n, body) in bodies.iter().enumerate() {
        let survivor = leader + 1 + n;
        let new_key = format!("after/{n}");
        let caller = cell.root_caller(1);
        retry_until_executed(|| cell.put_as(&caller, survivor, &new_key, body.clone())).await;
        for key in [format!("before/{n}"), new_key] {
            assert!(retry_until_executed(|| cell.get(survivor, &key)).await == *body, "{key} differs");
        }
    }
}

/// The S3 API of the first node.
fn first_node_s3_service(cell: &TestCell) -> bulkhead_cell_s3::S3Service {
    let node = NodeId(1);
    let clock = cell.nodes[0].env.clock.clone();
    let limiter = RateLimiter::new(Arc::new(|_| EffectiveLimits::unlimited()), clock.clone());
    let guards = RequestGuards { limiter, quarantine: Quarantine::without_persistence(node, clock) };
    let identity = bulkhead_cell_s3::NodeIdentity {
        cell: "c1".parse().expect("a valid name"),
        node,
        region: "here".into(),
        domains: vec![],
    };

    let token = Token::new(&"t".repeat(32)).expect("long enough");
    let no_control_plane =
        bulkhead_service::client::FailoverClient::new(bulkhead_service::client::Client::new(None, None), &[]);
    let guest_routes = bulkhead_cell_s3::GuestRoutes::new(identity.cell.clone(), no_control_plane);
    let (voucher_keys, _) = bulkhead_cell_s3::VoucherKeys::new(&token, guest_routes);
    bulkhead_cell_s3::build_service(cell.node(0).clone(), CellKey::new([7; 32]), voucher_keys, guards, &identity)
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_fast_without_quorum() {
    let cell = TestCell::start_with_bucket().await;
    cell.put(0, "before", test_data(100)).await.expect("stored");
    for node in &cell.nodes[1..] {
        node.stop().await;
    }

    let clock = &cell.nodes[0].env.clock;
    let started_at = clock.now();
    let (small_put_result, large_put_result, get_result) = tokio::join!(
        cell.put(0, "small", test_data(100)),
        cell.put(0, "large", test_data(1 << 20)),
        cell.get(0, "before")
    );

    assert!(
        matches!(small_put_result, Err(OpError::OutcomeUnknown(_) | OpError::NotExecuted(_))),
        "{small_put_result:?}"
    );
    assert!(
        matches!(large_put_result, Err(OpError::NoQuorum | OpError::NotExecuted(_) | OpError::OutcomeUnknown(_))),
        "{large_put_result:?}"
    );
    assert!(matches!(get_result, Err(OpError::NotExecuted(_))), "{get_result:?}");

    // A new request is rejected immediately.
    let request = Request::get("/bucket/before").header(header::HOST, "here").body(Empty::<Bytes>::new());
    let response = first_node_s3_service(&cell).oneshot(request.expect("a request")).await.expect("never fails");
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    for name in [header::RETRY_AFTER.as_str(), headers::NOT_EXECUTED, headers::NO_QUORUM] {
        assert!(response.headers().contains_key(name), "{name}");
    }

    let elapsed = clock.now() - started_at;
    assert!(elapsed < Duration::from_secs(8), "{elapsed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn inline_writes_are_rejected_only_while_disks_are_full() {
    const RESERVE_BYTES: u64 = DISK_RESERVE_BYTES + EXTENT_BYTES;
    let disks: Vec<_> = (0..3).map(|n| FaultyDisk::new(n, RESERVE_BYTES)).collect();
    let cell = TestCell::start_with_disks(|n, _| Arc::new(disks[n as usize - 1].clone())).await;
    cell.create_bucket("bucket").await;
    cell.put(0, "before", test_data(100)).await.expect("the disks have free space");

    let set_disk_capacity = async |bytes| {
        disks.iter().for_each(|disk| disk.set_capacity(bytes));
        for node in &cell.nodes[..3] {
            node.exchange_peer_status().await;
        }
    };

    set_disk_capacity(RESERVE_BYTES - 1).await;
    for (n, len) in [(0, 0), (1, 100), (2, 10_000)] {
        let result = cell.put(n, "full", test_data(len)).await.map(|_| ());
        assert!(matches!(result, Err(OpError::DiskFull)), "{len} bytes: {result:?}");
    }

    assert_eq!(cell.get(1, "before").await.expect("reads continue"), test_data(100));
    set_disk_capacity(RESERVE_BYTES).await;
    cell.put(0, "after", test_data(100)).await.expect("the disks have free space again");
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disks_reject_new_messages_and_let_consumers_empty_the_queue() {
    const RESERVE_BYTES: u64 = DISK_RESERVE_BYTES + EXTENT_BYTES;
    let disks: Vec<_> = (0..3).map(|n| FaultyDisk::new(n, RESERVE_BYTES)).collect();
    let cell = TestCell::start_with_disks(|n, _| Arc::new(disks[n as usize - 1].clone())).await;
    let callers = [1; 3].map(|account| cell.root_caller(account));
    let sqs_for_caller = |n: usize| SqsOps::new(cell.node(0), &callers[n], "sqs:*").expect("the caller is the owner");
    let message = || vec![Ok((MessageContent { body: "work".into(), ..MessageContent::default() }, None))];
    sqs_for_caller(0).create_queue("jobs", &Vec::new(), &Vec::new()).await.expect("a new name");
    sqs_for_caller(1).send_messages("jobs", message()).await.expect("the disks have free space");

    disks.iter().for_each(|disk| disk.set_capacity(RESERVE_BYTES - 1));
    cell.nodes[0].exchange_peer_status().await;
    sqs_for_caller(1).send_messages("jobs", message()).await.expect("a retry gets the recorded outcome");

    let sqs = sqs_for_caller(2);
    assert!(matches!(sqs.send_messages("jobs", message()).await, Err(OpError::DiskFull)));
    let received =
        sqs.receive_messages("jobs", 10, Some(0), None, Duration::ZERO, "").await.expect("receives continue");
    let handles = received.into_iter().map(|message| Ok(message.receipt_handle)).collect();
    assert!(matches!(sqs.delete_messages("jobs", handles).await.as_deref(), Ok([Ok(())])));
    assert!(
        sqs.receive_messages("jobs", 10, None, None, Duration::ZERO, "").await.expect("receives continue").is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_with_one_full_disk_and_stop_with_two() {
    const RESERVE_BYTES: u64 = DISK_RESERVE_BYTES + EXTENT_BYTES;
    let disks: Vec<_> = (0..3).map(|n| FaultyDisk::new(n, RESERVE_BYTES)).collect();
    let cell = TestCell::start_with_disks(|n, _| Arc::new(disks[n as usize - 1].clone())).await;
    cell.create_bucket("bucket").await;
    for (full_disk_count, is_rejected) in [(1, false), (2, true), (0, false)] {
        for (n, disk) in disks.iter().enumerate() {
            disk.set_capacity(if n < full_disk_count { RESERVE_BYTES - 1 } else { RESERVE_BYTES });
        }
        cell.nodes[2].exchange_peer_status().await;
        let result = cell.put(2, "k", test_data(100)).await.map(|_| ());
        assert_eq!(matches!(result, Err(OpError::DiskFull)), is_rejected, "with {full_disk_count} full: {result:?}");
        assert_eq!(result.is_ok(), !is_rejected, "with {full_disk_count} full: {result:?}");
    }
}

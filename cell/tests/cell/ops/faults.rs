//! A cell keeps serving after it lost a node, or while its disks are full.

use super::harness::{EXTENT_BYTES, TestCell, bytes};
use bulkhead_cell_admission::{poison::Poison, rates::Limiter};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_index::seal::CellKey;
use bulkhead_cell_limits::DISK_RESERVE_BYTES;
use bulkhead_cell_ops::{OpError, queues::content::Content, sqs::Sqs};
use bulkhead_cell_s3::Protection;
use bulkhead_model::{Limits, NodeId, headers};
use bulkhead_service::auth::Token;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use std::{sync::Arc, time::Duration};
use tower::ServiceExt as _;

/// Retries a call under the same request id, like a router, while it was not executed or its outcome is unknown.
async fn persist<T, F: Future<Output = Result<T, OpError>>>(call: impl Fn() -> F) -> T {
    for _ in 0..100 {
        match call().await {
            Ok(done) => return done,
            Err(OpError::NotExecuted(_) | OpError::Unknown(_)) => tokio::time::sleep(Duration::from_millis(100)).await,
            Err(other) => panic!("{other}"),
        }
    }
    panic!("never executed");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_reads_go_on_without_the_leader() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    let bodies = [bytes(100), bytes(5 << 20)];
    for (n, body) in bodies.iter().enumerate() {
        cell.put(n, &format!("before/{n}"), body.clone()).await.expect("stored");
    }
    let leader = cell.nodes.iter().position(|node| node.leads()).expect("a formed cell has a leader");
    cell.nodes[leader].stop().await;
    for (n, body) in bodies.iter().enumerate() {
        let survivor = leader + 1 + n;
        let after = format!("after/{n}");
        let caller = cell.caller(1);
        persist(|| cell.put_as(&caller, survivor, &after, body.clone())).await;
        for key in [format!("before/{n}"), after] {
            assert!(persist(|| cell.get(survivor, &key)).await == *body, "{key} differs");
        }
    }
}

/// The S3 API of the first node.
fn first_door(cell: &TestCell) -> bulkhead_cell_s3::Service {
    let node = NodeId(1);
    let clock = cell.nodes[0].env.clock.clone();
    let limiter = Limiter::new(Arc::new(|_| Limits::none()), clock.clone());
    let gates = Protection { limiter, poison: Poison::forgetful(node, clock) };
    let identity = bulkhead_cell_s3::Identity {
        cell: "c1".parse().expect("a label"),
        node,
        region: "here".into(),
        domains: vec![],
    };
    let fleet_key = bulkhead_cell_s3::FleetKey::new(&Token::new(&"t".repeat(32)).expect("long enough"));
    bulkhead_cell_s3::service(cell.node(0).clone(), CellKey::new([7; 32]), fleet_key, gates, &identity)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_most_nodes_everybody_is_told_so_long_before_the_deadline() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    cell.put(0, "before", bytes(100)).await.expect("stored");
    for node in &cell.nodes[1..] {
        node.stop().await;
    }
    let clock = &cell.nodes[0].env.clock;
    let begun = clock.now();
    let (small, large, read) =
        tokio::join!(cell.put(0, "small", bytes(100)), cell.put(0, "large", bytes(1 << 20)), cell.get(0, "before"));
    assert!(matches!(small, Err(OpError::Unknown(_) | OpError::NotExecuted(_))), "{small:?}");
    assert!(matches!(large, Err(OpError::NoQuorum | OpError::NotExecuted(_) | OpError::Unknown(_))), "{large:?}");
    assert!(matches!(read, Err(OpError::NotExecuted(_))), "{read:?}");
    // A new request is refused at once.
    let request = Request::get("/bucket/before").header(header::HOST, "here").body(Empty::<Bytes>::new());
    let answer = first_door(&cell).oneshot(request.expect("a request")).await.expect("never fails");
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    for name in [header::RETRY_AFTER.as_str(), headers::NOT_EXECUTED, headers::NO_QUORUM] {
        assert!(answer.headers().contains_key(name), "{name}");
    }
    let took = clock.now() - begun;
    assert!(took < Duration::from_secs(8), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_rides_in_the_index_is_refused_while_the_disk_is_full_too_and_taken_again_afterwards() {
    const RESERVE: u64 = DISK_RESERVE_BYTES + EXTENT_BYTES;
    let disks: Vec<_> = (0..3).map(|n| FaultyDisk::new(n, RESERVE)).collect();
    let cell = TestCell::start_on(|n, _| Arc::new(disks[n as usize - 1].clone())).await;
    cell.bucket("bucket").await;
    cell.put(0, "before", bytes(100)).await.expect("there is room");
    let space = async |bytes| {
        disks.iter().for_each(|disk| disk.set_space(bytes));
        for n in 0..3 {
            cell.nodes[n].hear().await;
        }
    };
    space(RESERVE - 1).await;
    for (n, len) in [(0, 0), (1, 100), (2, 10_000)] {
        let refused = cell.put(n, "full", bytes(len)).await.map(|_| ());
        assert!(matches!(refused, Err(OpError::DiskFull)), "{len} bytes: {refused:?}");
    }
    assert_eq!(cell.get(1, "before").await.expect("reads go on"), bytes(100));
    space(RESERVE).await;
    cell.put(0, "after", bytes(100)).await.expect("there is room again");
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disks_refuse_new_messages_and_let_consumers_empty_the_queue() {
    const RESERVE: u64 = DISK_RESERVE_BYTES + EXTENT_BYTES;
    let disks: Vec<_> = (0..3).map(|n| FaultyDisk::new(n, RESERVE)).collect();
    let cell = TestCell::start_on(|n, _| Arc::new(disks[n as usize - 1].clone())).await;
    let callers = [1; 3].map(|account| cell.caller(account));
    let request = async |n: usize| Sqs::new(cell.node(0), &callers[n], "sqs:*").await.expect("the cell has queues");
    let message = || vec![Ok((Content { body: "work".into(), ..Content::default() }, None))];
    request(0).await.create("jobs", &Vec::new(), &Vec::new()).await.expect("a new name");
    request(1).await.send("jobs", message()).await.expect("there is room");

    disks.iter().for_each(|disk| disk.set_space(RESERVE - 1));
    cell.nodes[0].hear().await;
    request(1).await.send("jobs", message()).await.expect("a retry gets the recorded outcome");
    let sqs = request(2).await;
    assert!(matches!(sqs.send("jobs", message()).await, Err(OpError::DiskFull)));
    let received = sqs.receive("jobs", 10, Some(0), None, Duration::ZERO).await.expect("receives continue");
    let handles = received.into_iter().map(|message| Ok(message.handle)).collect();
    assert!(matches!(sqs.delete("jobs", handles).await.as_deref(), Ok([Ok(())])));
    assert!(sqs.receive("jobs", 10, None, None, Duration::ZERO).await.expect("receives continue").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_one_disk_is_full_and_end_before_most_are() {
    const RESERVE: u64 = DISK_RESERVE_BYTES + EXTENT_BYTES;
    let disks: Vec<_> = (0..3).map(|n| FaultyDisk::new(n, RESERVE)).collect();
    let cell = TestCell::start_on(|n, _| Arc::new(disks[n as usize - 1].clone())).await;
    cell.bucket("bucket").await;
    for (full, is_refused) in [(1, false), (2, true), (0, false)] {
        for (n, disk) in disks.iter().enumerate() {
            disk.set_space(if n < full { RESERVE - 1 } else { RESERVE });
        }
        cell.nodes[2].hear().await;
        let put = cell.put(2, "k", bytes(100)).await.map(|_| ());
        assert_eq!(matches!(put, Err(OpError::DiskFull)), is_refused, "with {full} full: {put:?}");
        assert_eq!(put.is_ok(), !is_refused, "with {full} full: {put:?}");
    }
}

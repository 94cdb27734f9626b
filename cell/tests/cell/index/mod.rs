//! Tests of the index on three real replicas: commands take effect exactly once despite failures and wrong clocks, and
//! capacity limits are enforced exactly.

mod cluster;

use bulkhead_cell_index::{
    command::{Command, CommandResponse, DeleteObject, EtagMatch, Rejection, WriteCondition},
    index::RequestMetadata,
    record::BucketId,
};
use bulkhead_cell_limits::{BUCKETS_PER_ACCOUNT_MAX, OUTCOME_RETENTION_TICKS};
use bulkhead_index_testing::{START_TIME, create_bucket};
use bulkhead_model::{Timestamp, blueprint::Capacity};
use cluster::{Cluster, HOUR_MS, build_put_command, deadline};
use futures::future::join_all;

const LARGE_CAPACITY: Capacity = Capacity::storage_only(1 << 40, 1_000_000, 10);

async fn create_test_bucket(cluster: &Cluster, name: &str) -> BucketId {
    match cluster.run(1, None, create_bucket(name, 0, 1)).await {
        Ok(CommandResponse::BucketCreated { bucket }) => bucket,
        other => panic!("{other:?}"),
    }
}

fn if_absent() -> WriteCondition {
    WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) }
}

fn set_clock(cluster: &Cluster, node: u64, time: u64) {
    cluster.nodes[&node].env.clock.set_manual_time(Timestamp(time));
}

#[tokio::test(flavor = "multi_thread")]
async fn request_runs_once_despite_elections_restarts_and_clock_skew() {
    let mut cluster = Cluster::start_with_account(LARGE_CAPACITY).await;
    let bucket = create_test_bucket(&cluster, "b").await;
    let command = build_put_command(&cluster, bucket, "k", 1, 10, if_absent()).await;
    let first_outcome = cluster.run(1, Some(7), command.clone()).await;
    assert!(first_outcome.is_ok(), "{first_outcome:?}");

    // Two nodes' clocks jump by an hour, and all nodes write other objects. Neither the jumps nor the writes may expire
    // the recorded outcome of request 7.
    for (node, time) in [(1, START_TIME.0 + HOUR_MS), (2, START_TIME.0 - HOUR_MS), (3, START_TIME.0)] {
        set_clock(&cluster, node, time);
        for n in 0..8_u8 {
            let other_put =
                build_put_command(&cluster, bucket, &format!("o{node}-{n}"), n, 10, WriteCondition::default()).await;
            cluster
                .run(node, Some(u128::from(n) + 1_000 * u128::from(node)), other_put)
                .await
                .expect("the cell has free capacity");
        }

        assert_eq!(cluster.run(node, Some(7), command.clone()).await, first_outcome, "through node {node}");
    }

    // Kill the leader, then restart all nodes.
    let leader = cluster.leader().await;
    let stopped = cluster.kill(leader).await;
    let survivor = leader % 3 + 1;
    assert_eq!(cluster.run(survivor, Some(7), command.clone()).await, first_outcome, "under another leader");
    cluster.start_node(stopped).await;
    cluster.restart_all().await;

    for node in 1..=3 {
        assert_eq!(
            cluster.run(node, Some(7), command.clone()).await,
            first_outcome,
            "after a restart, through node {node}"
        );
    }

    assert_eq!(
        cluster.run(1, Some(8), command.clone()).await,
        Err(Rejection::PreconditionFailed),
        "a request with a new id must be executed"
    );

    // The recorded outcome expires only through `Tick` commands, which advance the index's logical clock. It is kept
    // for exactly `OUTCOME_RETENTION_TICKS` ticks, and the next one removes it.
    for previous_tick in 0..OUTCOME_RETENTION_TICKS {
        assert_eq!(cluster.run(2, Some(7), command.clone()).await, first_outcome, "in tick {previous_tick}");
        cluster.run(1, None, Command::Tick { previous_tick }).await.expect("a tick");
    }

    assert_eq!(cluster.run(2, Some(7), command.clone()).await, first_outcome);
    cluster.run(1, None, Command::Tick { previous_tick: OUTCOME_RETENTION_TICKS }).await.expect("a tick");
    assert_eq!(cluster.run(2, Some(7), command).await, Err(Rejection::PreconditionFailed));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn modification_times_are_monotonic_despite_clock_jumps() {
    let cluster = Cluster::start_with_account(LARGE_CAPACITY).await;
    let bucket = create_test_bucket(&cluster, "b").await;
    let mut last_modified = Timestamp(0);
    let mut etag_byte = 0;
    for jump_ms in [0, HOUR_MS, 0, 2 * HOUR_MS, HOUR_MS, 0] {
        for node in 1..=3 {
            set_clock(&cluster, node, START_TIME.0 - HOUR_MS + jump_ms * node);
            etag_byte += 1;
            let command = build_put_command(&cluster, bucket, "k", etag_byte, 10, WriteCondition::default()).await;
            let Ok(CommandResponse::ObjectPut { modified_at, .. }) = cluster.run(node, None, command).await else {
                panic!("the put must succeed")
            };
            assert!(modified_at >= last_modified, "{modified_at:?} after {last_modified:?}");
            last_modified = modified_at;

            for reading_node in cluster.nodes.values() {
                let view = reading_node.index.linearizable_view(deadline()).await.expect("a view");
                let object = view.object(bucket, "k").expect("readable").expect("there");
                assert_eq!((object.modified_at, object.etag.md5), (last_modified, [etag_byte; 16]));
            }
        }
    }

    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_unconfirmed_clock_does_not_set_cell_time() {
    let cluster = Cluster::start_with_account(LARGE_CAPACITY).await;
    let bucket = create_test_bucket(&cluster, "b").await;
    // The cell's time is the timestamp of the last applied command. Node 2 knows it only after applying that command,
    // so wait until the node has caught up.
    cluster.nodes[&2].index.linearizable_view(deadline()).await.expect("a view");
    set_clock(&cluster, 2, START_TIME.0 + 100 * HOUR_MS);
    cluster.nodes[&2].env.clock.mark_unconfirmed();

    let command = build_put_command(&cluster, bucket, "k", 1, 10, WriteCondition::default()).await;
    let result =
        cluster.nodes[&2].index.execute(RequestMetadata::default(), command, deadline()).await.expect("executed");
    assert!(matches!(result, Ok(CommandResponse::ObjectPut { modified_at: START_TIME, .. })), "{result:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_fill_cell_exactly_to_capacity() {
    let cluster = Cluster::start_with_account(Capacity::storage_only(1_000, 40, 1)).await;
    let bucket = create_test_bucket(&cluster, "b").await;
    let mut commands = Vec::new();
    for n in 0..120_u8 {
        commands.push(build_put_command(&cluster, bucket, &format!("k{n}"), n, 10, WriteCondition::default()).await);
    }

    let outcomes = join_all((1_u64..).zip(commands).map(|(n, command)| cluster.run(n % 3 + 1, None, command))).await;
    let success_count = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    assert_eq!(success_count, 40);
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Ok(_) | Err(Rejection::CellFull { .. }))), "{outcomes:?}");

    // 400 bytes are in use. An overwrite may grow its object up to the last free byte.
    let successful_put_index = outcomes.iter().position(Result::is_ok).expect("forty puts succeeded");
    let key = format!("k{successful_put_index}");
    let too_large = build_put_command(&cluster, bucket, &key, 9, 611, WriteCondition::default()).await;
    assert!(matches!(cluster.run(2, None, too_large).await, Err(Rejection::CellFull { used: 400, max: 1_000, .. })));

    let exact_fit = build_put_command(&cluster, bucket, &key, 9, 610, WriteCondition::default()).await;
    cluster.run(2, None, exact_fit).await.expect("replacing 10 bytes with 610 fills the cell exactly");
    let usage =
        cluster.nodes[&3].index.linearizable_view(deadline()).await.expect("a view").cell_usage().expect("readable");
    assert_eq!((usage.bytes, usage.objects), (1_000, 40));

    // Deleting works in a full cell, and frees space.
    let objects = vec![DeleteObject { key, ..DeleteObject::default() }];
    cluster
        .run(1, None, Command::DeleteObjects { bucket, objects, bypass_governance: false })
        .await
        .expect("a delete needs no free capacity");

    let new_put = build_put_command(&cluster, bucket, "again", 1, 610, WriteCondition::default()).await;
    cluster.run(3, None, new_put).await.expect("the delete has freed capacity");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_limit_is_exact_under_concurrent_creation() {
    let cluster = Cluster::start_with_account(LARGE_CAPACITY).await;
    let attempts = BUCKETS_PER_ACCOUNT_MAX + 30;
    let creations = (0..attempts).map(|n| (n % 3 + 1, create_bucket(&format!("bucket-{n}"), 0, 1)));
    let outcomes = join_all(creations.map(|(node, command)| cluster.run(node, None, command))).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count() as u64, BUCKETS_PER_ACCOUNT_MAX);
    let too_many_buckets = Rejection::TooManyBuckets { used: BUCKETS_PER_ACCOUNT_MAX, max: BUCKETS_PER_ACCOUNT_MAX };
    assert_eq!(outcomes.iter().filter(|outcome| **outcome == Err(too_many_buckets.clone())).count(), 30);
    cluster.stop().await;
}

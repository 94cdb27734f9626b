//! Tests of the guarantees of a group of three replicas, and of the failures that it survives.

use crate::cluster::{Cluster, KEYS_FAMILY, Node, TIMEOUT, append_command, deadline, now, put_command, read_value};
use bulkhead_model::NodeId;
use bulkhead_raft_store::{ProposeError, StateReader};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn view_on_any_node_includes_acknowledged_writes() {
    let cluster = Cluster::start_three_node_group(u64::MAX).await;
    // The value is so large that applying it takes longer than a read-index round, so a reader that did not wait would
    // return stale data.
    let padding = "x".repeat(512 << 10);
    for round in 0..30_u64 {
        let proposing_node = cluster.node(round % 3 + 1);
        let expected_value = format!("{round} {padding}");
        let outcome =
            proposing_node.replica.propose(put_command("k", &expected_value), deadline()).await.expect("proposed");
        assert_eq!(&outcome[..], b"put");

        let readers = cluster.nodes().map(|reader| async {
            let view = reader.replica.linearizable_view(deadline()).await.expect("a view");
            assert!(
                read_value(&view, "k").as_ref() == Some(&expected_value),
                "node {} is behind round {round}",
                reader.member.node
            );
        });

        futures::future::join_all(readers).await;
    }

    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_are_all_applied_once_and_in_one_order() {
    let cluster = Cluster::start_three_node_group(u64::MAX).await;
    let proposals = (0..300_u64).map(|i| {
        let node = cluster.node(i % 3 + 1);
        async move { node.replica.propose(append_command("list", &format!("{i},")), deadline()).await }
    });

    let outcomes = futures::future::join_all(proposals).await;
    // Each outcome is the length of the list before the append, so all differ.
    let mut lengths: Vec<String> = outcomes
        .into_iter()
        .map(|outcome| String::from_utf8(outcome.expect("proposed").to_vec()).expect("text"))
        .collect();

    lengths.sort();
    lengths.dedup();
    assert_eq!(lengths.len(), 300);

    let mut lists = Vec::new();
    for node in cluster.nodes() {
        let view = node.replica.linearizable_view(deadline()).await.expect("a view");
        lists.push(read_value(&view, "list").expect("the key exists"));
    }

    assert_eq!(lists[0].split_terminator(',').count(), 300);
    assert!(lists.iter().all(|list| *list == lists[0]), "the replicas differ");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forming_is_idempotent_and_rejects_different_members() {
    let cluster = Cluster::start_three_node_group(u64::MAX).await;
    let members = cluster.members();
    for node in cluster.nodes() {
        node.replica.form_group(&members).await.expect("the same members");
    }

    assert!(cluster.node(1).replica.form_group(&members[..1]).await.is_err());
    assert!(cluster.node(1).replica.form_group(&members[1..]).await.is_err(), "node 1 is not among the members");
    assert_eq!(cluster.node(2).replica.status().members, members);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_accepts_writes_and_killed_leader_catches_up() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    cluster.node(1).replica.propose(put_command("a", "1"), deadline()).await.expect("proposed");
    let leader = cluster.leader().await;
    let killed_at = now();
    let stopped = cluster.kill(leader).await;
    let survivor = cluster.nodes().next().expect("two are left").member.node;

    loop {
        match cluster.node(survivor.0).replica.propose(put_command("b", "2"), deadline()).await {
            Ok(_) => break,
            // The command was in flight when the leader died. Putting the same value again is harmless.
            Err(ProposeError::OutcomeUnknown(_)) => assert!(killed_at.elapsed() < TIMEOUT),
            Err(error) => panic!("the proposal should wait for the new leader: {error}"),
        }
        tokio::task::yield_now().await;
    }

    let restarted = cluster.start_node(stopped).await;
    assert!(cluster.node(restarted).replica.wait_ready(deadline()).await);
    let view = cluster.node(restarted).replica.linearizable_view(deadline()).await.expect("a view");
    assert_eq!((read_value(&view, "a"), read_value(&view, "b")), (Some("1".into()), Some("2".into())));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_restart_of_all_nodes() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    for i in 0..50 {
        cluster.node(1).replica.propose(put_command(&format!("k{i}"), "v"), deadline()).await.expect("proposed");
    }

    let mut stopped = Vec::new();
    for id in 1..=3 {
        stopped.push(cluster.kill(NodeId(id)).await);
    }
    for node in stopped {
        cluster.start_node(node).await;
    }

    for node in cluster.nodes() {
        assert!(node.replica.wait_ready(deadline()).await, "node {}", node.member.node);
        let view = node.replica.linearizable_view(deadline()).await.expect("a view");
        assert!((0..50).all(|i| read_value(&view, &format!("k{i}")).is_some()), "node {}", node.member.node);
    }

    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_far_behind_catches_up_from_a_checkpoint() {
    let mut cluster = Cluster::start_three_node_group(1 << 20).await;
    let leader = cluster.leader().await;
    let lagging_follower = cluster.nodes().map(|node| node.member.node).find(|id| *id != leader).expect("a follower");
    let stopped = cluster.kill(lagging_follower).await;
    let filler = "x".repeat(16 << 10);
    write_key_batches(cluster.node(leader.0), "", 20, &filler).await;
    cluster.wait_until("the log is purged", |cluster| is_log_purged(cluster.node(leader.0))).await;

    // Regardless of how much was written, a node keeps only the log of the last few checkpoints, one checkpoint, and no
    // incoming files.
    cluster
        .wait_until("the log is short", |cluster| {
            cluster.nodes().all(|node| dir_size_bytes(node, "log") < RETAINED_LOG_BYTES_MAX)
        })
        .await;

    for node in cluster.nodes() {
        let checkpoints = std::fs::read_dir(node.dir.path().join("checkpoints")).expect("readable").count();
        assert!(checkpoints <= 2, "{checkpoints} checkpoints; expected the current one and at most one in progress");
        assert_eq!(dir_size_bytes(node, "incoming"), 0);
    }

    let restarted = cluster.start_node(stopped).await;
    assert!(cluster.node(restarted).replica.wait_ready(deadline()).await);
    let view = cluster.node(restarted).replica.linearizable_view(deadline()).await.expect("a view");
    for key in ["0-0", "10-40", "19-79"] {
        assert_eq!(read_value(&view, key).map(|value| value.len()), Some(filler.len()), "{key}");
    }

    assert!(
        cluster.node(restarted).dir.path().join("state/g-0000000002").exists(),
        "the follower should have installed a checkpoint"
    );

    let mut cursor = view.cursor(KEYS_FAMILY);
    cursor.seek(b"").expect("readable");
    let mut count = 0;
    while cursor.entry().is_some() {
        count += 1;
        cursor.advance().expect("readable");
    }

    assert_eq!(count, 20 * 80);
    cluster.stop().await;
}

/// Writes 80 keys per round, named `{prefix}{round}-{i}`, each with `value`. 20 rounds write more entries than the log
/// retains after a checkpoint, and trigger many checkpoints.
pub async fn write_key_batches(node: &Node, prefix: &str, rounds: u64, value: &str) {
    for round in 0..rounds {
        let batch =
            (0..80).map(|i| node.replica.propose(put_command(&format!("{prefix}{round}-{i}"), value), deadline()));
        for outcome in futures::future::join_all(batch).await {
            outcome.expect("proposed");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_slightly_behind_catches_up_from_the_log() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let lagging_follower = cluster.nodes().map(|node| node.member.node).find(|id| *id != leader).expect("a follower");
    let stopped = cluster.kill(lagging_follower).await;
    let node = cluster.node(leader.0);

    for batch in 0..5 {
        let proposals = (0..100).map(|i| node.replica.propose(put_command(&format!("{batch}-{i}"), "v"), deadline()));
        for outcome in futures::future::join_all(proposals).await {
            outcome.expect("proposed");
        }
    }

    let restarted = cluster.start_node(stopped).await;
    assert!(cluster.node(restarted).replica.wait_ready(deadline()).await);
    let view = cluster.node(restarted).replica.linearizable_view(deadline()).await.expect("a view");
    assert!((0..5).all(|batch| read_value(&view, &format!("{batch}-99")).is_some()));
    assert!(
        cluster.node(restarted).dir.path().join("state/g-0000000001").exists(),
        "the follower should not have installed a checkpoint"
    );
    cluster.stop().await;
}

/// The upper bound on the size of the log: the retained entries of four checkpoint intervals, the current interval, and
/// a partly used file at each end.
const RETAINED_LOG_BYTES_MAX: u64 = 8 << 20;

/// Returns the total size of the files directly in one of a node's directories.
pub fn dir_size_bytes(node: &Node, dir: &str) -> u64 {
    let files = std::fs::read_dir(node.dir.path().join(dir)).into_iter().flatten().flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// Returns whether the first file of the log was deleted, which requires a checkpoint.
pub fn is_log_purged(node: &Node) -> bool {
    let files = std::fs::read_dir(node.dir.path().join("log")).into_iter().flatten().flatten();
    let first = files.map(|file| file.file_name()).filter(|name| name.to_string_lossy().ends_with(".wal")).min();
    first.is_some_and(|name| name != "r-00_000_000_000_000_000_000.wal")
}

#[tokio::test(flavor = "multi_thread")]
async fn command_above_the_log_entry_size_limit_is_rejected() {
    let cluster = Cluster::start_three_node_group(u64::MAX).await;
    let oversized_command = bytes::Bytes::from(vec![0; bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX + 1]);
    let result = cluster.node(1).replica.propose(oversized_command, deadline()).await;
    assert!(matches!(result, Err(ProposeError::TooLarge { .. })));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_quorum_fails_reads_and_writes() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    cluster.kill(NodeId(2)).await;
    cluster.kill(NodeId(3)).await;
    let short_deadline = now() + Duration::from_millis(1500);
    let survivor = cluster.node(1);
    assert!(survivor.replica.linearizable_view(short_deadline).await.is_err());
    assert!(survivor.replica.propose(put_command("k", "v"), short_deadline).await.is_err());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reports_why_consensus_stopped() {
    let (cluster, leader) = Cluster::start_with_leader().await;
    let replica = &cluster.node(leader.0).replica;
    let failing_proposal = replica.propose("broken".into(), deadline());
    let (reason, outcome) =
        tokio::join!(tokio::time::timeout(TIMEOUT, replica.wait_for_fatal_error()), failing_proposal);
    assert!(outcome.is_err(), "{outcome:?}");

    let reason = reason.expect("consensus stops in time");
    assert!(reason.contains("a read failed"), "{reason}");
    cluster.stop().await;
}

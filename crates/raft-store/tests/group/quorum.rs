//! Tests that, without a majority, requests to the remaining member fail long before their deadline.

use crate::cluster::{Cluster, TIMEOUT, deadline, now, put_command, read_value};
use bulkhead_model::NodeId;
use bulkhead_raft_store::ProposeError;

/// Returns the two members other than `node`.
fn other_nodes(node: NodeId) -> [NodeId; 2] {
    [NodeId(node.0 % 3 + 1), NodeId((node.0 + 1) % 3 + 1)]
}

/// Asserts that writes and reads on the last remaining member fail quickly, both before and after it has detected the
/// loss of the quorum.
async fn assert_requests_fail_fast(cluster: &Cluster, survivor: NodeId) {
    let replica = &cluster.node(survivor.0).replica;
    let started_at = now();
    let (write_result, read_result) =
        tokio::join!(replica.propose(put_command("k", "lost"), deadline()), replica.linearizable_view(deadline()));
    assert!(
        matches!(write_result, Err(ProposeError::OutcomeUnknown(_) | ProposeError::NotExecuted(_))),
        "{write_result:?}"
    );
    assert!(read_result.is_err(), "a read without a majority may be stale");
    assert!(replica.is_quorum_lost());

    let later_result = replica.propose(put_command("k", "never sent"), deadline()).await;
    assert!(matches!(later_result, Err(ProposeError::NotExecuted(_))), "{later_result:?}");
    assert!(started_at.elapsed() < TIMEOUT / 3, "{:?}", started_at.elapsed());
}

/// Checks that requests succeed after the members are back, and that the rejected command was never executed.
async fn assert_serves_again(cluster: Cluster, survivor: NodeId) {
    let replica = &cluster.node(survivor.0).replica;
    cluster.wait_until("the majority is noticed", |_| !replica.is_quorum_lost()).await;
    let view = replica.linearizable_view(deadline()).await.expect("there is a leader again");
    assert_ne!(read_value(&view, "k"), Some("never sent".into()));
    replica.propose(put_command("k", "after"), deadline()).await.expect("there is a leader again");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_hung_followers_fails_requests_fast() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    let survivor = cluster.leader().await;
    let [follower, other] = other_nodes(survivor);
    let hung = [cluster.hang(follower).await, cluster.hang(other).await];
    assert_requests_fail_fast(&cluster, survivor).await;
    for (stopped, listener) in hung {
        drop(listener);
        cluster.start_node(stopped).await;
    }
    assert_serves_again(cluster, survivor).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stepping_down_elects_another_leader() {
    let (cluster, leader) = Cluster::start_with_leader().await;
    cluster.node(leader.0).replica.step_down().await;
    cluster
        .wait_until("another node leads", |cluster| {
            other_nodes(leader).iter().any(|id| cluster.node(id.0).replica.is_leader())
        })
        .await;

    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_remaining_follower_fails_requests_fast() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let [survivor, other] = other_nodes(leader);
    let stopped_nodes = [cluster.kill(leader).await, cluster.kill(other).await];
    assert_requests_fail_fast(&cluster, survivor).await;
    for stopped in stopped_nodes {
        cluster.start_node(stopped).await;
    }
    assert_serves_again(cluster, survivor).await;
}

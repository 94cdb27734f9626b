//! Tests with a hung member, which accepts connections but never responds.

use crate::cluster::{Cluster, deadline, now, put_command, read_value};
use bulkhead_model::NodeId;
use std::time::Duration;

/// The maximum duration of a request that does not depend on a response from the hung member.
const LATENCY_MAX: Duration = Duration::from_millis(1_500);

#[tokio::test(flavor = "multi_thread")]
async fn hung_follower_does_not_delay_requests() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let hung_follower = NodeId(leader.0 % 3 + 1);
    let healthy_follower = NodeId((leader.0 + 1) % 3 + 1);
    let (stopped, listener) = cluster.hang(hung_follower).await;

    for round in 0..50_u64 {
        let node = cluster.node(if round % 2 == 0 { leader.0 } else { healthy_follower.0 });
        let started_at = now();
        node.replica.propose(put_command("k", &round.to_string()), deadline()).await.expect("two nodes are up");
        let view = node.replica.linearizable_view(deadline()).await.expect("two nodes are up");
        assert_eq!(read_value(&view, "k"), Some(round.to_string()));
        assert!(started_at.elapsed() < LATENCY_MAX, "round {round} took {:?}", started_at.elapsed());
    }

    drop(listener);
    let restarted = cluster.start_node(stopped).await;
    assert!(cluster.node(restarted).replica.wait_ready(deadline()).await, "the node catches up after it restarts");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_leader_delays_reads_by_one_election_only() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    cluster.node(1).replica.propose(put_command("k", "v"), deadline()).await.expect("proposed");
    let leader = cluster.leader().await;
    let (_stopped, _listener) = cluster.hang(leader).await;
    let started_at = now();
    let survivor = cluster.node(leader.0 % 3 + 1);
    let view = survivor.replica.linearizable_view(deadline()).await.expect("two nodes are up");
    assert_eq!(read_value(&view, "k"), Some("v".into()));
    assert!(started_at.elapsed() < Duration::from_secs(6), "{:?}", started_at.elapsed());

    for _ in 0..20 {
        let started_at = now();
        survivor.replica.linearizable_view(deadline()).await.expect("a new leader was elected");
        survivor.replica.propose(put_command("k", "w"), deadline()).await.expect("a new leader was elected");
        assert!(started_at.elapsed() < LATENCY_MAX, "{:?}", started_at.elapsed());
    }

    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_followers_loses_its_lease() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let has_lease = |cluster: &Cluster, node: NodeId| cluster.node(node.0).replica.has_leader_lease();
    cluster.wait_until("the leader is followed", |cluster| has_lease(cluster, leader)).await;

    let follower = NodeId(leader.0 % 3 + 1);
    let other_follower = NodeId((leader.0 + 1) % 3 + 1);
    assert!(!has_lease(&cluster, follower) && !has_lease(&cluster, other_follower));

    let _hung_follower = cluster.hang(follower).await;
    let _other_hung_follower = cluster.hang(other_follower).await;
    cluster.wait_until("the leader no longer holds the lead", |cluster| !has_lease(cluster, leader)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_loses_lease_on_transfer_even_if_it_misses_the_election() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let successor = NodeId(leader.0 % 3 + 1);
    let has_lease = |cluster: &Cluster, node: NodeId| cluster.node(node.0).replica.has_leader_lease();
    cluster.wait_until("the leader is followed", |cluster| has_lease(cluster, leader)).await;
    cluster.block_incoming(leader).await;
    cluster.node(leader.0).replica.transfer_leader(successor).await.expect("the transfer is requested");

    // The old leader recently had a majority, and receives no calls, so it cannot learn that a new leader was elected.
    cluster.wait_until("the next one holds the lead", |cluster| has_lease(cluster, successor)).await;
    assert!(!has_lease(&cluster, leader), "two nodes hold the leader lease");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_and_follower_detect_loss_and_return_of_quorum() {
    for is_survivor_leader in [true, false] {
        let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
        cluster
            .wait_until("all have a majority", |cluster| cluster.nodes().all(|node| !node.replica.is_quorum_lost()))
            .await;

        let leader = cluster.leader().await;
        let survivor = if is_survivor_leader { leader } else { NodeId(leader.0 % 3 + 1) };
        let mut stopped = Vec::new();
        for id in (1..=3).map(NodeId).filter(|id| *id != survivor) {
            stopped.push(cluster.kill(id).await);
        }

        cluster.wait_until("it is cut off", |cluster| cluster.node(survivor.0).replica.is_quorum_lost()).await;
        cluster.start_node(stopped.remove(0)).await;
        cluster
            .wait_until("two are enough", |cluster| cluster.nodes().all(|node| !node.replica.is_quorum_lost()))
            .await;
        cluster.stop().await;
    }
}

//! A member hangs: connections to it are accepted, and nothing is answered.

use crate::cluster::{Cluster, deadline, now, put, value};
use bulkhead_model::NodeId;
use std::time::Duration;

/// The most that a request may take if it does not need the hung member.
const MUCH: Duration = Duration::from_millis(1_500);

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_hangs_costs_no_request_its_patience() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    let leader = cluster.leader().await;
    let hung = NodeId(leader.0 % 3 + 1);
    let other = NodeId((leader.0 + 1) % 3 + 1);
    let (down, silent) = cluster.hang(hung).await;
    for round in 0..50_u64 {
        let node = cluster.node(if round % 2 == 0 { leader.0 } else { other.0 });
        let begun = now();
        node.replica.propose(put("k", &round.to_string()), deadline()).await.expect("two nodes are up");
        let view = node.replica.view(deadline()).await.expect("two nodes are up");
        assert_eq!(value(&view, "k"), Some(round.to_string()));
        assert!(begun.elapsed() < MUCH, "round {round} took {:?}", begun.elapsed());
    }
    drop(silent);
    let back = cluster.start(down).await;
    assert!(cluster.node(back).replica.wait_ready(deadline()).await, "it catches up once it goes on");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_hangs_costs_readers_an_election_and_no_more() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    cluster.node(1).replica.propose(put("k", "v"), deadline()).await.expect("proposed");
    let leader = cluster.leader().await;
    let (_down, _silent) = cluster.hang(leader).await;
    let begun = now();
    let survivor = cluster.node(leader.0 % 3 + 1);
    let view = survivor.replica.view(deadline()).await.expect("two nodes are up");
    assert_eq!(value(&view, "k"), Some("v".into()));
    assert!(begun.elapsed() < Duration::from_secs(6), "{:?}", begun.elapsed());
    for _ in 0..20 {
        let begun = now();
        survivor.replica.view(deadline()).await.expect("a leader is there");
        survivor.replica.propose(put("k", "w"), deadline()).await.expect("a leader is there");
        assert!(begun.elapsed() < MUCH, "{:?}", begun.elapsed());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_nobody_follows_does_not_hold_the_lead() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    let leader = cluster.leader().await;
    let holds = |cluster: &Cluster, node: NodeId| cluster.node(node.0).replica.holds_lead();
    cluster.until("the leader is followed", |cluster| holds(cluster, leader)).await;
    let one = NodeId(leader.0 % 3 + 1);
    let other = NodeId((leader.0 + 1) % 3 + 1);
    assert!(!holds(&cluster, one) && !holds(&cluster, other));
    let _first = cluster.hang(one).await;
    let _second = cluster.hang(other).await;
    cluster.until("the leader no longer holds the lead", |cluster| !holds(cluster, leader)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_hands_over_does_not_hold_the_lead_though_it_never_hears_of_the_next() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    let leader = cluster.leader().await;
    let next = NodeId(leader.0 % 3 + 1);
    let holds = |cluster: &Cluster, node: NodeId| cluster.node(node.0).replica.holds_lead();
    cluster.until("the leader is followed", |cluster| holds(cluster, leader)).await;
    cluster.deafen(leader).await;
    cluster.node(leader.0).replica.transfer_leader(next).await.expect("asked");
    // The old leader had a majority until now, and does not know that this has ended.
    cluster.until("the next one holds the lead", |cluster| holds(cluster, next)).await;
    assert!(!holds(&cluster, leader), "two hold the lead");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_majority_is_gone_knows_it_whether_it_led_or_followed_and_knows_when_it_is_back() {
    for survivor_leads in [true, false] {
        let mut cluster = Cluster::formed(u64::MAX).await;
        cluster.until("all have a majority", |cluster| cluster.nodes().all(|node| !node.replica.lacks_quorum())).await;
        let leader = cluster.leader().await;
        let survivor = if survivor_leads { leader } else { NodeId(leader.0 % 3 + 1) };
        let mut down = Vec::new();
        for id in (1..=3).map(NodeId).filter(|id| *id != survivor) {
            down.push(cluster.kill(id).await);
        }
        cluster.until("it is cut off", |cluster| cluster.node(survivor.0).replica.lacks_quorum()).await;
        cluster.start(down.remove(0)).await;
        cluster.until("two are enough", |cluster| cluster.nodes().all(|node| !node.replica.lacks_quorum())).await;
        cluster.stop().await;
    }
}

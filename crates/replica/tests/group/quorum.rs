//! Without a majority, requests to the remaining member fail long before their deadline.

use crate::cluster::{Cluster, TIMEOUT, deadline, now, put, value};
use bulkhead_model::NodeId;
use bulkhead_replica::ProposeError;

/// The members without one of them.
fn others(of: NodeId) -> [NodeId; 2] {
    [NodeId(of.0 % 3 + 1), NodeId((of.0 + 1) % 3 + 1)]
}

/// Proposes and reads on the last member, at once and again after it has noticed that the quorum is lost.
async fn is_told_soon(cluster: &Cluster, last: NodeId) {
    let replica = &cluster.node(last.0).replica;
    let begun = now();
    let (written, read) = tokio::join!(replica.propose(put("k", "lost"), deadline()), replica.view(deadline()));
    assert!(matches!(written, Err(ProposeError::Unknown(_) | ProposeError::NotExecuted(_))), "{written:?}");
    assert!(read.is_err(), "a read without a majority may be stale");
    assert!(replica.lacks_quorum());
    let later = replica.propose(put("k", "never sent"), deadline()).await;
    assert!(matches!(later, Err(ProposeError::NotExecuted(_))), "{later:?}");
    assert!(begun.elapsed() < TIMEOUT / 3, "{:?}", begun.elapsed());
}

/// Requests succeed after the members are back, and the refused command was never executed.
async fn is_whole_again(cluster: Cluster, last: NodeId) {
    let replica = &cluster.node(last.0).replica;
    cluster.until("the majority is noticed", |_| !replica.lacks_quorum()).await;
    let view = replica.view(deadline()).await.expect("there is a leader again");
    assert_ne!(value(&view, "k"), Some("never sent".into()));
    replica.propose(put("k", "after"), deadline()).await.expect("there is a leader again");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_followers_hang_keeps_nobody_waiting() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    let last = cluster.leader().await;
    let [one, other] = others(last);
    let hung = [cluster.hang(one).await, cluster.hang(other).await];
    is_told_soon(&cluster, last).await;
    for (down, silent) in hung {
        drop(silent);
        cluster.start(down).await;
    }
    is_whole_again(cluster, last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_steps_down_is_followed_by_another_while_it_still_runs() {
    let cluster = Cluster::formed(u64::MAX).await;
    let leader = cluster.leader().await;
    cluster.node(leader.0).replica.step_down().await;
    cluster
        .until("another node leads", |cluster| others(leader).iter().any(|id| cluster.node(id.0).replica.is_leader()))
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_left_alone_keeps_nobody_waiting() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    let leader = cluster.leader().await;
    let [last, other] = others(leader);
    let gone = [cluster.kill(leader).await, cluster.kill(other).await];
    is_told_soon(&cluster, last).await;
    for down in gone {
        cluster.start(down).await;
    }
    is_whole_again(cluster, last).await;
}

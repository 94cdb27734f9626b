//! Tests of a Raft group with only one node.

use crate::cluster::{Cluster, NEWER_FORMAT, deadline, put_command, read_value};
use bulkhead_model::NodeId;
use bulkhead_raft_store::Replica;
use std::net::SocketAddr;

fn recorded_addresses(replica: &Replica) -> Vec<SocketAddr> {
    replica.status().members.iter().map(|member| member.peer_address).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn prepared_sole_node_is_ready_in_the_newest_format_at_its_new_address() {
    let mut cluster = Cluster::empty(u64::MAX);
    cluster.add_node(1).await;
    let replica = cluster.node(1).replica.clone();
    let old_address = cluster.node(1).member.peer_address;
    replica.prepare_sole_node(old_address).await.expect("an unformed group is left alone");
    replica.form_group(&cluster.members()).await.expect("formed");
    replica.prepare_sole_node(old_address).await.expect("prepared");
    assert!(replica.status().is_ready);
    replica.propose(put_command("k", "v"), deadline()).await.expect("committed");
    drop(replica);

    let mut stopped_node = cluster.kill(NodeId(1)).await;
    stopped_node.newest_format = NEWER_FORMAT;
    cluster.start_node(stopped_node).await;

    let replica = &cluster.node(1).replica;
    let new_address = SocketAddr::from(([127, 0, 0, 1], 1));
    replica.prepare_sole_node(new_address).await.expect("prepared");
    assert_eq!((replica.status().is_ready, replica.format_version()), (true, NEWER_FORMAT));
    assert_eq!(read_value(&replica.local_view(), "k"), Some("v".into()));
    cluster.wait_until("the address is reported", |_| recorded_addresses(replica) == [new_address]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_peers_keeps_its_recorded_address() {
    let cluster = Cluster::start_three_node_group(u64::MAX).await;
    let replica = &cluster.node(cluster.leader().await.0).replica;
    let addresses = recorded_addresses(replica);
    replica.prepare_sole_node(SocketAddr::from(([127, 0, 0, 1], 1))).await.expect("nothing is to be done");
    replica.propose(put_command("k", "v"), deadline()).await.expect("committed");
    assert_eq!(recorded_addresses(replica), addresses);
    cluster.stop().await;
}

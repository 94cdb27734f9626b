//! Flipped bits in the state of a node.

use crate::{
    cluster::{Cluster, KEYS, Node, TIMEOUT, deadline, put, value},
    promises::{is_purged, write_much},
};
use bulkhead_model::NodeId;
use bulkhead_replica::Reader as _;
use std::{fs, os::unix::fs::FileExt as _, path::Path};

const MIB: u64 = 1 << 20;

fn precious() -> String {
    "precious".repeat(2_000)
}

/// A group in which every node has flushed the value of the key `precious`.
async fn filled() -> Cluster {
    let cluster = Cluster::formed(MIB).await;
    for command in [put("precious", &precious()), put("other", "intact")] {
        cluster.node(1).replica.propose(command, deadline()).await.expect("written");
    }
    for node in cluster.nodes() {
        node.replica.view(deadline()).await.expect("a view");
        node.replica.flush_state().expect("flushed");
    }
    cluster
}

/// Changes one byte of `text` in each file of the state whose name contains `name`.
fn corrupt(dir: &Path, name: &str, text: &[u8]) {
    let generation = fs::read_to_string(dir.join("state/CURRENT")).expect("readable");
    let mut changed = 0;
    for entry in fs::read_dir(dir.join("state").join(generation)).expect("listed") {
        let entry = entry.expect("listed");
        if entry.file_name().to_string_lossy().contains(name)
            && let Some(offset) =
                fs::read(entry.path()).unwrap_or_default().windows(text.len()).take(1 << 16).position(|at| at == text)
        {
            let file = fs::File::options().write(true).open(entry.path()).expect("writable");
            file.write_all_at(b"!", offset as u64).expect("written");
            changed += 1;
        }
    }
    assert!(changed > 0, "no file contains the text");
}

fn corrupt_value(node: &Node) {
    corrupt(node.dir.path(), ".blob", b"preciousprecious");
}

fn corrupt_and_read(node: &Node) {
    corrupt_value(node);
    assert!(node.replica.local_view().get(KEYS, b"precious").is_err());
    assert!(node.replica.damage().is_some());
}

async fn restart_on_request(cluster: &mut Cluster, id: NodeId) {
    tokio::time::timeout(TIMEOUT, cluster.node(id.0).replica.ended()).await.expect("the node asks for a restart");
    let down = cluster.kill(id).await;
    cluster.start(down).await;
}

async fn assert_intact(cluster: &Cluster) {
    for node in cluster.nodes() {
        let view = node.replica.view(deadline()).await.expect("a view");
        assert!(value(&view, "precious") == Some(precious()), "node {}", node.member.node);
        assert_eq!(node.replica.damage(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_checkpoint_is_not_installed_and_its_sender_is_rebuilt() {
    let mut cluster = filled().await;
    let leader = cluster.leader().await;
    write_much(cluster.node(leader.0), "", 20, &"x".repeat(16 << 10)).await;
    cluster.until("the logs are purged", |cluster| cluster.nodes().all(is_purged)).await;

    let leader = cluster.leader().await;
    corrupt_value(cluster.node(leader.0));
    cluster.add(4).await;
    cluster.node(leader.0).replica.add_learner(&cluster.node(4).member).await.expect("added");

    restart_on_request(&mut cluster, leader).await;
    assert!(cluster.node(4).replica.wait_ready(deadline()).await);
    assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_nodes_are_rebuilt_from_the_third() {
    let mut cluster = filled().await;
    corrupt_and_read(cluster.node(1));
    // Node 2 does not know of its damage until it provides a copy.
    corrupt_value(cluster.node(2));
    let third = cluster.kill(NodeId(3)).await;
    let first = cluster.kill(NodeId(1)).await;
    cluster.start(first).await;
    assert!(cluster.node(1).replica.damage().is_some(), "the damage is remembered, and the damaged copy is rejected");
    assert_eq!(value(&cluster.node(1).replica.local_view(), "other").as_deref(), Some("intact"));
    cluster.until("node 2 is scrubbed", |cluster| cluster.node(2).replica.damage().is_some()).await;

    cluster.start(third).await;
    let first = cluster.kill(NodeId(1)).await;
    cluster.start(first).await;
    restart_on_request(&mut cluster, NodeId(2)).await;
    assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_does_not_open_is_rebuilt_despite_uncommitted_entries() {
    let mut cluster = filled().await;
    let leader = cluster.leader().await;
    let mut followers = Vec::new();
    for id in (1..=3).filter(|id| *id != leader.0) {
        followers.push(cluster.kill(NodeId(id)).await);
    }
    let proposals = (0..20).map(|_| cluster.node(leader.0).replica.propose(put("other", "uncommitted"), deadline()));
    assert!(futures::future::join_all(proposals).await.iter().all(Result::is_err));
    let down = cluster.kill(leader).await;

    for follower in followers {
        cluster.start(follower).await;
    }
    let successor = cluster.leader().await;
    cluster.node(successor.0).replica.propose(put("later", "committed"), deadline()).await.expect("written");
    corrupt(down.dir.path(), "MANIFEST", b"BytewiseComparator");
    cluster.start(down).await;

    assert_intact(&cluster).await;
    let view = cluster.node(leader.0).replica.local_view();
    assert_eq!(value(&view, "other").as_deref(), Some("intact"));
    assert_eq!(value(&view, "later").as_deref(), Some("committed"));
    drop(view);
    cluster.stop().await;
}

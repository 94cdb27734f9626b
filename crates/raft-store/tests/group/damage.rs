//! Tests of the detection and repair of corruption in a node's stored state.

use crate::{
    cluster::{Cluster, KEYS_FAMILY, Node, TIMEOUT, deadline, put_command, read_value},
    guarantees::{is_log_purged, write_key_batches},
};
use bulkhead_model::NodeId;
use bulkhead_raft_store::StateReader as _;
use std::{fs, os::unix::fs::FileExt as _, path::Path};

const MIB: u64 = 1 << 20;

fn large_value() -> String {
    "precious".repeat(2_000)
}

/// Returns a group in which every node has flushed [`large_value`] under the key `precious`.
async fn cluster_with_flushed_value() -> Cluster {
    let cluster = Cluster::start_three_node_group(MIB).await;
    for command in [put_command("precious", &large_value()), put_command("other", "intact")] {
        cluster.node(1).replica.propose(command, deadline()).await.expect("written");
    }

    for node in cluster.nodes() {
        node.replica.linearizable_view(deadline()).await.expect("a view");
        node.replica.flush_state().expect("flushed");
    }
    cluster
}

/// Changes one byte of `text` in each file of the state whose name contains `name_fragment`.
fn corrupt_state_files(dir: &Path, name_fragment: &str, text: &[u8]) {
    let generation = fs::read_to_string(dir.join("state/CURRENT")).expect("readable");
    let mut changed_files = 0;
    for entry in fs::read_dir(dir.join("state").join(generation)).expect("listed") {
        let entry = entry.expect("listed");
        if entry.file_name().to_string_lossy().contains(name_fragment)
            && let Some(offset) = fs::read(entry.path())
                .unwrap_or_default()
                .windows(text.len())
                .take(1 << 16)
                .position(|window| window == text)
        {
            let file = fs::File::options().write(true).open(entry.path()).expect("writable");
            file.write_all_at(b"!", offset as u64).expect("written");
            changed_files += 1;
        }
    }

    assert!(changed_files > 0, "no file contains the text");
}

fn corrupt_value(node: &Node) {
    corrupt_state_files(node.dir.path(), ".blob", b"preciousprecious");
}

fn corrupt_and_detect_by_reading(node: &Node) {
    corrupt_value(node);
    assert!(node.replica.local_view().get(KEYS_FAMILY, b"precious").is_err());
    assert!(node.replica.damage_reason().is_some());
}

async fn restart_when_rebuild_is_needed(cluster: &mut Cluster, id: NodeId) {
    tokio::time::timeout(TIMEOUT, cluster.node(id.0).replica.wait_for_fatal_error())
        .await
        .expect("the node asks for a restart");
    let stopped = cluster.kill(id).await;
    cluster.start_node(stopped).await;
}

async fn assert_intact(cluster: &Cluster) {
    for node in cluster.nodes() {
        let view = node.replica.linearizable_view(deadline()).await.expect("a view");
        assert!(read_value(&view, "precious") == Some(large_value()), "node {}", node.member.node);
        assert_eq!(node.replica.damage_reason(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_checkpoint_is_not_installed_and_its_sender_is_rebuilt() {
    let mut cluster = cluster_with_flushed_value().await;
    let leader = cluster.leader().await;
    write_key_batches(cluster.node(leader.0), "", 20, &"x".repeat(16 << 10)).await;
    cluster.wait_until("the logs are purged", |cluster| cluster.nodes().all(is_log_purged)).await;

    let leader = cluster.leader().await;
    corrupt_value(cluster.node(leader.0));
    cluster.add_node(4).await;
    cluster.node(leader.0).replica.add_learner(&cluster.node(4).member).await.expect("added");

    restart_when_rebuild_is_needed(&mut cluster, leader).await;
    assert!(cluster.node(4).replica.wait_ready(deadline()).await);
    assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_nodes_are_rebuilt_from_the_third() {
    let mut cluster = cluster_with_flushed_value().await;
    corrupt_and_detect_by_reading(cluster.node(1));
    // Node 2 does not detect its corruption until another node downloads its state, which starts a scrub.
    corrupt_value(cluster.node(2));

    let stopped_node_3 = cluster.kill(NodeId(3)).await;
    let stopped_node_1 = cluster.kill(NodeId(1)).await;
    cluster.start_node(stopped_node_1).await;
    assert!(
        cluster.node(1).replica.damage_reason().is_some(),
        "node 1 is still marked as damaged, and has rejected node 2's damaged copy"
    );
    assert_eq!(read_value(&cluster.node(1).replica.local_view(), "other").as_deref(), Some("intact"));
    cluster.wait_until("node 2 is scrubbed", |cluster| cluster.node(2).replica.damage_reason().is_some()).await;

    cluster.start_node(stopped_node_3).await;
    let stopped_node_1 = cluster.kill(NodeId(1)).await;
    cluster.start_node(stopped_node_1).await;
    restart_when_rebuild_is_needed(&mut cluster, NodeId(2)).await;
    assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_does_not_open_is_rebuilt_despite_uncommitted_entries() {
    let mut cluster = cluster_with_flushed_value().await;
    let leader = cluster.leader().await;
    let mut followers = Vec::new();
    for id in (1..=3).filter(|id| *id != leader.0) {
        followers.push(cluster.kill(NodeId(id)).await);
    }

    let proposals =
        (0..20).map(|_| cluster.node(leader.0).replica.propose(put_command("other", "uncommitted"), deadline()));
    assert!(futures::future::join_all(proposals).await.iter().all(Result::is_err));
    let stopped = cluster.kill(leader).await;

    for follower in followers {
        cluster.start_node(follower).await;
    }
    let successor = cluster.leader().await;
    cluster.node(successor.0).replica.propose(put_command("later", "committed"), deadline()).await.expect("written");
    corrupt_state_files(stopped.dir.path(), "MANIFEST", b"BytewiseComparator");
    cluster.start_node(stopped).await;

    assert_intact(&cluster).await;
    let view = cluster.node(leader.0).replica.local_view();
    assert_eq!(read_value(&view, "other").as_deref(), Some("intact"));
    assert_eq!(read_value(&view, "later").as_deref(), Some("committed"));
    drop(view);
    cluster.stop().await;
}

//! Tests of upgrading a Raft group node by node. No member may receive a command in a format that it cannot read.

use crate::cluster::{Cluster, NEWER_FORMAT, deadline, put_command_in_newer_format, read_value};
use bulkhead_model::NodeId;
use bulkhead_raft_store::{
    ApplyOutput, ProposeError, StateColumnFamily, StateMachine, StateReader, StoreError,
    unreplicated::UnreplicatedStore,
};
use bytes::Bytes;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn newer_format_is_rejected_until_every_member_reads_it() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    for id in 1..=3 {
        for node in cluster.nodes() {
            let result = node.replica.propose(put_command_in_newer_format("k", "v"), deadline()).await;
            assert!(matches!(result, Err(ProposeError::NotExecuted(_))), "{result:?} with {id} nodes to upgrade");
        }
        let mut stopped_node = cluster.kill(NodeId(id)).await;
        stopped_node.newest_format = NEWER_FORMAT;
        cluster.start_node(stopped_node).await;
        assert!(cluster.node(id).replica.wait_ready(deadline()).await);
    }

    cluster
        .wait_until("the version is raised", |cluster| {
            cluster.nodes().all(|n| n.replica.format_version() == NEWER_FORMAT)
        })
        .await;

    cluster
        .node(1)
        .replica
        .propose(put_command_in_newer_format("k", "v"), deadline())
        .await
        .expect("every member reads it");
    let view = cluster.node(2).replica.linearizable_view(deadline()).await.expect("a view");
    assert_eq!(read_value(&view, "k"), Some("v".into()));

    // An older build can neither open the node's data nor join the group.
    let mut stopped_node = cluster.kill(NodeId(3)).await;
    stopped_node.newest_format = 1;
    cluster.assert_open_fails(&stopped_node, "format version 2").await;
    stopped_node.newest_format = NEWER_FORMAT;
    cluster.start_node(stopped_node).await;

    let leader = cluster.leader().await;
    let old_build_node = cluster.add_node(4).await;
    let member = cluster.node(old_build_node).member.clone();
    let result = cluster.node(leader.0).replica.add_learner(&member).await;
    assert!(result.is_err_and(|error| error.to_string().contains("reads formats up to 1")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_different_builds_exchange_status_reports() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    let mut stopped_node = cluster.kill(NodeId(1)).await;
    stopped_node.newest_format = NEWER_FORMAT;
    cluster.start_node(stopped_node).await;
    cluster.wait_until("node 1 hears older nodes", |cluster| cluster.node(1).received_node_ids() == [2, 3]).await;
    cluster.wait_until("node 2 hears both", |cluster| cluster.node(2).received_node_ids() == [1, 3]).await;

    let has_peer_clocks =
        cluster.node(1).replica.watch_peer_clocks().wait_for(|peer_clocks| peer_clocks.len() == 2).await.is_ok();
    assert!(has_peer_clocks, "older nodes also report their clocks");
    cluster.stop().await;
}

/// A state machine in which each command returns the format version that was in force when it was applied.
struct VersionReportingMachine;

impl StateMachine for VersionReportingMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        &[]
    }

    fn newest_format(&self) -> u8 {
        2
    }

    fn apply(&self, _: &dyn StateReader, _: &[u8]) -> Result<ApplyOutput, StoreError> {
        Ok(ApplyOutput::default())
    }

    fn apply_at_version(&self, version: u8, _: &dyn StateReader, _: &[u8]) -> Result<ApplyOutput, StoreError> {
        Ok(ApplyOutput { mutations: Vec::new(), outcome: vec![version].into() })
    }
}

#[test]
fn raised_format_version_applies_to_later_entries_and_survives_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let open_and_apply = |batch: Vec<Bytes>| {
        let store = UnreplicatedStore::open(
            dir.path(),
            Arc::new(VersionReportingMachine),
            1 << 20,
            Default::default(),
            u64::MAX,
        );
        store.expect("opens").apply(batch).expect("applied").concat()
    };

    assert_eq!(open_and_apply(vec!["a".into(), UnreplicatedStore::raise_version_command(2), "b".into()]), [1, 2]);
    assert_eq!(open_and_apply(vec!["c".into()]), [2]);
}

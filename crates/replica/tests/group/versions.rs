//! Upgrades a group node by node: no member receives a command in a format that it cannot read.

use crate::cluster::{Cluster, NEWER, deadline, put_newer, value};
use bulkhead_model::NodeId;
use bulkhead_replica::{Applied, Family, Machine, ProposeError, Reader, StoreError, unreplicated::Unreplicated};
use bytes::Bytes;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_a_newer_format_is_refused_until_every_member_reads_it() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    for id in 1..=3 {
        for node in cluster.nodes() {
            let proposed = node.replica.propose(put_newer("k", "v"), deadline()).await;
            assert!(matches!(proposed, Err(ProposeError::NotExecuted(_))), "{proposed:?} with {id} nodes to upgrade");
        }
        let mut down = cluster.kill(NodeId(id)).await;
        down.newest = NEWER;
        cluster.start(down).await;
        assert!(cluster.node(id).replica.wait_ready(deadline()).await);
    }
    cluster.until("the version is raised", |cluster| cluster.nodes().all(|n| n.replica.version() == NEWER)).await;
    cluster.node(1).replica.propose(put_newer("k", "v"), deadline()).await.expect("every member reads it");
    let view = cluster.node(2).replica.view(deadline()).await.expect("a view");
    assert_eq!(value(&view, "k"), Some("v".into()));

    // An older build can neither open the node's data nor join the group.
    let mut down = cluster.kill(NodeId(3)).await;
    down.newest = 1;
    cluster.refuses_to_open(&down, "format version 2").await;
    down.newest = NEWER;
    cluster.start(down).await;
    let leader = cluster.leader().await;
    let older = cluster.add(4).await;
    let member = cluster.node(older).member.clone();
    let refused = cluster.node(leader.0).replica.add_learner(&member).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("reads formats up to 1")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_a_build_without_reports_is_asked_and_answered_as_before() {
    let mut cluster = Cluster::formed(u64::MAX).await;
    let mut down = cluster.kill(NodeId(1)).await;
    down.newest = NEWER;
    cluster.start(down).await;
    cluster.until("node 1 hears older nodes", |cluster| cluster.node(1).heard() == [2, 3]).await;
    cluster.until("node 2 hears both", |cluster| cluster.node(2).heard() == [1, 3]).await;
    let clocks = cluster.node(1).replica.clocks().wait_for(|clocks| clocks.len() == 2).await.is_ok();
    assert!(clocks, "they tell it the time too");
    assert_eq!(cluster.node(1).asked_alone().await, (http::StatusCode::OK, vec![1].into()));
    cluster.stop().await;
}

/// Each command returns the version at which it was applied.
struct ReportsVersion;

impl Machine for ReportsVersion {
    fn families(&self) -> &'static [Family] {
        &[]
    }

    fn newest_format(&self) -> u8 {
        2
    }

    fn apply(&self, _: &dyn Reader, _: &[u8]) -> Result<Applied, StoreError> {
        Ok(Applied::default())
    }

    fn apply_at_version(&self, version: u8, _: &dyn Reader, _: &[u8]) -> Result<Applied, StoreError> {
        Ok(Applied { mutations: Vec::new(), outcome: vec![version].into() })
    }
}

#[test]
fn commands_see_a_new_version_from_its_entry_on_regardless_of_batches_and_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let apply = |batch: Vec<Bytes>| {
        let state = Unreplicated::open(dir.path(), Arc::new(ReportsVersion), 1 << 20, Default::default(), u64::MAX);
        state.expect("opens").apply(batch).expect("applied").concat()
    };
    assert_eq!(apply(vec!["a".into(), Unreplicated::raise_version(2), "b".into()]), [1, 2]);
    assert_eq!(apply(vec!["c".into()]), [2]);
}

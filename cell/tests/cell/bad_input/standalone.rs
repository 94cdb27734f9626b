//! Tests the node of a standalone cell on real files.

use super::{
    client::TestRequest,
    cluster::{Cluster, node_config},
};
use bulkhead_cell::{
    node::{Node, StartError},
    redundancy::RedundancyError,
};
use bulkhead_service::{Env, telemetry::Metrics};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_node_keeps_its_objects_across_a_restart_with_other_ports() {
    let objects = [("/bucket/inline", vec![1_u8; 100]), ("/bucket/chunks", vec![2; 3 << 19])];
    let mut cluster = Cluster::start_standalone().await;
    let client = cluster.client(0);
    assert_eq!(client.send(TestRequest::new("PUT", "/bucket")).await.status, 200);
    for (path, body) in &objects {
        assert_eq!(client.send(TestRequest::new("PUT", path).body(body.clone())).await.status, 200);
    }

    let node = cluster.restart_standalone().await;
    assert!(node.replica().status().is_ready, "the node has not waited for an election timeout");
    tokio::time::timeout(Duration::from_secs(60), node.wait_until_ready()).await.expect("the node becomes ready");
    for (path, body) in &objects {
        assert!(cluster.client(0).send(TestRequest::new("GET", path)).await.body == *body, "{path}");
    }

    let ordinary_config = node_config(cluster.data_dir.path(), 1, "az-a", cluster.s3_addresses[0]);
    let result = Node::start(ordinary_config, Env::system(), Metrics::without_global_recorder()).await;
    assert!(matches!(result, Err(StartError::Redundancy(RedundancyError::WasStandalone { .. }))));
}

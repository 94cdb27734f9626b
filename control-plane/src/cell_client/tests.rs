//! Tests of the order in which nodes are asked.

use super::*;
use bulkhead_model::NodeId;

#[test]
fn the_node_that_answered_last_is_asked_first() {
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let node = |number: u16| {
        let az = "az-a".parse().expect("a label");
        let admin = at(number);
        CellNode { node: NodeId(u64::from(number)), az, s3: at(9), admin, peer: at(9) }
    };
    let order = |answered| {
        let nodes = answered_first(vec![node(1), node(2), node(3)], answered);
        nodes.iter().map(|node| node.node.0).collect::<Vec<_>>()
    };
    assert_eq!(order(None), [1, 2, 3]);
    assert_eq!(order(Some(at(2))), [2, 1, 3]);
    assert_eq!(order(Some(at(7))), [1, 2, 3], "it was replaced");
}

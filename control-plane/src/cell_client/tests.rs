//! Tests of the order in which nodes are called.

use super::*;
use bulkhead_model::NodeId;

#[test]
fn most_recent_responder_is_called_first() {
    let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let node = |number: u16| {
        let az = "az-a".parse().expect("a valid AZ name");
        let admin = address(number);
        CellNode { node: NodeId(u64::from(number)), az, s3: address(9), admin, peer: address(9) }
    };

    let call_order = |last_responder| {
        let nodes = last_responder_first(vec![node(1), node(2), node(3)], last_responder);
        nodes.iter().map(|node| node.node.0).collect::<Vec<_>>()
    };

    assert_eq!(call_order(None), [1, 2, 3]);
    assert_eq!(call_order(Some(address(2))), [2, 1, 3]);
    assert_eq!(call_order(Some(address(7))), [1, 2, 3], "the last responder is no longer a member");
}

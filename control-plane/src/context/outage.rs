//! Pure rules that decide from the nodes' reports whether a cell is serving requests.
//!
//! A node serves requests only while it can reach a majority of the cell's voters, so a cell can be down even though
//! some of its processes are running.

use bulkhead_model::{CellId, NodeId};

/// The result of querying a node for its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeReport {
    Serving,
    WaitingFor(Vec<String>),
    /// The node cannot be queried, because a TLS certificate was rejected.
    TlsRejected(String),
    Unreachable,
}

/// Returns the reason why the cell is not serving requests, or `None` if any node is serving.
pub fn outage_reason(cell: &CellId, nodes: &[(NodeId, NodeReport)]) -> Option<String> {
    if nodes.iter().any(|(_, report)| *report == NodeReport::Serving) {
        return None;
    }

    let unreachable_nodes: Vec<_> = unreachable_nodes(nodes).map(|node| format!("{cell}-{node}")).collect();
    let unreachable_nodes = match &unreachable_nodes[..] {
        [] => None,
        [node] => Some(format!("node {node} does not answer")),
        names => Some(format!("nodes {} do not answer", names.join(", "))),
    };

    let node_reasons = nodes.iter().filter_map(|(node, report)| match report {
        NodeReport::WaitingFor(conditions) => {
            Some(format!("node {cell}-{node} is waiting for {}", conditions.join(", ")))
        }
        NodeReport::TlsRejected(reason) => Some(format!("cannot query node {cell}-{node}: {reason}")),
        NodeReport::Serving | NodeReport::Unreachable => None,
    });

    Some(unreachable_nodes.into_iter().chain(node_reasons).collect::<Vec<_>>().join("; "))
}

/// Returns the nodes that did not respond.
pub fn unreachable_nodes(nodes: &[(NodeId, NodeReport)]) -> impl Iterator<Item = NodeId> + '_ {
    nodes.iter().filter(|(_, report)| *report == NodeReport::Unreachable).map(|(node, _)| *node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_without_serving_node_is_down_with_reason_for_each_node() {
        let cell: CellId = "c1".parse().expect("a valid name");
        let nodes = |reports: [NodeReport; 3]| (1..).map(NodeId).zip(reports).collect::<Vec<_>>();
        let waiting = || NodeReport::WaitingFor(vec!["a majority".into()]);
        assert_eq!(outage_reason(&cell, &nodes([NodeReport::Unreachable, NodeReport::Serving, waiting()])), None);

        let reason = outage_reason(&cell, &nodes([waiting(), NodeReport::Unreachable, NodeReport::Unreachable]));
        assert_eq!(reason.as_deref(), Some("nodes c1-2, c1-3 do not answer; node c1-1 is waiting for a majority"));
        let reason = outage_reason(&cell, &nodes([waiting(), waiting(), NodeReport::Unreachable]));
        let expected =
            "node c1-3 does not answer; node c1-1 is waiting for a majority; node c1-2 is waiting for a majority";
        assert_eq!(reason.as_deref(), Some(expected));

        let with_tls_rejection =
            nodes([NodeReport::TlsRejected("it expired".into()), NodeReport::Unreachable, NodeReport::Unreachable]);
        assert_eq!(
            outage_reason(&cell, &with_tls_rejection).as_deref(),
            Some("nodes c1-2, c1-3 do not answer; cannot query node c1-1: it expired")
        );
        assert_eq!(
            unreachable_nodes(&with_tls_rejection).count(),
            2,
            "node 1 is running, so it does not count as unreachable"
        );
    }
}

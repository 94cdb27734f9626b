//! Decides from the nodes' reports whether a cell is serving requests. Pure.
//!
//! A node serves requests only while it can reach a majority, so a cell can be down even though some of its processes are running.

use bulkhead_model::{CellId, NodeId};

/// A node's answer about its own state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeReport {
    Serves,
    WaitsFor(Vec<String>),
    /// The node cannot be asked, because a certificate was refused.
    Untrusted(String),
    Nothing,
}

/// Why the cell serves no requests; `None` while any node serves.
pub fn why(cell: &CellId, nodes: &[(NodeId, NodeReport)]) -> Option<String> {
    if nodes.iter().any(|(_, said)| *said == NodeReport::Serves) {
        return None;
    }
    let silent: Vec<_> = silent(nodes).map(|node| format!("{cell}-{node}")).collect();
    let silent = match &silent[..] {
        [] => None,
        [one] => Some(format!("node {one} does not answer")),
        several => Some(format!("nodes {} do not answer", several.join(", "))),
    };
    let waiting = nodes.iter().filter_map(|(node, said)| match said {
        NodeReport::WaitsFor(what) => Some(format!("node {cell}-{node} is waiting for {}", what.join(", "))),
        NodeReport::Untrusted(why) => Some(format!("cannot query node {cell}-{node}: {why}")),
        NodeReport::Serves | NodeReport::Nothing => None,
    });
    Some(silent.into_iter().chain(waiting).collect::<Vec<_>>().join("; "))
}

/// Nodes that did not answer.
pub fn silent(nodes: &[(NodeId, NodeReport)]) -> impl Iterator<Item = NodeId> + '_ {
    nodes.iter().filter(|(_, said)| *said == NodeReport::Nothing).map(|(node, _)| *node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_down_when_none_of_its_nodes_serves_and_says_what_each_lacks() {
        let cell: CellId = "c1".parse().expect("a label");
        let nodes = |said: [NodeReport; 3]| (1..).map(NodeId).zip(said).collect::<Vec<_>>();
        let waits = || NodeReport::WaitsFor(vec!["a majority".into()]);
        assert_eq!(why(&cell, &nodes([NodeReport::Nothing, NodeReport::Serves, waits()])), None);
        let one_left = why(&cell, &nodes([waits(), NodeReport::Nothing, NodeReport::Nothing]));
        assert_eq!(one_left.as_deref(), Some("nodes c1-2, c1-3 do not answer; node c1-1 is waiting for a majority"));
        let starting = why(&cell, &nodes([waits(), waits(), NodeReport::Nothing]));
        let expected =
            "node c1-3 does not answer; node c1-1 is waiting for a majority; node c1-2 is waiting for a majority";
        assert_eq!(starting.as_deref(), Some(expected));
        let untrusted = nodes([NodeReport::Untrusted("it expired".into()), NodeReport::Nothing, NodeReport::Nothing]);
        assert_eq!(
            why(&cell, &untrusted).as_deref(),
            Some("nodes c1-2, c1-3 do not answer; cannot query node c1-1: it expired")
        );
        assert_eq!(silent(&untrusted).count(), 2, "starting node 1 again would not help");
    }
}

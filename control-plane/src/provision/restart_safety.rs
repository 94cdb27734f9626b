//! Decides whether a process may stop now. Drains, restarts after a configuration change, rollouts and rollbacks all
//! use this check. Performs no I/O.

use super::rollout_provisioner::{Process, ProcessGroup};
use crate::directory::{record::Cell, rules::cell};
use bulkhead_hosting::protocol::node_name;
use bulkhead_model::CellId;

/// The condition that must be met before a process may stop. Its text follows the words "waiting for".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StopBlocker {
    #[error("the other nodes of the control plane to be ready")]
    Voters,
    #[error("another router to be ready")]
    Router,
    #[error("node {0} to be ready")]
    Node(String),
    #[error("the other AZs of cell {0} to repair their missing data")]
    MissingData(CellId),
}

/// Returns what prevents `process` from stopping, or `None` if it may stop.
///
/// `group` has the known processes of its group, except control plane nodes that do not vote. `cell` is the cell of a
/// node. A voter or node that is not in `group`, for example because its host was removed, counts as down.
pub fn find_stop_blocker(
    process: &Process,
    group: &[Process],
    cell: Option<&Cell>,
    voter_count: usize,
) -> Option<StopBlocker> {
    let peers = || group.iter().filter(|peer| peer.name != process.name);
    match &process.group {
        // A worker's jobs can resume later.
        ProcessGroup::Workers => None,
        // A single voter has no peer to wait for. Of two voters, neither may stop, because one is not a majority.
        ProcessGroup::ControlPlane => {
            let ready_count = peers().filter(|peer| peer.is_serving()).count();
            (voter_count > 1 && ready_count < (voter_count - 1).max(2)).then_some(StopBlocker::Voters)
        }
        ProcessGroup::Routers => {
            let is_last = peers().next().is_some() && !peers().any(Process::is_serving);
            (process.is_ready && is_last).then_some(StopBlocker::Router)
        }
        ProcessGroup::Cell(id) => {
            let nodes = &cell.filter(|cell| is_in_service(cell))?.nodes;
            let own_az = nodes.iter().find(|node| node.node == process.node_id).map(|node| &node.az);

            nodes.iter().filter(|node| Some(&node.az) != own_az).find_map(|node| {
                match peers().find(|peer| peer.node_id == node.node && peer.is_serving()) {
                    Some(peer) => (!peer.has_all_chunk_replicas).then(|| StopBlocker::MissingData(id.clone())),
                    None => Some(StopBlocker::Node(node_name(id, node.node))),
                }
            })
        }
    }
}

/// Whether a cell has been stamped and should be running. Only such a cell needs its nodes to stay available.
pub fn is_in_service(cell: &Cell) -> bool {
    cell::should_run(&cell.state) && !cell::is_being_stamped(&cell.state)
}

/// Describes the work on a cell that a restart must not interrupt, if any. The text follows the words "waiting for".
pub fn blocking_work(id: &CellId, cell: &Cell) -> Option<String> {
    if cell::is_being_stamped(&cell.state) {
        return Some(format!("cell {id} to be certified"));
    }
    (cell.replacement.is_some() && is_in_service(cell)).then(|| format!("a node replacement in cell {id} to finish"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::apply::tests::serving_hosts;
    use bulkhead_api::CellState;
    use bulkhead_model::NodeId;

    fn serving_processes(group: &ProcessGroup, count: u64) -> Vec<Process> {
        let process = |n| Process {
            is_ready: true,
            is_expected_down: false,
            has_all_chunk_replicas: true,
            ..Process::without_report(format!("p{n}"), group.clone(), NodeId(n), ([127, 0, 0, 1], 1).into(), None)
        };
        (1..=count).map(process).collect()
    }

    #[test]
    fn voter_stops_only_if_all_other_voters_are_known_and_ready() {
        for (known, voters, may_stop) in [(1, 1, true), (2, 2, false), (2, 3, false), (3, 3, true), (4, 5, false)] {
            let group = serving_processes(&ProcessGroup::ControlPlane, known);
            assert_eq!(find_stop_blocker(&group[0], &group, None, voters).is_none(), may_stop, "{known} of {voters}");
        }
    }

    #[test]
    fn last_serving_router_stops_only_if_it_is_the_only_router() {
        let mut group = serving_processes(&ProcessGroup::Routers, 3);
        group[1].is_ready = false;
        assert_eq!(find_stop_blocker(&group[0], &group, None, 1), None);

        group[2].is_expected_down = true;
        assert_eq!(find_stop_blocker(&group[0], &group, None, 1), Some(StopBlocker::Router));
        assert_eq!(find_stop_blocker(&group[0], &group[..1], None, 1), None);
    }

    #[test]
    fn node_waits_for_the_other_azs_of_a_cell_in_service() {
        let id: CellId = "c1".parse().expect("a valid name");
        let mut cell = serving_hosts().1;
        let mut group = serving_processes(&ProcessGroup::Cell(id.clone()), 3);
        let blocker = |group: &[Process], cell: &Cell| find_stop_blocker(&group[0], group, Some(cell), 1);
        assert_eq!(blocker(&group, &cell), None);
        assert_eq!(blocker(&group[..2], &cell), Some(StopBlocker::Node("c1-3".into())));

        group[1].has_all_chunk_replicas = false;
        assert_eq!(blocker(&group, &cell), Some(StopBlocker::MissingData(id)));

        cell.nodes[1].az = cell.nodes[0].az.clone();
        assert_eq!(blocker(&group, &cell), None, "the cell tolerates the loss of a whole AZ");

        cell.state = CellState::Failed { reason: "too slow".into() };
        assert_eq!(blocker(&group[..1], &cell), None);
    }
}

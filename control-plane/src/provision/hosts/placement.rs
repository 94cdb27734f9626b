//! Chooses the host, disks and ports of a new node. Performs no I/O.

use super::rules::ObservedHost;
use crate::{
    directory::record::hosts::{DesiredState, HostRecord, MaintenanceState},
    limits::EXCLUSION_REASONS_LISTED_MAX,
};
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    allocation::{Allocations, NodeAllocation, NodeKind, SpareResources, is_node_of},
    hardware,
    protocol::ports,
};
use bulkhead_model::{Az, Blueprint, CellId, NodeId, text};
use std::net::SocketAddr;

/// A host together with the resources that its nodes have reserved.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub host: ObservedHost,
    pub allocations: Allocations,
    /// Whether another host is taking over from this one.
    pub is_being_replaced: bool,
}

/// The requirements of the nodes that are to be placed.
#[derive(Debug, Clone, Copy)]
pub struct NodeRequest<'a> {
    pub cell: &'a CellId,
    pub blueprint: &'a Blueprint,
    pub kind: NodeKind<'a>,
    /// The disk that held the index of the node that is being replaced.
    pub old_index_disk: Option<&'a str>,
}

/// The host of a new node. Without an allocation, the node has the whole host.
pub type Placement<'h> = (&'h Candidate, Option<NodeAllocation>);

impl Candidate {
    /// Allocates resources for a node, or returns why the host cannot take it.
    pub fn allocate(&self, request: NodeRequest<'_>) -> Result<NodeAllocation, String> {
        let record = &self.host.record;
        let report = self.host.report.as_ref().ok_or("is not reporting")?;
        if record.is_standalone() {
            return Err("is a standalone server".into());
        }
        if self.is_being_replaced {
            return Err("is being replaced".into());
        }
        if record.maintenance_state != MaintenanceState::None {
            return Err("is being drained or restarted".into());
        }
        if let Some(node) = report.nodes.iter().find(|node| record.placed_node(&node.cell, node.node.node).is_none()) {
            return Err(format!("has node {}, which the directory does not list", node.name()));
        }

        allocate_ports(record, NodeId(0)).ok_or("has no ports left")?;
        let mut spare = SpareResources::of(&record.machine, report, &self.allocations, request.kind);
        // Keep the old node's layout, so that all nodes of a replaced host fit on an equal machine.
        spare.avoids_first_disk =
            request.old_index_disk.zip(report.disks.first()).is_some_and(|(old, first)| old != first.path);
        spare.allocate(request.blueprint)
    }

    /// Whether the host has no nodes, and is large enough for a node that has it to itself.
    pub fn is_free_for(&self, blueprint: &Blueprint) -> bool {
        let ObservedHost { record, report, .. } = &self.host;
        let is_large_enough = |report| hardware::too_small_reason(&record.machine, report, blueprint).is_none();
        record.nodes.is_empty() && report.as_ref().is_some_and(is_large_enough)
    }

    /// Whether a data disk of another node of the cell has been moved to this host.
    fn has_disk_of(&self, cell: &CellId) -> bool {
        let disks = self.host.report.iter().flat_map(|report| &report.disks);
        disks.flat_map(|disk| &disk.nodes).any(|node| is_node_of(node, cell))
    }
}

/// Chooses `count` hosts in an AZ. Prefers hosts that have disks of the cell, then hosts with few nodes, and then hosts
/// that have no other role.
///
/// # Errors
/// Fails if there are fewer than `count`. The message explains why each of the other hosts does not fit.
pub fn choose_hosts<'h>(
    candidates: &'h [Candidate],
    az: &Az,
    request: NodeRequest<'_>,
    count: usize,
) -> Result<Vec<Placement<'h>>, String> {
    let mut placements = Vec::new();
    let mut reasons = Vec::new();
    for candidate in candidates.iter().filter(|candidate| candidate.host.record.az == *az) {
        let result = match candidate.host.record.nodes.iter().find(|other| other.node_ref.cell == *request.cell) {
            Some(other) => Err(format!("has node {}", other.node_ref.name())),
            None => candidate.allocate(request),
        };
        match result {
            Ok(allocation) => placements.push((candidate, Some(allocation))),
            Err(reason) => reasons.push(format!("{} {reason}", candidate.host.name)),
        }
    }

    if placements.len() < count {
        reasons.truncate(EXCLUSION_REASONS_LISTED_MAX);
        let reasons_text = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join("; ")) };
        return Err(format!(
            "{az} has {} with enough room but needs {count}{reasons_text}; mount more disks, add a host with `bulkhead \
             host invite --az {az}`, or create a smaller blueprint with `bulkhead blueprint fit`",
            text::format_count(placements.len(), "host")
        ));
    }

    placements.sort_by_key(|(candidate, _)| {
        let record = &candidate.host.record;
        let roles = (record.control_plane_node_id.is_some(), record.runs_router);
        (!candidate.has_disk_of(request.cell), record.nodes.len(), roles, candidate.host.name.clone())
    });
    placements.truncate(count);
    Ok(placements)
}

/// Chooses the ports of a cell's endpoint on `hosts`, or `None` if all are taken. `related_cells` are the cell itself
/// and the cell that it replaces. A successor gets the ports of its predecessor, and opens them when that is retired.
pub fn choose_endpoint_slot(all: &[Candidate], hosts: &[&Candidate], related_cells: &[&CellId]) -> Option<u8> {
    let is_related = |node: &str| related_cells.iter().any(|cell| is_node_of(node, cell));
    let is_free = |slot: &u8| {
        let mut allocations = hosts.iter().flat_map(|candidate| &candidate.allocations);
        allocations.all(|(node, allocation)| is_related(node) || allocation.endpoint_slot != Some(*slot))
    };

    let allocations = all.iter().flat_map(|candidate| &candidate.allocations);
    let related_slots = allocations.filter(|(node, _)| is_related(node)).filter_map(|(_, other)| other.endpoint_slot);
    related_slots.chain(0..ports::ENDPOINT_SLOTS).find(is_free)
}

/// Returns the addresses for a new node on a host, or `None` if the host's running nodes use all the ports.
pub fn allocate_ports(host: &HostRecord, node: NodeId) -> Option<CellNode> {
    let nodes_on = |port| host.nodes.iter().filter(move |placed_node| placed_node.node_ref.node.s3.port() == port);
    let is_taken = |port| nodes_on(port).any(|placed_node| placed_node.desired == DesiredState::Run);

    // The control plane keeps sending requests to a stopped node's address, so prefer ports that no earlier node used.
    let port_sets = (0..ports::NODE_PORT_SETS).map(ports::of_node);
    let ports = port_sets.filter(|[s3, ..]| !is_taken(*s3)).min_by_key(|[s3, ..]| nodes_on(*s3).count())?;
    let [s3, admin, peer] = ports.map(|port| SocketAddr::new(host.address, port));
    Some(CellNode { node, az: host.az.clone(), s3, admin, peer })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{hosts::apply::tests::serving_hosts, machine::tests::cell_id, provision::blueprints::built_in};
    use bulkhead_hosting::protocol::DiskReport;

    /// Returns three large hosts of one AZ. The first two run a node of c1.
    fn candidates() -> Vec<Candidate> {
        let mut hosts = serving_hosts().0;
        hosts[2].record.nodes.clear();
        let az = hosts[0].record.az.clone();
        let to_candidate = |mut host: ObservedHost| {
            let report = host.report.as_mut().expect("serving");
            report.disks = vec![DiskReport { free_bytes: 9 << 40, total_bytes: 9 << 40, ..DiskReport::default() }];
            host.record.az = az.clone();

            let allocation = NodeAllocation { endpoint_slot: Some(0), ..NodeAllocation::default() };
            let allocations =
                host.record.nodes_desired_to_run().map(|node| (node.name(), allocation.clone())).collect();
            Candidate { host, allocations, is_being_replaced: false }
        };
        hosts.into_iter().map(to_candidate).collect()
    }

    fn choose(candidates: &[Candidate], id: &str, count: usize) -> Result<Vec<String>, String> {
        let blueprint = Blueprint::parse(built_in("small").expect("built in")).expect("valid");
        let request =
            NodeRequest { cell: &cell_id(id), blueprint: &blueprint, kind: NodeKind::Permanent, old_index_disk: None };
        let placements = choose_hosts(candidates, &candidates[0].host.record.az, request, count)?;
        Ok(placements.iter().map(|(candidate, _)| candidate.host.name.to_string()).collect())
    }

    #[test]
    fn empty_host_is_preferred_and_nodes_of_one_cell_never_share_a_host() {
        assert_eq!(choose(&candidates(), "c2", 2), Ok(vec!["h3".into(), "h1".into()]));
        assert!(choose(&candidates(), "c1", 2).is_err_and(|reason| reason.contains("h1 has node c1-1")));
    }

    #[test]
    fn only_a_successor_gets_the_endpoint_ports_of_another_cell() {
        let all = candidates();
        assert_eq!(choose_endpoint_slot(&all, &[&all[0], &all[2]], &[&cell_id("c2")]), Some(1));
        assert_eq!(choose_endpoint_slot(&all, &[&all[0], &all[2]], &[&cell_id("c2"), &cell_id("c1")]), Some(0));
        assert_eq!(choose_endpoint_slot(&all, &[&all[2]], &[&cell_id("c2")]), Some(0));
    }
}

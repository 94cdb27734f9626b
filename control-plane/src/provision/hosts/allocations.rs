//! Determines which resources of each host its nodes have reserved, and whether another cell would fit.

use super::{
    HostProvisioner,
    placement::{Candidate, NodeRequest, choose_hosts},
    rules::ObservedHost,
};
use crate::{
    directory::{read, record::placement::CellPurpose},
    provision::ProvisionError,
};
use bulkhead_hosting::{
    allocation::{Allocations, DiskShare, NodeAllocation},
    protocol::{HostReport, NodeRef, node_name},
};
use bulkhead_model::{Blueprint, CellId};
use bulkhead_raft_store::{StateReader, StoreError};

impl HostProvisioner {
    /// Returns the resources that are reserved on a host.
    pub fn allocations(&self, view: &dyn StateReader, host: &ObservedHost) -> Result<Allocations, StoreError> {
        let mut allocations = Allocations::new();
        let report = host.report.as_ref();
        for node in host.record.nodes.iter().map(|placed_node| &placed_node.node_ref) {
            let reported = report.and_then(|report| report.allocations.get(&node.name()).cloned());
            let allocation = match read::placement::allocation(view, node)?.or(reported) {
                Some(allocation) => allocation,
                None => self.infer_allocation(view, node, report)?,
            };
            allocations.insert(node.name(), allocation);
        }

        // A node also has the disks that were added to it later, and those that were moved here from its lost host.
        for disk in report.iter().flat_map(|report| &report.disks) {
            for node in &disk.nodes {
                if allocations.contains_key(node) || is_member_of_cell(view, node)? {
                    let allocation = allocations.entry(node.clone()).or_default();
                    if allocation.share_of(&disk.path).is_none() {
                        allocation.disks.push(DiskShare { path: disk.path.clone(), bytes: None });
                    }
                }
            }
        }

        Ok(allocations)
    }

    /// Returns the allocation of a node that was given a whole host. It has the first disk and the disks that it uses.
    fn infer_allocation(
        &self,
        view: &dyn StateReader,
        node: &NodeRef,
        report: Option<&HostReport>,
    ) -> Result<NodeAllocation, StoreError> {
        let disks = report.iter().flat_map(|report| &report.disks).enumerate();
        let used_disks = disks.filter(|(position, disk)| *position == 0 || disk.nodes.contains(&node.name()));
        let paths: Vec<_> = used_disks.map(|(_, disk)| disk.path.clone()).collect();

        match self.blueprint_of(view, &node.cell) {
            Ok(Some(blueprint)) => Ok(NodeAllocation::on_disks(&blueprint, paths)),
            Err(ProvisionError::Store(error)) => Err(error),
            // The node's needs are unknown, so nothing on its disks is spare.
            Ok(None) | Err(_) => Ok(NodeAllocation {
                disks: paths.into_iter().map(|path| DiskShare { path, bytes: None }).collect(),
                memory_bytes: 0,
                endpoint_slot: Some(0),
            }),
        }
    }

    /// Returns the blueprint of a cell, or `None` if the cell does not exist.
    pub(super) fn blueprint_of(
        &self,
        view: &dyn StateReader,
        id: &CellId,
    ) -> Result<Option<Blueprint>, ProvisionError> {
        let Some(cell) = read::cell(view, id)? else { return Ok(None) };
        Ok(Some(match read::blueprint(view, &cell.blueprint_hash)? {
            Some(record) => Blueprint::parse(&record.text)?,
            None => self.blueprints.for_cell(id, &cell.blueprint, &cell.blueprint_hash)?,
        }))
    }

    pub(super) fn candidates(&self) -> Result<Vec<Candidate>, StoreError> {
        let view = self.directory.local_view();
        let replacements = read::hosts::running_replacements(&view)?;
        let to_candidate = |host: ObservedHost| {
            let is_being_replaced = replacements.iter().any(|(old, _)| *old == host.name);
            Ok(Candidate { allocations: self.allocations(&view, &host)?, is_being_replaced, host })
        };
        self.observed_hosts(&view)?.into_iter().map(to_candidate).collect()
    }

    /// Returns why the hosts have no room for a new cell, or `None` if they have. Reserves nothing.
    pub fn no_room_reason(
        &self,
        cell: &CellId,
        blueprint: &Blueprint,
        purpose: Option<&CellPurpose>,
    ) -> Result<Option<String>, StoreError> {
        let candidates = self.candidates()?;
        let kind = CellPurpose::node_kind(purpose);
        let request = NodeRequest { cell, blueprint, kind, old_index_disk: None };
        let count = blueprint.topology.nodes_per_az as usize;
        Ok(blueprint.topology.azs.iter().find_map(|az| choose_hosts(&candidates, az, request, count).err()))
    }
}

/// Returns whether a cell currently has a node with this name.
fn is_member_of_cell(view: &dyn StateReader, name: &str) -> Result<bool, StoreError> {
    let Some(id) = name.rsplit_once('-').and_then(|(cell, _)| cell.parse::<CellId>().ok()) else { return Ok(false) };
    Ok(read::cell(view, &id)?.is_some_and(|cell| cell.nodes.iter().any(|node| node_name(&id, node.node) == name)))
}

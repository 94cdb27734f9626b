//! Provisions cell nodes on hosts (servers that have joined the fleet). Each step of a cell's lifecycle sets the
//! desired state of nodes in the directory, and the agent on each host carries it out.

use super::{
    HostProvisioner,
    maintenance::is_process_ready,
    placement::{Candidate, NodeRequest, Placement, allocate_ports, choose_endpoint_slot, choose_hosts},
    rules::ObservedHost,
};
use crate::{
    directory::{
        DirectoryError,
        command::placement::PlacementCommand,
        read,
        record::{
            disaster_recovery::UnsentWritesState,
            hosts::{DesiredState, HostRecord, MaintenanceState, PlacedNode},
            placement::CellPurpose,
        },
    },
    limits::STAMPING_STEP_TIMEOUT,
    provision::{
        ProvisionError,
        nodes::{CellRef, NodeProvisioner, Progress},
    },
};
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    allocation::{DiskShare, NodeAllocation, NodeKind, is_node_of},
    protocol::{NodeRef, node_name},
};
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, time::Duration};

const WAITING_FOR_REPORTS: &str = "the hosts have not all reported yet";

/// Returns the host of a node, together with the node's placement record.
fn find_node<'h>(
    hosts: impl IntoIterator<Item = &'h ObservedHost>,
    cell: &CellId,
    node: NodeId,
) -> Option<(&'h ObservedHost, &'h PlacedNode)> {
    hosts.into_iter().find_map(|host| Some((host, host.record.placed_node(cell, node)?)))
}

impl HostProvisioner {
    /// Places nodes on their hosts, with the same endpoint ports on all of them.
    async fn place_nodes(
        &self,
        cell_ref: CellRef<'_>,
        purpose: Option<&CellPurpose>,
        candidates: &[Candidate],
        placements: Vec<(Placement<'_>, NodeId)>,
    ) -> Result<Vec<CellNode>, ProvisionError> {
        let hosts: Vec<_> = placements.iter().map(|((candidate, _), _)| *candidate).collect();
        let endpoint_slot = match purpose {
            None => choose_endpoint_slot(candidates, &hosts, &[cell_ref.id]),
            Some(CellPurpose::SuccessorOf(old)) => choose_endpoint_slot(candidates, &hosts, &[cell_ref.id, old]),
            Some(CellPurpose::Trial | CellPurpose::Drill) => None,
        };

        let mut nodes = Vec::new();
        for ((Candidate { host, .. }, allocation), id) in placements {
            let no_ports = || ProvisionError::NoSuitableHost(format!("host {} has no ports left", host.name));
            // A host that is being replaced may have the same address, and routers may still use its nodes' ports.
            let at_address = candidates.iter().filter(|other| other.host.record.address == host.record.address);
            let placed_nodes = at_address.flat_map(|other| other.host.record.nodes.clone()).collect();
            let record = HostRecord { nodes: placed_nodes, ..host.record.clone() };
            let cell_node = allocate_ports(&record, id).ok_or_else(no_ports)?;
            nodes.push(cell_node.clone());

            let node = NodeRef { cell: cell_ref.id.clone(), cell_created_at: cell_ref.record.created, node: cell_node };
            let command = PlacementCommand::AddNode {
                name: host.name.clone(),
                expected_host_version: host.record.version,
                node,
                allocation: allocation.map(|allocation| NodeAllocation { endpoint_slot, ..allocation }),
            };
            self.directory.propose(command).await?;
        }

        Ok(nodes)
    }

    /// Changes the desired state of the cell's nodes for which `is_selected` returns true. A node that is marked for
    /// removal keeps that state.
    async fn set_desired_state_where(
        &self,
        cell: &CellId,
        desired: DesiredState,
        is_selected: impl Fn(NodeId) -> bool,
    ) -> Result<(), ProvisionError> {
        let may_have_unsent_writes =
            read::written_off_cell(&self.directory.local_view(), cell)?.is_some_and(|record| {
                !matches!(record.unsent_writes_state, UnsentWritesState::Saved | UnsentWritesState::Discarded)
            });
        for host in self.hosts_of_cell(cell, |placed_node| is_selected(placed_node.node_ref.node.node))? {
            // Leave the nodes of a written-off cell unchanged on an unreachable host. Otherwise the host would delete
            // them when it reconnects, although they may hold writes that have not been recovered yet.
            if may_have_unsent_writes && host.report.is_none() {
                continue;
            }

            let cell_nodes = host.record.nodes.iter().filter(|placed_node| {
                placed_node.node_ref.cell == *cell && is_selected(placed_node.node_ref.node.node)
            });

            for placed_node in cell_nodes
                .filter(|placed_node| ![desired, DesiredState::Remove].contains(&placed_node.desired))
                .collect::<Vec<_>>()
            {
                self.set_desired_state(&host, &placed_node.node_ref, Some(desired)).await?;
            }
        }

        Ok(())
    }

    fn no_host_available<T>(&self, reason: String) -> Result<Progress<T>, ProvisionError> {
        if self.reports.has_waited_for_first_reports() {
            Err(ProvisionError::NoSuitableHost(reason))
        } else {
            Ok(Progress::Pending(WAITING_FOR_REPORTS.into()))
        }
    }
}

/// Finds a host on which the replacement node can take the place of the broken `old` node. This is needed because a
/// fleet of three servers has no spare host. The old node must be stopped first, so it must be the cell's only node
/// that is not ready, unless `is_lost` says that it has been declared lost.
fn find_host_for_in_place_replacement<'h>(
    candidates: &'h [Candidate],
    cell_ref: CellRef<'_>,
    old: &CellNode,
    is_lost: bool,
) -> Option<&'h Candidate> {
    let is_ready = |node: &CellNode| {
        candidates.iter().any(|candidate| is_process_ready(&candidate.host, &node_name(cell_ref.id, node.node)))
    };
    if !is_lost && !cell_ref.record.nodes.iter().all(|node| is_ready(node) != (node.node == old.node)) {
        return None;
    }

    candidates.iter().filter(|candidate| !candidate.is_being_replaced).find(|Candidate { host, .. }| {
        let cell_nodes = || host.record.nodes.iter().filter(|placed_node| placed_node.node_ref.cell == *cell_ref.id);
        let is_replaceable = |placed_node: &PlacedNode| {
            placed_node.desired == DesiredState::Stop || placed_node.node_ref.node.node == old.node
        };
        let is_available = host.record.az == old.az
            && host.record.maintenance_state == MaintenanceState::None
            && host.report.is_some();
        is_available && cell_nodes().next().is_some() && cell_nodes().all(is_replaceable)
    })
}

/// Returns the resources for a node that replaces another on the same host. If the host has become too small, for
/// example because a disk has failed, the node gets the remaining disks of the old one. That is better than no node.
///
/// # Errors
/// Fails if the node would have to keep its chunks on the disk of another cell.
fn allocate_in_place(candidate: &Candidate, request: NodeRequest<'_>) -> Result<Option<NodeAllocation>, String> {
    let too_small_reason = match candidate.allocate(request) {
        Ok(allocation) => return Ok(Some(allocation)),
        Err(reason) => format!("host {} {reason}; mount another disk", candidate.host.name),
    };

    let disks = candidate.host.report.as_ref().map(|report| report.disks.as_slice()).unwrap_or_default();
    let old = candidate.allocations.iter().find(|(node, _)| is_node_of(node, request.cell));
    let (Some((_, old)), Some(first_disk)) = (old, disks.first()) else { return Ok(None) };

    let is_mounted = |share: &&DiskShare| disks.iter().any(|disk| disk.path == share.path);
    let mut paths: Vec<_> = old.disks.iter().filter(is_mounted).map(|share| share.path.clone()).collect();
    if old.disks.first().filter(is_mounted).is_none() {
        let mut neighbours = candidate.allocations.iter().filter(|(node, _)| !is_node_of(node, request.cell));
        if neighbours.any(|(_, other)| other.share_of(&first_disk.path).is_some()) {
            return Err(too_small_reason);
        }
        paths.insert(0, first_disk.path.clone());
    }

    Ok(Some(NodeAllocation::on_disks(request.blueprint, paths)))
}

#[async_trait]
impl NodeProvisioner for HostProvisioner {
    fn startup_timeout(&self) -> Duration {
        STAMPING_STEP_TIMEOUT
    }

    async fn plan_nodes(
        &self,
        cell_ref: CellRef<'_>,
        blueprint: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let candidates = self.candidates()?;
        let hosts = || candidates.iter().map(|candidate| &candidate.host);
        let purpose = read::placement::cell_purpose(&self.directory.local_view(), cell_ref.id)?;
        let kind = CellPurpose::node_kind(purpose.as_ref());
        let request = NodeRequest { cell: cell_ref.id, blueprint, kind, old_index_disk: None };

        let azs = &blueprint.topology.azs;
        let mut nodes = Vec::new();
        let mut placements = Vec::new();
        let mut shortage_reasons = Vec::new();

        for (first_node_number, az) in (1..).zip(azs) {
            let mut unplaced = Vec::new();
            for node in (first_node_number..=u64::from(blueprint.node_count())).step_by(azs.len()).map(NodeId) {
                // An earlier call may already have placed some of the nodes.
                match find_node(hosts(), cell_ref.id, node) {
                    Some((_, placed_node)) => nodes.push(placed_node.node_ref.node.clone()),
                    None => unplaced.push(node),
                }
            }

            match choose_hosts(&candidates, az, request, unplaced.len()) {
                Ok(chosen) => placements.extend(chosen.into_iter().zip(unplaced)),
                Err(reason) => shortage_reasons.push(reason),
            }
        }

        if !shortage_reasons.is_empty() {
            return self.no_host_available(shortage_reasons.join(". "));
        }

        nodes.extend(self.place_nodes(cell_ref, purpose.as_ref(), &candidates, placements).await?);
        nodes.sort_by_key(|node| node.node);
        Ok(Progress::Done(nodes))
    }

    async fn plan_replacement(
        &self,
        cell_ref: CellRef<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let candidates = self.candidates()?;
        let hosts = candidates.iter().map(|candidate| &candidate.host);
        if let Some((_, placed_node)) = find_node(hosts, cell_ref.id, new) {
            return Ok(Progress::Done(placed_node.node_ref.node.clone()));
        }

        let (blueprint, purpose, lost_node) = {
            let view = self.directory.local_view();
            let lost_node = read::lost_node(&view, cell_ref.id).map_err(DirectoryError::from)?;
            (self.blueprint_of(&view, cell_ref.id)?, read::placement::cell_purpose(&view, cell_ref.id)?, lost_node)
        };
        let Some(blueprint) = &blueprint else { return Ok(Progress::Pending("the cell is not recorded".into())) };
        let old_name = node_name(cell_ref.id, old.node);
        let old_allocation = candidates.iter().find_map(|candidate| {
            candidate.host.record.placed_node(cell_ref.id, old.node).and(candidate.allocations.get(&old_name))
        });
        let request = NodeRequest {
            cell: cell_ref.id,
            blueprint,
            kind: NodeKind::ReplacementIn(cell_ref.id),
            old_index_disk: old_allocation.and_then(|old| old.disks.first()).map(|disk| disk.path.as_str()),
        };

        let other_host = choose_hosts(&candidates, &old.az, request, 1).map(|mut chosen| chosen.remove(0));
        let same_host = find_host_for_in_place_replacement(&candidates, cell_ref, old, lost_node == Some(old.node));
        let placement = match (other_host, same_host) {
            (Ok(placement), same_host) if same_host.is_none() || placement.0.host.record.nodes.is_empty() => placement,
            (_, Some(candidate)) if self.reports.has_waited_for_first_reports() => {
                if candidate.host.record.nodes_desired_to_run().any(|node| node.cell == *cell_ref.id) {
                    self.retire_node(cell_ref, old.node).await?;
                    return Ok(Progress::Pending(format!("stopping the old node on host {}", candidate.host.name)));
                }
                match allocate_in_place(candidate, request) {
                    Ok(allocation) => (candidate, allocation),
                    Err(reason) => return self.no_host_available(reason),
                }
            }
            (Ok(_), _) => return Ok(Progress::Pending(WAITING_FOR_REPORTS.into())),
            (Err(reason), _) => return self.no_host_available(reason),
        };

        let mut nodes = self.place_nodes(cell_ref, purpose.as_ref(), &candidates, vec![(placement, new)]).await?;
        Ok(Progress::Done(nodes.remove(0)))
    }

    /// Does nothing, because the agent on each host writes its nodes' files.
    fn prepare_node_files(&self, _: CellRef<'_>, _: &[CellNode]) -> Result<(), ProvisionError> {
        Ok(())
    }

    async fn ensure_running(&self, cell_ref: CellRef<'_>, node: &CellNode) -> Result<(), ProvisionError> {
        let hosts = self.hosts_of_cell(cell_ref.id, |placed_node| placed_node.node_ref.node.node == node.node)?;
        let hosts = if hosts.is_empty() { self.hosts_from_local_view()? } else { hosts };
        let is_being_replaced =
            cell_ref.record.replacement.as_ref().is_some_and(|replacement| replacement.old == node.node);
        let node_to_start = match find_node(&hosts, cell_ref.id, node.node) {
            Some((host, placed_node)) => {
                (placed_node.desired == DesiredState::Stop).then_some((host, &placed_node.node_ref))
            }
            // No host record lists the node. This happens if the directory was lost and the cell's record was rebuilt
            // from its nodes, so look for the node in the hosts' reports.
            None => hosts.iter().find_map(|host| {
                Some((
                    host,
                    host.report
                        .as_ref()?
                        .nodes
                        .iter()
                        .find(|reported| reported.cell == *cell_ref.id && reported.node == *node)?,
                ))
            }),
        };

        match node_to_start {
            Some((host, node_ref)) if !is_being_replaced => {
                self.set_desired_state(host, node_ref, Some(DesiredState::Run)).await
            }
            Some(_) | None => Ok(()),
        }
    }

    fn may_be_running(&self, cell_ref: CellRef<'_>, node: NodeId, is_responding: bool) -> Result<bool, ProvisionError> {
        let hosts = self.hosts_of_cell(cell_ref.id, |placed_node| placed_node.node_ref.node.node == node)?;
        let Some((host, placed_node)) = find_node(&hosts, cell_ref.id, node) else { return Ok(is_responding) };
        // Once the hosts have had time to report after the control plane started, treat a node on an unreachable host
        // as stopped. The host stops the node as soon as it reconnects, and by then routers no longer send it requests.
        let may_be_running_on_host = match host.up_to_date_report() {
            Some(report) => {
                report.process(&placed_node.node_ref.name()).is_some_and(|process| process.running.is_some())
            }
            None => host.report.is_some() || !self.reports.has_waited_for_first_reports(),
        };
        Ok(is_responding || placed_node.desired == DesiredState::Run || may_be_running_on_host)
    }

    async fn retire_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<(), ProvisionError> {
        self.set_desired_state_where(cell_ref.id, DesiredState::Stop, |placed_id| placed_id == node).await
    }

    /// Also removes the nodes of abandoned replacements.
    async fn free_retired_node(&self, cell_ref: CellRef<'_>, _: NodeId) -> Result<Progress<()>, ProvisionError> {
        self.set_desired_state_where(cell_ref.id, DesiredState::Remove, |node| !cell_ref.has_node(node))
            .await
            .map(Progress::Done)
    }

    async fn stop_abandoned_replacements(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError> {
        self.set_desired_state_where(cell_ref.id, DesiredState::Stop, |node| !cell_ref.has_node(node)).await
    }

    async fn stop(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError> {
        self.set_desired_state_where(cell_ref.id, DesiredState::Stop, |_| true).await
    }

    async fn dismantle(&self, cell_ref: CellRef<'_>) -> Result<Progress<()>, ProvisionError> {
        self.set_desired_state_where(cell_ref.id, DesiredState::Remove, |_| true).await?;
        self.delete_removed_node_entries(&self.hosts_of_cell(cell_ref.id, |_| true)?).await?;
        let remaining = self.hosts_of_cell(cell_ref.id, |_| true)?;
        Ok(match remaining.iter().find(|host| host.report.is_none() && self.reports.has_waited_for_first_reports()) {
            Some(ObservedHost { name, .. }) => Progress::Pending(format!(
                "host {name} is not reporting; start it, or run `bulkhead host remove {name}`"
            )),
            None => {
                Progress::from_option(remaining.is_empty().then_some(()), "the hosts are removing the cell's nodes")
            }
        })
    }

    fn discover_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        let reported =
            self.hosts_from_local_view()?.into_iter().filter_map(|host| host.report).flat_map(|report| report.nodes);
        Ok(reported.map(|reported| (reported.cell, reported.node)).collect())
    }
}

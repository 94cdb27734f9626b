//! Provisions cell nodes on hosts (servers that have joined the fleet). Each step of a cell's lifecycle sets the
//! desired state of nodes in the directory, and the agent on each host carries it out.

use super::{
    HostProvisioner,
    maintenance::is_process_ready,
    rules::{ObservedHost, allocate_node, choose_hosts},
};
use crate::{
    directory::{
        DirectoryError, read,
        record::hosts::{DesiredState, MaintenanceState, PlacedNode},
    },
    limits::STAMPING_STEP_TIMEOUT,
    provision::{
        ProvisionError,
        local::LocalProvisioner,
        nodes::{CellRef, NodeProvisioner, Progress},
    },
};
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_hosting::protocol::NodeRef;
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, time::Duration};

const WAITING_FOR_REPORTS: &str = "the hosts have not all reported yet";

/// Returns the host of a node, together with the node's placement record.
fn find_node<'h>(hosts: &'h [ObservedHost], cell: &CellId, node: NodeId) -> Option<(&'h ObservedHost, &'h PlacedNode)> {
    hosts.iter().find_map(|host| Some((host, host.record.placed_node(cell, node)?)))
}

impl HostProvisioner {
    async fn place_node(
        &self,
        cell_ref: CellRef<'_>,
        host: &ObservedHost,
        node: NodeId,
    ) -> Result<CellNode, ProvisionError> {
        let node = allocate_node(&host.record, node);
        let cell_node =
            node.ok_or_else(|| ProvisionError::NoSuitableHost(format!("host {} has no ports left", host.name)))?;
        let node_ref = NodeRef { cell: cell_ref.id.clone(), cell_created_at: cell_ref.record.created, node: cell_node };
        self.set_desired_state(host, &node_ref, Some(DesiredState::Run)).await?;
        Ok(node_ref.node)
    }

    /// Changes the desired state of the cell's nodes for which `is_selected` returns true. A node that is marked for
    /// removal keeps that state.
    async fn set_desired_state_where(
        &self,
        cell: &CellId,
        desired: DesiredState,
        is_selected: impl Fn(NodeId) -> bool,
    ) -> Result<(), ProvisionError> {
        let is_written_off = read::written_off_cell(&self.directory.local_view(), cell)?.is_some();
        for host in self.hosts_of_cell(cell, |placed_node| is_selected(placed_node.node_ref.node.node))? {
            // Leave the nodes of a written-off cell unchanged on an unreachable host. Otherwise the host would delete
            // them when it reconnects, although they may hold writes that have not been recovered yet.
            if is_written_off && host.report.is_none() {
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
    hosts: &'h [ObservedHost],
    cell_ref: CellRef<'_>,
    old: &CellNode,
    is_lost: bool,
) -> Option<&'h ObservedHost> {
    let is_ready = |node: &CellNode| {
        hosts.iter().any(|host| is_process_ready(host, &LocalProvisioner::process_name(cell_ref.id, node.node)))
    };
    if !is_lost && !cell_ref.record.nodes.iter().all(|node| is_ready(node) != (node.node == old.node)) {
        return None;
    }

    hosts.iter().find(|host| {
        let is_replaceable = |placed_node: &PlacedNode| {
            placed_node.node_ref.cell == *cell_ref.id
                && (placed_node.desired == DesiredState::Stop || placed_node.node_ref.node.node == old.node)
        };
        let is_available = host.record.az == old.az
            && host.record.maintenance_state == MaintenanceState::None
            && host.report.is_some();
        is_available && !host.record.nodes.is_empty() && host.record.nodes.iter().all(is_replaceable)
    })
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
        let hosts = self.hosts_from_local_view()?;
        let azs = &blueprint.topology.azs;
        let mut nodes = Vec::new();
        let mut placements = Vec::new();
        let mut shortage_reasons = Vec::new();

        for (first_node_number, az) in (1..).zip(azs) {
            let mut unplaced = Vec::new();
            for node in (first_node_number..=u64::from(blueprint.node_count())).step_by(azs.len()).map(NodeId) {
                // An earlier call may already have placed some of the nodes.
                match find_node(&hosts, cell_ref.id, node) {
                    Some((_, placed_node)) => nodes.push(placed_node.node_ref.node.clone()),
                    None => unplaced.push(node),
                }
            }

            match choose_hosts(&hosts, az, blueprint, unplaced.len()) {
                Ok(free_hosts) => placements.extend(free_hosts.into_iter().zip(unplaced)),
                Err(reason) => shortage_reasons.push(reason),
            }
        }

        if !shortage_reasons.is_empty() {
            return self.no_host_available(shortage_reasons.join(". "));
        }
        for (host, node) in placements {
            nodes.push(self.place_node(cell_ref, host, node).await?);
        }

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
        let hosts = self.hosts_from_local_view()?;
        let blueprint =
            self.blueprints.for_cell(cell_ref.id, &cell_ref.record.blueprint, &cell_ref.record.blueprint_hash)?;
        if let Some((_, placed_node)) = find_node(&hosts, cell_ref.id, new) {
            return Ok(Progress::Done(placed_node.node_ref.node.clone()));
        }

        let lost_node = read::lost_node(&self.directory.local_view(), cell_ref.id).map_err(DirectoryError::from)?;
        let host = match (
            choose_hosts(&hosts, &old.az, &blueprint, 1),
            find_host_for_in_place_replacement(&hosts, cell_ref, old, lost_node == Some(old.node)),
        ) {
            (Ok(free_hosts), _) => free_hosts[0],
            (Err(_), Some(host)) if self.reports.has_waited_for_first_reports() => {
                self.set_desired_state_where(cell_ref.id, DesiredState::Stop, |node| {
                    host.record.placed_node(cell_ref.id, node).is_some()
                })
                .await?;
                host
            }
            (Err(reason), _) => return self.no_host_available(reason),
        };

        self.place_node(cell_ref, host, new).await.map(Progress::Done)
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

//! Translates cell lifecycle steps into desired states for hosts.

use super::{
    Hosts,
    rules::{Seen, choose, node_on},
    turns::is_ready,
};
use crate::{
    directory::{
        DirectoryError, read,
        record::hosts::{DesiredState, Placed, Turn},
    },
    limits::CELL_STEP_DEADLINE,
    provision::{
        ProvisionError,
        local::Local,
        nodes::{Nodes, Of, Progress},
    },
};
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_hosting::wire::NodeRef;
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{collections::BTreeSet, time::Duration};

const UNHEARD: &str = "the hosts have not all reported yet";

/// The host that has a node, and the desired state for it.
fn find<'h>(hosts: &'h [Seen], cell: &CellId, node: NodeId) -> Option<(&'h Seen, &'h Placed)> {
    hosts.iter().find_map(|host| Some((host, host.record.placed(cell, node)?)))
}

impl Hosts {
    async fn place(&self, of: Of<'_>, host: &Seen, node: NodeId) -> Result<CellNode, ProvisionError> {
        let node = node_on(&host.record, node);
        let node = node.ok_or_else(|| ProvisionError::NoHost(format!("host {} has no ports left", host.name)))?;
        let placed = NodeRef { cell: of.id.clone(), requested: of.cell.created, node };
        self.desire(host, &placed, Some(DesiredState::Run)).await?;
        Ok(placed.node)
    }

    /// Changes the desired state for those nodes of a cell that `applies` names. A removal stays.
    async fn wish_for(
        &self,
        cell: &CellId,
        desired: DesiredState,
        applies: impl Fn(NodeId) -> bool,
    ) -> Result<(), ProvisionError> {
        let is_written_off = read::written_off_cell(&self.directory.local_view(), cell)?.is_some();
        for host in self.of_cell(cell, |placed| applies(placed.node.node.node))? {
            // A disconnected host must not delete its node on its return, before the node's writes are saved.
            if is_written_off && host.report.is_none() {
                continue;
            }
            let of_cell =
                host.record.nodes.iter().filter(|placed| placed.node.cell == *cell && applies(placed.node.node.node));
            for placed in
                of_cell.filter(|placed| ![desired, DesiredState::Remove].contains(&placed.desired)).collect::<Vec<_>>()
            {
                self.desire(&host, &placed.node, Some(desired)).await?;
            }
        }
        Ok(())
    }

    fn lacks<T>(&self, why: String) -> Result<Progress<T>, ProvisionError> {
        if self.reports.has_listened() { Err(ProvisionError::NoHost(why)) } else { Ok(Progress::Waits(UNHEARD.into())) }
    }
}

/// A host whose node of this cell is broken, and that can take the next one itself: three servers have no spare. Its old node is stopped for that, so all
/// other nodes must be ready, unless the old one `is_lost`.
fn in_place<'h>(hosts: &'h [Seen], of: Of<'_>, old: &CellNode, is_lost: bool) -> Option<&'h Seen> {
    let works = |node: &CellNode| hosts.iter().any(|host| is_ready(host, &Local::process_name(of.id, node.node)));
    if !is_lost && !of.cell.nodes.iter().all(|node| works(node) != (node.node == old.node)) {
        return None;
    }
    hosts.iter().find(|host| {
        let is_done = |placed: &Placed| {
            placed.node.cell == *of.id && (placed.desired == DesiredState::Stop || placed.node.node.node == old.node)
        };
        let is_there = host.record.az == old.az && host.record.turn == Turn::None && host.report.is_some();
        is_there && !host.record.nodes.is_empty() && host.record.nodes.iter().all(is_done)
    })
}

#[async_trait]
impl Nodes for Hosts {
    fn patience(&self) -> Duration {
        CELL_STEP_DEADLINE
    }

    async fn plan(
        &self,
        of: Of<'_>,
        blueprint: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let hosts = self.all()?;
        let azs = &blueprint.topology.azs;
        let mut nodes = Vec::new();
        let mut chosen = Vec::new();
        let mut lacking = Vec::new();
        for (first, az) in (1..).zip(azs) {
            let mut unplaced = Vec::new();
            for node in (first..=u64::from(blueprint.nodes())).step_by(azs.len()).map(NodeId) {
                // An earlier pass may have placed some.
                match find(&hosts, of.id, node) {
                    Some((_, placed)) => nodes.push(placed.node.node.clone()),
                    None => unplaced.push(node),
                }
            }
            match choose(&hosts, az, blueprint, unplaced.len()) {
                Ok(free) => chosen.extend(free.into_iter().zip(unplaced)),
                Err(why) => lacking.push(why),
            }
        }
        if !lacking.is_empty() {
            return self.lacks(lacking.join(". "));
        }
        for (host, node) in chosen {
            nodes.push(self.place(of, host, node).await?);
        }
        nodes.sort_by_key(|node| node.node);
        Ok(Progress::Done(nodes))
    }

    async fn plan_one(
        &self,
        of: Of<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let hosts = self.all()?;
        let blueprint = self.blueprints.of(of.id, &of.cell.blueprint, &of.cell.blueprint_hash)?;
        if let Some((_, placed)) = find(&hosts, of.id, new) {
            return Ok(Progress::Done(placed.node.node.clone()));
        }
        let lost = read::lost_node(&self.directory.local_view(), of.id).map_err(DirectoryError::from)?;
        let host = match (choose(&hosts, &old.az, &blueprint, 1), in_place(&hosts, of, old, lost == Some(old.node))) {
            (Ok(free), _) => free[0],
            (Err(_), Some(host)) if self.reports.has_listened() => {
                self.wish_for(of.id, DesiredState::Stop, |node| host.record.placed(of.id, node).is_some()).await?;
                host
            }
            (Err(why), _) => return self.lacks(why),
        };
        self.place(of, host, new).await.map(Progress::Done)
    }

    /// The agent writes the files.
    fn prepare(&self, _: Of<'_>, _: &[CellNode]) -> Result<(), ProvisionError> {
        Ok(())
    }

    async fn keep_running(&self, of: Of<'_>, node: &CellNode) -> Result<(), ProvisionError> {
        let hosts = self.of_cell(of.id, |placed| placed.node.node.node == node.node)?;
        let hosts = if hosts.is_empty() { self.all()? } else { hosts };
        let is_old = of.cell.replacement.as_ref().is_some_and(|replacement| replacement.old == node.node);
        let unwished = match find(&hosts, of.id, node.node) {
            Some((host, placed)) => (placed.desired == DesiredState::Stop).then_some((host, &placed.node)),
            // The directory was lost, and has the cell from what its nodes say.
            None => hosts.iter().find_map(|host| {
                Some((host, host.report.as_ref()?.nodes.iter().find(|kept| kept.cell == *of.id && kept.node == *node)?))
            }),
        };
        match unwished {
            Some((host, placed)) if !is_old => self.desire(host, placed, Some(DesiredState::Run)).await,
            Some(_) | None => Ok(()),
        }
    }

    fn may_run(&self, of: Of<'_>, node: NodeId, answers: bool) -> Result<bool, ProvisionError> {
        let hosts = self.of_cell(of.id, |placed| placed.node.node.node == node)?;
        let Some((host, placed)) = find(&hosts, of.id, node) else { return Ok(answers) };
        // A silent host stops the node as soon as it is back. Until then routers do not know the node any more.
        let may_run = match host.current() {
            Some(report) => report.process(&placed.node.name()).is_some_and(|process| process.running.is_some()),
            None => host.report.is_some() || !self.reports.has_listened(),
        };
        Ok(answers || placed.desired == DesiredState::Run || may_run)
    }

    async fn retire(&self, of: Of<'_>, node: NodeId) -> Result<(), ProvisionError> {
        self.wish_for(of.id, DesiredState::Stop, |placed| placed == node).await
    }

    /// With it go the nodes of replacements that were given up.
    async fn release(&self, of: Of<'_>, _: NodeId) -> Result<Progress<()>, ProvisionError> {
        self.wish_for(of.id, DesiredState::Remove, |node| !of.has(node)).await.map(Progress::Done)
    }

    async fn end_given_up(&self, of: Of<'_>) -> Result<(), ProvisionError> {
        self.wish_for(of.id, DesiredState::Stop, |node| !of.has(node)).await
    }

    async fn stop(&self, of: Of<'_>) -> Result<(), ProvisionError> {
        self.wish_for(of.id, DesiredState::Stop, |_| true).await
    }

    async fn dismantle(&self, of: Of<'_>) -> Result<Progress<()>, ProvisionError> {
        self.wish_for(of.id, DesiredState::Remove, |_| true).await?;
        self.forget_removed(&self.of_cell(of.id, |_| true)?).await?;
        let left = self.of_cell(of.id, |_| true)?;
        Ok(match left.iter().find(|host| host.report.is_none() && self.reports.has_listened()) {
            Some(Seen { name, .. }) => {
                Progress::Waits(format!("host {name} is not reporting; start it, or run `bulkhead host remove {name}`"))
            }
            None => Progress::of(left.is_empty().then_some(()), "the hosts are removing the cell's nodes"),
        })
    }

    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        let reported = self.all()?.into_iter().filter_map(|host| host.report).flat_map(|report| report.nodes);
        Ok(reported.map(|kept| (kept.cell, kept.node)).collect())
    }
}

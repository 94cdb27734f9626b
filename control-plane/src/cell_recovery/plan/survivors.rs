//! Finds the nodes that still have an index, and makes the newest one that of the cell.

use crate::{cell_client::CellError, context::Context, directory::record::Cell, http::error::Failure};
use bulkhead_api::{CellNode, CellRecoveryPlan};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{IndexCopy, Member, NodeStatus, RecoverIndex},
};
use futures::future::try_join_all;
use http::StatusCode;
use std::collections::BTreeSet;

struct Survivor {
    node: CellNode,
    status: NodeStatus,
    index: IndexCopy,
}

pub struct Survey<'a> {
    id: &'a CellId,
    cell: &'a Cell,
    /// Never empty. The node with the newest index comes first.
    survivors: Vec<Survivor>,
}

/// The cell's nodes, including the new one of a replacement.
fn all_nodes(cell: &Cell) -> impl Iterator<Item = &CellNode> {
    let joining = cell.replacement.iter().filter_map(|replacement| replacement.planned.as_ref());
    cell.nodes.iter().chain(joining.filter(|new| !cell.nodes.contains(new)))
}

/// Returns `None` if the node is down or has lost its index.
async fn examine(cx: &Context, id: &CellId, node: &CellNode) -> Result<Option<Survivor>, Failure> {
    let status = match cx.cells.status(id, node.admin).await {
        Ok(status) if status.cell == *id && status.node == node.node && !status.wiped => status,
        Ok(_) | Err(CellError::Unreachable { .. } | CellError::Unknown { silent: true, .. }) => return Ok(None),
        Err(error) => {
            let node = node.node;
            return Err(Failure::conflict(format!("cannot examine node {id}-{node}: {error}; fix it, or stop it")));
        }
    };
    let index = match cx.cells.index_copy(id, node.admin).await {
        Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => {
            let node = node.node;
            return Err(Failure::conflict(format!("the build of node {id}-{node} cannot recover a cell; upgrade it")));
        }
        index => index?,
    };
    Ok(index.log_end.is_some().then(|| Survivor { node: node.clone(), status, index }))
}

impl<'a> Survey<'a> {
    pub async fn take(cx: &Context, id: &'a CellId, cell: &'a Cell) -> Result<Self, Failure> {
        let examinations: Vec<_> = all_nodes(cell).map(|node| examine(cx, id, node)).collect();
        let mut survivors: Vec<_> = try_join_all(examinations).await?.into_iter().flatten().collect();
        if survivors.is_empty() {
            return Err(Failure::conflict(format!(
                "no running node of cell {id} has a usable index. Start every node whose index disk is readable. If \
                 there is none, fail over the accounts and write the cell off. Keep any nodes running that an earlier \
                 recovery has expelled, so that the write-off can save their data"
            )));
        }
        survivors.sort_by_key(|one| std::cmp::Reverse((one.index.log_end, !one.index.is_damaged, one.node.node)));
        Ok(Self { id, cell, survivors })
    }

    fn has_survived(&self, node: NodeId) -> bool {
        self.survivors.iter().any(|survivor| survivor.node.node == node)
    }

    /// Returns `None` if the cell can elect a leader by itself.
    pub fn plan(&self) -> Option<CellRecoveryPlan> {
        let source = &self.survivors[0];
        if self.survivors.iter().any(|survivor| survivor.status.serves == Some(true))
            || source.index.voters.iter().all(|voters| self.is_majority(voters))
        {
            return None;
        }
        let groups = self.survivors.iter().flat_map(|one| one.status.members.iter().chain(&one.status.learners));
        let known: BTreeSet<_> =
            groups.map(|member| member.node).chain(self.cell.nodes.iter().map(|node| node.node)).collect();
        let expelled = known.into_iter().filter(|node| !self.has_survived(*node)).collect();
        Some(CellRecoveryPlan { source: source.node.node, last_change: source.index.last_change, expelled })
    }

    fn is_majority(&self, voters: &[NodeId]) -> bool {
        2 * voters.iter().filter(|voter| self.has_survived(**voter)).count() > voters.len()
    }

    /// Carries out a plan of this survey.
    pub async fn recover(self, cx: &Context, expelled: Vec<NodeId>) -> Result<(), Failure> {
        let id = self.id;
        for survivor in &self.survivors {
            cx.cells.expel(id, survivor.node.admin, &expelled).await?;
        }

        // Only now can no expelled node change the survivors' logs.
        let mut isolated = Self::take(cx, id, self.cell).await?;
        isolated.survivors.retain(|survivor| self.has_survived(survivor.node.node));
        if isolated.survivors.len() < self.survivors.len() {
            return Err(Failure::conflict("a surviving node has stopped responding; start it, and retry"));
        }

        let term = isolated.survivors.iter().map(|survivor| survivor.status.term + 1).max().unwrap_or_default();
        let request = RecoverIndex { term, members: isolated.members(), expelled, at: cx.env.clock.wall() };
        Ok(cx.cells.recover_index(id, isolated.survivors[0].node.admin, &request).await?)
    }

    /// The nodes that get the slots. The new node of a replacement may have taken over before the directory knew.
    fn members(&self) -> Vec<Member> {
        let source = &self.survivors[0].status;
        let has_slot = |node: NodeId| source.members.iter().any(|member| member.node == node);
        let finished = self.cell.replacement.as_ref().filter(|replacement| {
            replacement.new == source.node || has_slot(replacement.new) && replacement.old != source.node
        });
        let member = |node: &CellNode| {
            let successor = finished.filter(|replacement| replacement.old == node.node);
            let holder = successor.and_then(|replacement| replacement.planned.as_ref()).unwrap_or(node);
            Member { node: holder.node, az: holder.az.clone(), peer: holder.peer }
        };
        self.cell.nodes.iter().map(member).collect()
    }
}

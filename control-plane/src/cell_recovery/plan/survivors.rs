//! Finds the nodes of a cell that still have an index (the survivors), and makes one of those indexes the cell's index.

use super::source::{self, IncomparableLogs, SurvivorLog};
use crate::{cell_client::CellError, context::Context, directory::record::Cell, http::error::HttpError};
use bulkhead_api::{CellNode, CellRecoveryPlan};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{EXPEL_NODES, INDEX_COPY_STATUS, IndexCopyStatus, Member, NodeStatus, RECOVER_INDEX, RecoverIndex},
};
use futures::future::try_join_all;
use std::collections::BTreeSet;

struct Survivor {
    node: CellNode,
    status: NodeStatus,
    index: IndexCopyStatus,
}

impl Survivor {
    fn log(&self) -> SurvivorLog<'_> {
        SurvivorLog {
            node: self.node.node,
            applied_count: self.status.applied_index,
            last_id: self.index.last_log_id,
            outline: self.index.log_outline.as_ref(),
        }
    }
}

pub struct SurvivorSurvey<'a> {
    id: &'a CellId,
    cell: &'a Cell,
    /// Never empty. The node with the greatest log comes first.
    survivors: Vec<Survivor>,
}

/// Returns the cell's nodes, including the new node of a replacement in progress.
fn all_nodes(cell: &Cell) -> impl Iterator<Item = &CellNode> {
    let joining_nodes = cell.replacement.iter().filter_map(|replacement| replacement.planned_node.as_ref());
    cell.nodes.iter().chain(joining_nodes.filter(|new| !cell.nodes.contains(new)))
}

/// Queries a node's status and the state of its index. Returns `None` if the node is down or has lost its index.
async fn query_survivor(cx: &Context, id: &CellId, node: &CellNode) -> Result<Option<Survivor>, HttpError> {
    let status = match cx.cell_admin.node_status(id, node.admin).await {
        Ok(status) if status.cell == *id && status.node == node.node && !status.must_be_replaced => status,
        Ok(_) | Err(CellError::Unreachable { .. } | CellError::OutcomeUnknown { no_response: true, .. }) => {
            return Ok(None);
        }
        Err(error) => {
            let node = node.node;
            return Err(HttpError::conflict(format!("cannot examine node {id}-{node}: {error}; fix it, or stop it")));
        }
    };

    let index = cx.cell_admin.get_from_node(id, node.admin, INDEX_COPY_STATUS).await?;
    Ok(index.last_log_id.is_some().then(|| Survivor { node: node.clone(), status, index }))
}

impl<'a> SurvivorSurvey<'a> {
    pub async fn collect(cx: &Context, id: &'a CellId, cell: &'a Cell) -> Result<Self, HttpError> {
        let queries: Vec<_> = all_nodes(cell).map(|node| query_survivor(cx, id, node)).collect();
        let mut survivors: Vec<_> = try_join_all(queries).await?.into_iter().flatten().collect();
        if survivors.is_empty() {
            return Err(HttpError::conflict(format!(
                "no running node of cell {id} has a usable index. Start every node whose index disk is readable. If \
                 there is none, fail over the accounts and write the cell off. Keep any nodes running that an earlier \
                 recovery has expelled, so that the write-off can save their data"
            )));
        }

        survivors.sort_by_key(|survivor| {
            std::cmp::Reverse((survivor.index.last_log_id, !survivor.index.is_damaged, survivor.node.node))
        });
        Ok(Self { id, cell, survivors })
    }

    fn has_survived(&self, node: NodeId) -> bool {
        self.survivors.iter().any(|survivor| survivor.node.node == node)
    }

    /// Returns the survivor from whose index the cell is recovered.
    fn source(&self) -> Result<&Survivor, HttpError> {
        let id = self.id;
        let logs: Vec<_> = self.survivors.iter().map(Survivor::log).collect();
        let position = source::select(&logs).map_err(|IncomparableLogs { candidate, other }| {
            HttpError::conflict(format!(
                "cannot tell whether node {id}-{candidate} has every change that node {id}-{other} has applied, \
                 because release 0.1.0 does not report enough of its log. Retry with this release on both nodes. Or \
                 stop {id}-{candidate} and retry, and save its writes after the recovery has expelled it"
            ))
        })?;

        Ok(&self.survivors[position])
    }

    /// Returns the plan for recovering the cell, or `None` if the cell can elect a leader by itself.
    pub fn plan(&self) -> Result<Option<CellRecoveryPlan>, HttpError> {
        if self.survivors.iter().any(|survivor| survivor.status.is_serving)
            || self.survivors[0].index.voter_sets.iter().all(|voters| self.has_surviving_majority(voters))
        {
            return Ok(None);
        }

        let source = self.source()?;
        let group_members =
            self.survivors.iter().flat_map(|survivor| survivor.status.members.iter().chain(&survivor.status.learners));
        let known_nodes: BTreeSet<_> =
            group_members.map(|member| member.node).chain(self.cell.nodes.iter().map(|node| node.node)).collect();
        let expelled = known_nodes.into_iter().filter(|node| !self.has_survived(*node)).collect();
        Ok(Some(CellRecoveryPlan {
            source_node: source.node.node,
            last_change_at: source.index.last_change_at,
            expelled,
        }))
    }

    fn has_surviving_majority(&self, voters: &[NodeId]) -> bool {
        2 * voters.iter().filter(|voter| self.has_survived(**voter)).count() > voters.len()
    }

    /// Executes the plan that [`Self::plan`] returned for this survey.
    pub async fn recover(self, cx: &Context, expelled: Vec<NodeId>) -> Result<(), HttpError> {
        let id = self.id;
        for survivor in &self.survivors {
            cx.cell_admin.call_node(id, survivor.node.admin, EXPEL_NODES, &expelled).await?;
        }

        // Query the nodes again. Until the calls above, an expelled node could still append to the survivors' Raft
        // logs, so the first survey may be out of date.
        let mut new_survey = Self::collect(cx, id, self.cell).await?;
        new_survey.survivors.retain(|survivor| self.has_survived(survivor.node.node));
        if new_survey.survivors.len() < self.survivors.len() {
            return Err(HttpError::conflict("a surviving node has stopped responding; start it, and retry"));
        }

        let source = new_survey.source()?;
        let term = new_survey.survivors.iter().map(|survivor| survivor.status.term + 1).max().unwrap_or_default();
        let request =
            RecoverIndex { term, members: new_survey.members(&source.status), expelled, at: cx.env.clock.wall_time() };
        Ok(cx.cell_admin.call_node(id, source.node.admin, RECOVER_INDEX, &request).await?)
    }

    /// Returns the members of the recovered Raft group, one for each slot of the cell. If the new node of a replacement
    /// has already taken over, it is used even though the directory has not recorded that yet.
    fn members(&self, source_status: &NodeStatus) -> Vec<Member> {
        let is_member = |node: NodeId| source_status.members.iter().any(|member| member.node == node);
        let finished_replacement = self.cell.replacement.as_ref().filter(|replacement| {
            replacement.new == source_status.node || is_member(replacement.new) && replacement.old != source_status.node
        });

        let to_member = |node: &CellNode| {
            let replacement_of_node = finished_replacement.filter(|replacement| replacement.old == node.node);
            let slot_holder =
                replacement_of_node.and_then(|replacement| replacement.planned_node.as_ref()).unwrap_or(node);
            Member { node: slot_holder.node, az: slot_holder.az.clone(), peer_address: slot_holder.peer }
        };

        self.cell.nodes.iter().map(to_member).collect()
    }
}

//! Discovers cells that are missing from the directory, using local processes, host reports and addresses supplied by the operator.

use crate::{
    cell_client::Cells,
    certification::Certifier,
    directory::command::recovery::AdoptedCell,
    limits::{NODE_IDS_SKIPPED, NODES_FOUND_AT_ONCE, TOKENS_AT_ONCE},
    provision::Provisioner,
};
use bulkhead_api::CellNode;
use bulkhead_hosting::bootstrap::CellAt;
use bulkhead_model::{CellId, NodeId, Timestamp, api::cell::NodeStatus};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Semaphore;

/// A cell whose nodes answer.
#[derive(Debug)]
pub struct FoundCell {
    pub cell: CellId,
    /// The addresses of its members.
    pub nodes: Vec<CellNode>,
    /// The answer of the node that has applied the most.
    pub status: NodeStatus,
}

/// Asks every known node to which cell it belongs. Cells of which no node answers are left out. `started` are the nodes that the provisioner knows.
pub async fn find(started: &[(CellId, CellNode)], cells: &Cells, named: &[CellAt]) -> Vec<FoundCell> {
    let local = started.iter().cloned().map(|(cell, node)| (cell, node.admin, Some(node)));
    let named = named.iter().map(|at| (at.cell.clone(), at.admin, None));
    let mut nodes: Vec<_> = local.chain(named).collect();
    let ids: BTreeSet<CellId> = nodes.iter().map(|(cell, ..)| cell.clone()).collect();
    let with_token = fetch_tokens(cells, ids).await;
    nodes.retain(|(cell, ..)| with_token.contains(cell));
    let permits = &Semaphore::new(NODES_FOUND_AT_ONCE);
    let asked = nodes.into_iter().map(|(cell, admin, node)| async move {
        let _permit = permits.acquire().await;
        let status = cells.status(&cell, admin).await.ok().filter(|status| status.cell == cell)?;
        let node = node.or_else(|| addresses(&status, admin))?;
        (node.node == status.node && is_member(&status)).then_some((cell, node, status))
    });
    let mut found: BTreeMap<CellId, FoundCell> = BTreeMap::new();
    for (cell, node, status) in join_all(asked).await.into_iter().flatten() {
        let known = found.entry(cell.clone()).or_insert_with(|| {
            let status = status.clone();
            FoundCell { cell, nodes: Vec::new(), status }
        });
        if known.nodes.iter().all(|other| other.node != node.node) {
            known.nodes.push(node);
        }
        if status.applied > known.status.applied {
            known.status = status;
        }
    }
    // A member that is down must not keep its cell out of the directory.
    for (cell, node) in started {
        if let Some(known) = found.get_mut(cell).filter(|known| known.missing().contains(&node.node)) {
            known.nodes.push(node.clone());
        }
    }
    found.into_values().collect()
}

/// Returns the cells whose admin tokens are available. Starting a token command blocks the task, so calls in flight at that time could time out.
async fn fetch_tokens(cells: &Cells, ids: BTreeSet<CellId>) -> BTreeSet<CellId> {
    let permits = &Semaphore::new(TOKENS_AT_ONCE);
    let fetched = ids.into_iter().map(|cell| async move {
        let _permit = permits.acquire().await;
        if let Err(error) = cells.fetch_token(&cell).await {
            tracing::debug!(%cell, %error, "cannot identify the cell's nodes");
            return None;
        }
        Some(cell)
    });
    join_all(fetched).await.into_iter().flatten().collect()
}

/// Whether the node belongs to its cell's group: one that was replaced may still run.
fn is_member(status: &NodeStatus) -> bool {
    !status.wiped && status.members.iter().any(|member| member.node == status.node)
}

fn addresses(status: &NodeStatus, admin: std::net::SocketAddr) -> Option<CellNode> {
    let peer = status.members.iter().find(|member| member.node == status.node)?.peer;
    Some(CellNode { node: status.node, az: status.az.clone(), s3: status.s3?, admin, peer })
}

impl FoundCell {
    /// The nodes of the cell whose addresses are not known.
    pub fn missing(&self) -> Vec<NodeId> {
        let members = self.status.members.iter().map(|member| member.node);
        members.filter(|node| !self.nodes.iter().any(|known| known.node == *node)).collect()
    }

    /// The record for the directory.
    ///
    /// # Errors
    /// When the addresses of a member are unknown, or the cell's blueprint is not on this machine.
    pub fn adopted(
        &self,
        provisioner: &Provisioner,
        certifier: &Certifier,
        now: Timestamp,
    ) -> Result<AdoptedCell, String> {
        let cell = &self.cell;
        let hash = &self.status.blueprint_hash;
        if !self.missing().is_empty() {
            let nodes = self.missing().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            return Err(format!(
                "cannot add cell {cell} to the directory, because some nodes do not answer ({nodes}); start them"
            ));
        }
        let blueprint = provisioner.blueprints.with_hash(cell, hash);
        let missing = || {
            format!(
                "the blueprint of cell {cell} (hash {hash}) was not found; add its file to the blueprints directory"
            )
        };
        let blueprint = blueprint.ok_or_else(missing)?;
        let mut nodes = self.nodes.clone();
        nodes.sort_by_key(|node| node.node);
        let last = nodes.last().map_or(0, |node| node.node.0);
        Ok(AdoptedCell {
            cell: cell.clone(),
            blueprint_hash: hash.clone(),
            region: self.status.region.clone().unwrap_or_else(|| provisioner.region().into()),
            capacity: crate::placement::plan::headroom::figures(&blueprint.capacity),
            nodes,
            last_node: NodeId(last + NODE_IDS_SKIPPED),
            created: provisioner.requested(cell).unwrap_or(now),
            waived: certifier.waives(&blueprint.name),
            blueprint: blueprint.name,
        })
    }
}

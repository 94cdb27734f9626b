//! Discovers cells that are missing from the directory, using local processes, host reports and addresses supplied by
//! the operator.

use crate::{
    cell_client::CellAdminClient,
    certification::CertificateVerifier,
    directory::command::recovery::ImportedCell,
    limits::{CONCURRENT_NODE_IDENTIFICATIONS, CONCURRENT_TOKEN_FETCHES, NODE_IDS_SKIPPED_ON_RECOVERY},
    provision::Provisioner,
};
use bulkhead_api::CellNode;
use bulkhead_hosting::bootstrap::CellNodeAddress;
use bulkhead_model::{CellId, NodeId, Timestamp, api::cell::NodeStatus};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Semaphore;

/// A cell whose nodes respond.
#[derive(Debug)]
pub struct DiscoveredCell {
    pub cell: CellId,
    /// The addresses of its members.
    pub nodes: Vec<CellNode>,
    /// The status of the node with the highest applied index.
    pub status: NodeStatus,
}

/// Queries every known node for the cell to which it belongs. Cells of which no node responds are omitted.
/// `provisioned` are the nodes that the provisioner knows, and `operator_supplied_nodes` are those that an operator
/// specified.
pub async fn discover_cells(
    provisioned: &[(CellId, CellNode)],
    cell_admin: &CellAdminClient,
    operator_supplied_nodes: &[CellNodeAddress],
) -> Vec<DiscoveredCell> {
    let provisioned_nodes = provisioned.iter().cloned().map(|(cell, node)| (cell, node.admin, Some(node)));
    let operator_supplied_nodes =
        operator_supplied_nodes.iter().map(|address| (address.cell.clone(), address.admin, None));
    let mut nodes: Vec<_> = provisioned_nodes.chain(operator_supplied_nodes).collect();
    let ids: BTreeSet<CellId> = nodes.iter().map(|(cell, ..)| cell.clone()).collect();
    let cells_with_token = fetch_admin_tokens(cell_admin, ids).await;
    nodes.retain(|(cell, ..)| cells_with_token.contains(cell));

    let permits = &Semaphore::new(CONCURRENT_NODE_IDENTIFICATIONS);
    let requests = nodes.into_iter().map(|(cell, admin_address, node)| async move {
        let _permit = permits.acquire().await;
        let status = cell_admin.node_status(&cell, admin_address).await.ok().filter(|status| status.cell == cell)?;
        let node = node.or_else(|| node_from_status(&status, admin_address))?;
        (node.node == status.node && is_member(&status)).then_some((cell, node, status))
    });

    let mut discovered: BTreeMap<CellId, DiscoveredCell> = BTreeMap::new();
    for (cell, node, status) in join_all(requests).await.into_iter().flatten() {
        let entry = discovered.entry(cell.clone()).or_insert_with(|| {
            let status = status.clone();
            DiscoveredCell { cell, nodes: Vec::new(), status }
        });

        if entry.nodes.iter().all(|other| other.node != node.node) {
            entry.nodes.push(node);
        }
        if status.applied_index > entry.status.applied_index {
            entry.status = status;
        }
    }

    // Take the addresses of members that did not respond from the provisioner's list, so that a cell can be recorded
    // even if one of its members is down.
    for (cell, node) in provisioned {
        if let Some(entry) =
            discovered.get_mut(cell).filter(|entry| entry.members_without_address().contains(&node.node))
        {
            entry.nodes.push(node.clone());
        }
    }

    discovered.into_values().collect()
}

/// Fetches the admin token of each cell, and returns the cells for which that succeeded. This is done before any node
/// is queried, because a token may come from an external command, whose start blocks the task and could make concurrent
/// requests time out.
async fn fetch_admin_tokens(cell_admin: &CellAdminClient, ids: BTreeSet<CellId>) -> BTreeSet<CellId> {
    let permits = &Semaphore::new(CONCURRENT_TOKEN_FETCHES);
    let fetches = ids.into_iter().map(|cell| async move {
        let _permit = permits.acquire().await;
        if let Err(error) = cell_admin.fetch_token(&cell).await {
            tracing::debug!(%cell, %error, "cannot identify the cell's nodes");
            return None;
        }
        Some(cell)
    });

    join_all(fetches).await.into_iter().flatten().collect()
}

/// Whether the node belongs to its cell's Raft group. A node that was replaced may still be running.
fn is_member(status: &NodeStatus) -> bool {
    !status.must_be_replaced && status.members.iter().any(|member| member.node == status.node)
}

fn node_from_status(status: &NodeStatus, admin_address: std::net::SocketAddr) -> Option<CellNode> {
    let peer = status.members.iter().find(|member| member.node == status.node)?.peer_address;
    Some(CellNode { node: status.node, az: status.az.clone(), s3: status.s3_address?, admin: admin_address, peer })
}

impl DiscoveredCell {
    /// The nodes of the cell whose addresses are not known.
    pub fn members_without_address(&self) -> Vec<NodeId> {
        let members = self.status.members.iter().map(|member| member.node);
        members.filter(|node| !self.nodes.iter().any(|entry| entry.node == *node)).collect()
    }

    /// Builds the cell's record for the directory.
    ///
    /// # Errors
    /// Fails if the addresses of a member are unknown, or if the cell's blueprint is not found.
    pub fn to_record(
        &self,
        provisioner: &Provisioner,
        certificate_verifier: &CertificateVerifier,
        now: Timestamp,
    ) -> Result<ImportedCell, String> {
        let cell = &self.cell;
        let hash = &self.status.blueprint_hash;
        if !self.members_without_address().is_empty() {
            let nodes = self.members_without_address().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            return Err(format!(
                "cannot add cell {cell} to the directory, because some nodes do not answer ({nodes}); start them"
            ));
        }

        let blueprint = provisioner.find_blueprint(cell, hash)?;
        let mut nodes = self.nodes.clone();
        nodes.sort_by_key(|node| node.node);

        let last_node_id = nodes.last().map_or(0, |node| node.node.0);
        Ok(ImportedCell {
            cell: cell.clone(),
            blueprint_hash: hash.clone(),
            region: self.status.region.clone().unwrap_or_else(|| provisioner.default_region().into()),
            capacity: crate::placement::plan::headroom::declared_capacity(&blueprint.capacity),
            nodes,
            last_node_id: NodeId(last_node_id + NODE_IDS_SKIPPED_ON_RECOVERY),
            created: provisioner.cell_requested_at(cell).unwrap_or(now),
            is_certificate_waived: certificate_verifier.is_waived_for(&blueprint.name),
            blueprint: blueprint.name,
        })
    }
}

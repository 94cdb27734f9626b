//! Reads from expelled nodes: nodes that a cell recovery has excluded, and that may hold writes which the cell has
//! lost. Each call names one such node; calls to the cell as a whole never reach them.

use super::{CellAdminClient, CellError, tickets::TransferAccess, transient_failure};
use bulkhead_model::{AccountId, CellId, NodeId, Timestamp};
use bulkhead_transfer::{
    CellClient,
    call::TransferFailure,
    endpoints::{EXPELLED_INDEX, EXPELLED_KEY},
    ticket::{PublicKey, Ticket},
    unsent_writes::ExpelledIndexSummary,
};
use std::net::SocketAddr;

impl CellAdminClient {
    /// Returns a summary of an expelled node's index.
    ///
    /// # Errors
    /// Fails if the node is no longer in the cell's record or does not respond. The same applies to all calls below.
    pub async fn expelled_index_summary(&self, cell: &CellId, node: NodeId) -> Result<ExpelledIndexSummary, CellError> {
        let address = self.admin_address_of(cell, node)?;
        self.get_from_node(cell, address, EXPELLED_INDEX).await
    }

    /// Returns a transfer client that can only search and read the expelled node's writes.
    pub async fn expelled_node_client(
        &self,
        cell: &CellId,
        node: NodeId,
        account: AccountId,
    ) -> Result<CellClient, CellError> {
        let address = self.admin_address_of(cell, node)?;
        Ok(CellClient::new(cell.clone(), account, self.admin_client(cell).await?, &[address]).with_expelled_node(node))
    }

    /// Returns transfer clients for an expelled node and for the cell that receives its writes. Each side encrypts
    /// secrets with the other's public key.
    pub async fn clients_for_expelled_transfer(
        &self,
        cell: &CellId,
        node: NodeId,
        target_access: &TransferAccess,
    ) -> Result<Vec<CellClient>, TransferFailure> {
        let target_key = self.public_key(&target_access.cell).await?;
        let source = self.expelled_node_client(cell, node, target_access.account).await.map_err(transient_failure)?;
        let target = self.transfer_client_for_peer(&target_access.cell, target_access.account, None).await?;
        Ok(vec![
            source.with_peer_key(target_key),
            target.with_peer_key(self.expelled_node_public_key(cell, node).await?),
        ])
    }

    /// Issues a ticket (a worker's temporary permission) for the cell that receives the writes of an expelled node.
    pub async fn ticket_to_receive_expelled_writes(
        &self,
        cell: &CellId,
        node: NodeId,
        target_access: &TransferAccess,
        expires_at: Timestamp,
    ) -> Result<Ticket, TransferFailure> {
        let peer_key = self.expelled_node_public_key(cell, node).await?;
        self.issue_ticket_with_node_key(target_access, Some(peer_key), expires_at).await
    }

    pub fn admin_address_of(&self, cell: &CellId, node: NodeId) -> Result<SocketAddr, CellError> {
        let nodes = self.directory.local_cell(cell)?.map(|record| record.nodes).unwrap_or_default();
        let address = nodes.iter().find(|member| member.node == node).map(|member| member.admin);
        address.ok_or_else(|| CellError::Unreachable { cell: cell.clone(), reason: format!("it has no node {node}") })
    }

    /// Fetches the public key of an expelled node. It is not cached, because it changes when the node restarts.
    async fn expelled_node_public_key(&self, cell: &CellId, node: NodeId) -> Result<PublicKey, TransferFailure> {
        let address = self.admin_address_of(cell, node).map_err(transient_failure)?;
        self.get_from_node(cell, address, EXPELLED_KEY).await.map_err(transient_failure)
    }
}

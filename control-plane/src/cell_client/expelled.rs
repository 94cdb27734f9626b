//! Reads from the nodes that a recovery has expelled. They are addressed one by one, and never as part of their cell.

use super::{CellError, Cells, tickets::Access};
use bulkhead_model::{AccountId, CellId, NodeId, Timestamp};
use bulkhead_moves::{
    Link,
    call::Failure,
    rescue::{EXPELLED_INDEX_PATH, EXPELLED_KEY_PATH, ExpelledIndex},
    ticket::{PublicKey, Ticket},
};
use http::{Method, StatusCode};
use std::net::SocketAddr;

impl Cells {
    /// Returns `None` if the node's build cannot send its writes.
    ///
    /// # Errors
    /// When the node has left the cell or does not answer. The same holds for all calls below.
    pub async fn expelled_index(&self, cell: &CellId, node: NodeId) -> Result<Option<ExpelledIndex>, CellError> {
        let address = self.address_of(cell, node)?;
        match self.on_node(cell, address, Method::GET, EXPELLED_INDEX_PATH, None::<&()>).await {
            Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// A link that can only search and read the node's writes.
    pub async fn expelled_link(&self, cell: &CellId, node: NodeId, account: AccountId) -> Result<Link, CellError> {
        let address = self.address_of(cell, node)?;
        Ok(Link::new(cell.clone(), account, self.client(cell).await?, &[address]).to_expelled(node))
    }

    /// Links to an expelled node and to the cell that receives its writes, which seal secrets to each other.
    pub async fn links_from_expelled(&self, cell: &CellId, node: NodeId, home: &Access) -> Result<Vec<Link>, Failure> {
        let home_key = self.public_key(&home.cell).await?.ok_or_else(|| too_old(&home.cell))?;
        let source = self.expelled_link(cell, node, home.account).await.map_err(transient)?;
        let target = self.paired_link(&home.cell, home.account, None).await?;
        Ok(vec![source.paired(home_key), target.paired(self.expelled_key(cell, node).await?)])
    }

    /// A ticket for the cell that receives the writes of an expelled node.
    pub async fn ticket_from_expelled(
        &self,
        cell: &CellId,
        node: NodeId,
        home: &Access,
        expires: Timestamp,
    ) -> Result<Ticket, Failure> {
        let peer = self.expelled_key(cell, node).await?;
        self.ticket_with_peer(home, peer, expires).await?.ok_or_else(|| too_old(&home.cell))
    }

    pub fn address_of(&self, cell: &CellId, node: NodeId) -> Result<SocketAddr, CellError> {
        let nodes = self.directory.local_cell(cell)?.map(|record| record.nodes).unwrap_or_default();
        let address = nodes.iter().find(|known| known.node == node).map(|known| known.admin);
        address.ok_or_else(|| CellError::Unreachable { cell: cell.clone(), why: format!("it has no node {node}") })
    }

    /// Not cached, because it changes when the node restarts.
    async fn expelled_key(&self, cell: &CellId, node: NodeId) -> Result<PublicKey, Failure> {
        let address = self.address_of(cell, node).map_err(transient)?;
        self.on_node(cell, address, Method::GET, EXPELLED_KEY_PATH, None::<&()>).await.map_err(transient)
    }
}

fn too_old(cell: &CellId) -> Failure {
    Failure::Transient(format!("cell {cell} cannot receive the writes until all of its nodes are upgraded"))
}

fn transient(error: CellError) -> Failure {
    Failure::Transient(error.to_string())
}

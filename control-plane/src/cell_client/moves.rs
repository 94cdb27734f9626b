//! Calls for moving accounts.

use super::{CellError, Cells};
use crate::directory::{DirectoryError, read, record::gone::Rescue, rules::cell};
use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, api::cell::LargeAccount};
use bulkhead_moves::Link;
use http::{Method, StatusCode};
use std::net::SocketAddr;

impl Cells {
    /// The admin APIs of a cell's nodes; `None` for a cell that is written off or removed.
    ///
    /// # Errors
    /// When the directory cannot be read, or the cell fails. The same holds for all calls below.
    pub fn addresses(&self, id: &CellId) -> Result<Option<Vec<SocketAddr>>, CellError> {
        let record = self.directory.local_cell(id)?.filter(|record| cell::runs(&record.state));
        let nodes = record.map(|record| self.without_expelled(id, record.nodes)).transpose()?;
        Ok(nodes.map(|nodes| nodes.iter().map(|node| node.admin).collect()))
    }

    /// A mover's link to an account in a cell; `None` as above.
    pub async fn link(&self, id: &CellId, account: AccountId) -> Result<Option<Link>, CellError> {
        let Some(nodes) = self.addresses(id)? else { return Ok(None) };
        Ok(Some(Link::new(id.clone(), account, self.client(id).await?, &nodes)))
    }

    /// The nodes of a written-off cell, while its writes are being saved.
    pub fn returned_nodes(&self, id: &CellId) -> Result<Option<Vec<CellNode>>, DirectoryError> {
        let known = read::written_off_cell(&self.directory.local_view(), id)?;
        Ok(known.filter(|known| matches!(known.rescue, Rescue::Running(_) | Rescue::Saved)).map(|known| known.nodes))
    }

    /// The admin APIs of a cell that is in service or has returned.
    pub fn transfer_addresses(&self, id: &CellId) -> Result<Option<Vec<SocketAddr>>, CellError> {
        let returned = self.returned_nodes(id)?.map(|nodes| nodes.iter().map(|node| node.admin).collect());
        Ok(self.addresses(id)?.or(returned))
    }

    /// The messages that wait in an account's queues. `None` if the account uses no queues, the cell lacks it, or the cell is written off.
    pub async fn messages(&self, id: &CellId, account: AccountId) -> Result<Option<u64>, CellError> {
        if self.addresses(id)?.is_none() {
            return Ok(None);
        }
        match self.usage(id, account).await {
            Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            usage => Ok(usage?.messages),
        }
    }

    /// Whether all nodes of a cell can store queues.
    pub async fn supports_queues(&self, id: &CellId) -> Result<bool, CellError> {
        const FORMAT_OF_QUEUES: u8 = 14;
        Ok(self.index_format(id, &self.nodes(id)?).await? >= Some(FORMAT_OF_QUEUES))
    }

    /// The accounts that hold the most in a cell. All nodes are asked at once, so that a cell that is down is known soon.
    pub async fn largest(&self, id: &CellId) -> Result<Vec<LargeAccount>, CellError> {
        self.on_first_node(id, Method::GET, "/admin/v1/holdings/largest", None::<()>).await
    }
}

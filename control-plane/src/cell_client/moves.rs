//! Calls for moving accounts between cells. A cell that is *written off* has been declared permanently lost.

use super::{CellAdminClient, CellError};
use crate::directory::{DirectoryError, read, record::disaster_recovery::UnsentWritesState, rules::cell};
use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, api::cell::ACCOUNT_USAGE};
use bulkhead_transfer::CellClient;
use http::StatusCode;
use std::net::SocketAddr;

impl CellAdminClient {
    /// Returns the admin addresses of a cell's nodes, or `None` for a cell that is written off or removed.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or if the cell fails. The same applies to all calls below.
    pub fn admin_addresses(&self, cell_id: &CellId) -> Result<Option<Vec<SocketAddr>>, CellError> {
        let record = self.directory.local_cell(cell_id)?.filter(|record| cell::should_run(&record.state));
        let nodes = record.map(|record| self.without_expelled(cell_id, record.nodes)).transpose()?;
        Ok(nodes.map(|nodes| nodes.iter().map(|node| node.admin).collect()))
    }

    /// Returns a transfer client for an account in a cell, or `None` if the cell is written off or removed.
    pub async fn transfer_client(&self, cell_id: &CellId, account: AccountId) -> Result<Option<CellClient>, CellError> {
        let Some(nodes) = self.admin_addresses(cell_id)? else { return Ok(None) };
        Ok(Some(CellClient::new(cell_id.clone(), account, self.admin_client(cell_id).await?, &nodes)))
    }

    /// Returns the nodes of a written-off cell that has become reachable again, once the saving of its unsent writes
    /// has started. Returns `None` for any other cell.
    pub fn reachable_written_off_nodes(&self, cell_id: &CellId) -> Result<Option<Vec<CellNode>>, DirectoryError> {
        let record = read::written_off_cell(&self.directory.local_view(), cell_id)?;
        Ok(record
            .filter(|record| {
                matches!(record.unsent_writes_state, UnsentWritesState::Running(_) | UnsentWritesState::Saved)
            })
            .map(|record| record.nodes))
    }

    /// Returns the admin addresses of a cell that is in service, or that was written off and has become reachable
    /// again.
    pub fn transfer_addresses(&self, cell_id: &CellId) -> Result<Option<Vec<SocketAddr>>, CellError> {
        let written_off_addresses =
            self.reachable_written_off_nodes(cell_id)?.map(|nodes| nodes.iter().map(|node| node.admin).collect());
        Ok(self.admin_addresses(cell_id)?.or(written_off_addresses))
    }

    /// Returns the number of messages in an account's queues. Returns `None` if the account uses no queues, the cell
    /// does not have the account, or the cell is written off.
    pub async fn queued_message_count(&self, cell_id: &CellId, account: AccountId) -> Result<Option<u64>, CellError> {
        if self.admin_addresses(cell_id)?.is_none() {
            return Ok(None);
        }
        match self.get(cell_id, ACCOUNT_USAGE.with_ids(&account)).await {
            Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            usage => Ok(usage?.messages),
        }
    }
}

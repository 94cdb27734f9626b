//! Calls that recover a cell that has lost a majority of the voters in its Raft group. The group replicates the cell's
//! index (metadata database).

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    AccountId, CellId, NodeId,
    api::cell::{
        AccountDocument, AccountRestrictions, FreshnessMarker, IndexCopyStatus, IndexRecovery, RecoverIndex,
        UncheckedAccount,
    },
};
use http::Method;
use std::net::SocketAddr;

impl CellAdminClient {
    /// Returns the state of one node's copy of the index.
    ///
    /// # Errors
    /// Fails if the node or cell does not confirm. The same applies to all calls below.
    pub async fn index_copy_status(&self, cell: &CellId, node: SocketAddr) -> Result<IndexCopyStatus, CellError> {
        self.call_node(cell, node, Method::GET, "/admin/v1/recovery/index", None::<&()>).await
    }

    pub async fn expel_nodes(
        &self,
        cell: &CellId,
        node: SocketAddr,
        expelled_nodes: &[NodeId],
    ) -> Result<(), CellError> {
        self.call_node(cell, node, Method::POST, "/admin/v1/recovery/expel", Some(&expelled_nodes)).await
    }

    pub async fn readmit_expelled_node(&self, cell: &CellId, node: SocketAddr) -> Result<(), CellError> {
        self.call_node(cell, node, Method::DELETE, "/admin/v1/recovery/expel", None::<&()>).await
    }

    /// Returns a page of the restrictions (records of withdrawn access) in one node's copy of the index.
    pub async fn restrictions_on_node(
        &self,
        cell: &CellId,
        node: SocketAddr,
        after: Option<AccountId>,
    ) -> Result<Vec<AccountRestrictions>, CellError> {
        let query = after.map(|after| format!("?after={after}")).unwrap_or_default();
        self.call_node(cell, node, Method::GET, &format!("/admin/v1/recovery/restrictions{query}"), None::<&()>).await
    }

    pub async fn recover_index(&self, cell: &CellId, node: SocketAddr, body: &RecoverIndex) -> Result<(), CellError> {
        self.call_node(cell, node, Method::POST, "/admin/v1/recovery", Some(body)).await
    }

    /// Writes a freshness marker to the cell: a timestamp that later reveals whether the cell's disks were restored to
    /// an older state.
    pub async fn write_freshness_marker(&self, cell: &CellId, marker: &FreshnessMarker) -> Result<(), CellError> {
        self.call_any_node(cell, Method::PUT, "/admin/v1/recovery/checkpoint", Some(marker)).await
    }

    pub async fn latest_recovery(&self, cell: &CellId) -> Result<Option<IndexRecovery>, CellError> {
        self.call_any_node(cell, Method::GET, "/admin/v1/recovery", None::<&()>).await
    }

    pub async fn accounts_unchecked_since_recovery(&self, cell: &CellId) -> Result<Vec<UncheckedAccount>, CellError> {
        self.fetch_all_pages(cell, "unchecked", |unchecked: &UncheckedAccount| unchecked.account.to_string()).await
    }

    pub async fn resume_account_after_recovery(
        &self,
        cell: &CellId,
        account: AccountId,
        document: &AccountDocument,
    ) -> Result<(), CellError> {
        self.call_any_node(cell, Method::PUT, &format!("/admin/v1/recovery/accounts/{account}"), Some(document)).await
    }

    pub async fn mark_checked_after_recovery(&self, cell: &CellId, account: AccountId) -> Result<(), CellError> {
        self.call_any_node(cell, Method::DELETE, &format!("/admin/v1/recovery/accounts/{account}"), None::<&()>).await
    }

    pub async fn finish_recovery(&self, cell: &CellId) -> Result<(), CellError> {
        self.call_any_node(cell, Method::POST, "/admin/v1/recovery/finish", None::<&()>).await
    }
}

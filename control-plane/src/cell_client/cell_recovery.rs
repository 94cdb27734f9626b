//! Calls that recover a cell after it has lost most of its voters.

use super::{CellError, Cells, restrictions::if_supported};
use bulkhead_model::{
    AccountId, CellId, NodeId,
    api::cell::{
        AccountDocument, Checkpoint, HeldRestrictions, IndexCopy, IndexRecovery, RecoverIndex, UncheckedAccount,
    },
};
use http::Method;
use std::net::SocketAddr;

impl Cells {
    /// # Errors
    /// When the node or cell does not confirm. The same holds for all calls below.
    pub async fn index_copy(&self, cell: &CellId, node: SocketAddr) -> Result<IndexCopy, CellError> {
        self.on_node(cell, node, Method::GET, "/admin/v1/recovery/index", None::<&()>).await
    }

    pub async fn expel(&self, cell: &CellId, node: SocketAddr, expelled: &[NodeId]) -> Result<(), CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/recovery/expel", Some(&expelled)).await
    }

    pub async fn readmit(&self, cell: &CellId, node: SocketAddr) -> Result<(), CellError> {
        self.on_node(cell, node, Method::DELETE, "/admin/v1/recovery/expel", None::<&()>).await
    }

    /// A page of the restrictions in one node's copy of the index.
    pub async fn local_restrictions(
        &self,
        cell: &CellId,
        node: SocketAddr,
        after: Option<AccountId>,
    ) -> Result<Vec<HeldRestrictions>, CellError> {
        let query = after.map(|after| format!("?after={after}")).unwrap_or_default();
        self.on_node(cell, node, Method::GET, &format!("/admin/v1/recovery/restrictions{query}"), None::<&()>).await
    }

    pub async fn recover_index(&self, cell: &CellId, node: SocketAddr, body: &RecoverIndex) -> Result<(), CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/recovery", Some(body)).await
    }

    /// Returns false if the cell has an older format.
    pub async fn write_checkpoint(&self, cell: &CellId, checkpoint: &Checkpoint) -> Result<bool, CellError> {
        let written = self.on_any_node(cell, Method::PUT, "/admin/v1/recovery/checkpoint", Some(checkpoint)).await;
        if_supported(written.map(|()| true))
    }

    pub async fn latest_recovery(&self, cell: &CellId) -> Result<Option<IndexRecovery>, CellError> {
        if_supported(self.on_any_node(cell, Method::GET, "/admin/v1/recovery", None::<&()>).await)
    }

    pub async fn unchecked_accounts(&self, cell: &CellId) -> Result<Vec<UncheckedAccount>, CellError> {
        self.pages(cell, "unchecked", |unchecked: &UncheckedAccount| unchecked.account.to_string()).await
    }

    pub async fn resume_account(
        &self,
        cell: &CellId,
        account: AccountId,
        document: &AccountDocument,
    ) -> Result<(), CellError> {
        self.on_any_node(cell, Method::PUT, &format!("/admin/v1/recovery/accounts/{account}"), Some(document)).await
    }

    pub async fn mark_checked(&self, cell: &CellId, account: AccountId) -> Result<(), CellError> {
        self.on_any_node(cell, Method::DELETE, &format!("/admin/v1/recovery/accounts/{account}"), None::<&()>).await
    }

    pub async fn finish_recovery(&self, cell: &CellId) -> Result<(), CellError> {
        self.on_any_node(cell, Method::POST, "/admin/v1/recovery/finish", None::<&()>).await
    }
}

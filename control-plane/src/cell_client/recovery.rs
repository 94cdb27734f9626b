//! Calls used only to recover a lost directory.

use super::{CellError, Cells, first_success, restrictions::if_supported};
use crate::limits::{CELL_CALL_DEADLINE, POLL_PAUSE, RECONCILE_INTERVAL};
use bulkhead_api::CellNode;
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{HeldConfiguration, HeldCopy},
    holdings::HoldingsSum,
    tombstone::Tombstone,
};
use bulkhead_service::client::{Client, ClientError};
use futures::FutureExt as _;
use http::Method;
use serde::de::IgnoredAny;
use std::{net::SocketAddr, time::Duration};

impl Cells {
    /// The copies and fenced accounts that the cell holds, in the order of their ids.
    ///
    /// # Errors
    /// When the cell does not answer. The same holds for all calls below.
    pub async fn held_copies(&self, cell: &CellId) -> Result<Vec<HeldCopy>, CellError> {
        self.pages(cell, "copies", |held: &HeldCopy| held.account.account.to_string()).await
    }

    /// Counts and digest of what the cell holds, which take seconds in a large cell. Asks all nodes at once, and waits up to `patience` for those
    /// that keep responding to other calls, so that a cell that is down is known soon.
    pub async fn holdings(&self, cell: &CellId, patience: Duration) -> Result<HoldingsSum, CellError> {
        let client = self.client(cell).await?;
        let nodes = self.nodes(cell)?;
        let answers = nodes.into_iter().map(|node| holdings_at(client.clone(), node.admin, patience).boxed()).collect();
        first_success(cell, answers).await
    }

    /// A cell whose build lacks this call has no tombstones.
    pub async fn held_tombstones(&self, cell: &CellId) -> Result<Vec<Tombstone>, CellError> {
        if_supported(self.pages(cell, "tombstones", Tombstone::path).await)
    }

    /// The cell that a copy has been following. Kept copies and older builds do not know it.
    pub async fn source_of_copy(&self, cell: &CellId, account: AccountId) -> Result<Option<CellId>, CellError> {
        let after = AccountId::new(account.value() - 1).map(|before| format!("?after={before}")).unwrap_or_default();
        let path = format!("/admin/v1/holdings/copies{after}");
        let page: Vec<HeldCopy> = if_supported(self.on_any_node(cell, Method::GET, &path, None::<&()>).await)?;
        Ok(page.into_iter().find(|copy| copy.account.account == account).and_then(|copy| copy.follows))
    }

    /// Whether no process responds at a node's admin address.
    pub async fn is_silent(&self, node: &CellNode) -> bool {
        let client = self.s3_client();
        let asked = client.json::<(), ()>(Method::GET, node.admin, "/livez", None, CELL_CALL_DEADLINE).await;
        match asked {
            Ok(()) | Err(ClientError::Refused { .. } | ClientError::Malformed(_) | ClientError::Untrusted(_)) => false,
            Err(
                ClientError::Unusable(_)
                | ClientError::Unreachable(_)
                | ClientError::Lost(_)
                | ClientError::TimedOut(_),
            ) => true,
        }
    }

    pub async fn held_configuration(&self, cell: &CellId) -> Result<HeldConfiguration, CellError> {
        self.on_any_node(cell, Method::GET, "/admin/v1/holdings/configuration", None::<&()>).await
    }

    /// Stores the notes from which a lost directory is rebuilt.
    pub async fn put_notes(&self, cell: &CellId, notes: &str) -> Result<(), CellError> {
        self.on_any_node(cell, Method::PUT, "/admin/v1/fleet/notes", Some(notes)).await
    }
}

async fn holdings_at(client: Client, node: SocketAddr, patience: Duration) -> Result<HoldingsSum, ClientError> {
    let is_silent = async {
        tokio::time::sleep(POLL_PAUSE).await;
        loop {
            match client.json::<(), IgnoredAny>(Method::GET, node, "/admin/v1/status", None, CELL_CALL_DEADLINE).await {
                Ok(_) | Err(ClientError::Refused { .. }) => tokio::time::sleep(RECONCILE_INTERVAL).await,
                Err(error) => break error,
            }
        }
    };
    tokio::select! {
        biased;
        answer = client.json::<(), HoldingsSum>(Method::GET, node, "/admin/v1/holdings", None, patience) => answer,
        error = is_silent => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{Router, routing::get};
    use bulkhead_service::{
        Env,
        http::{Options, serve},
    };

    #[tokio::test]
    async fn the_wait_for_a_sum_ends_when_the_node_fails_a_status_request() {
        let routes = Router::new()
            .route("/admin/v1/holdings", get(std::future::pending::<()>))
            .route("/admin/v1/status", get("not JSON"));
        let node = serve(&Env::for_tests(1), ([127, 0, 0, 1], 0).into(), Options::new("test"), routes)
            .await
            .expect("a free port");
        let answer = holdings_at(Client::new(None, None), node.address, crate::limits::REQUEST_DEADLINE).await;
        assert!(matches!(answer, Err(ClientError::Malformed(_))), "{answer:?}");
    }
}

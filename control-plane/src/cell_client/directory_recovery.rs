//! Calls that are used to rebuild a lost directory (the control plane's database) from the cells.

use super::{CellAdminClient, CellError, first_success};
use crate::limits::{CELL_CALL_TIMEOUT, POLL_INTERVAL, RECONCILE_INTERVAL};
use bulkhead_api::CellNode;
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{INVENTORY_DIGEST, NODE_STATUS, STORED_COPIES, STORED_TOMBSTONES, StoredCopy},
    inventory::InventoryDigest,
    tombstone::Tombstone,
};
use bulkhead_service::client::{Client, ClientError};
use futures::FutureExt as _;
use http::Method;
use serde::de::IgnoredAny;
use std::{net::SocketAddr, time::Duration};

impl CellAdminClient {
    /// Returns the accounts that the cell stores but does not serve, ordered by id: copies, and accounts that are
    /// fenced (blocked because they are moving away).
    ///
    /// # Errors
    /// Fails if the cell does not respond. The same applies to all calls below.
    pub async fn stored_copies(&self, cell: &CellId) -> Result<Vec<StoredCopy>, CellError> {
        self.fetch_all_pages(cell, STORED_COPIES, |entry: &StoredCopy| entry.account.account_id.to_string()).await
    }

    /// Returns the number of the cell's accounts, keys and bucket names, and a digest of them. All nodes are called
    /// concurrently.
    ///
    /// The computation takes seconds in a large cell. The call therefore waits up to `timeout`, but only for nodes that
    /// keep responding to status requests, so that a cell that is down is detected quickly.
    pub async fn inventory_digest(&self, cell: &CellId, timeout: Duration) -> Result<InventoryDigest, CellError> {
        let client = self.admin_client(cell).await?;
        let nodes = self.nodes_in_call_order(cell)?;
        let responses = nodes
            .into_iter()
            .map(|node| fetch_node_inventory_digest(client.clone(), node.admin, timeout).boxed())
            .collect();
        first_success(cell, responses).await
    }

    /// Returns the cell's tombstones (deletion records).
    pub async fn stored_tombstones(&self, cell: &CellId) -> Result<Vec<Tombstone>, CellError> {
        self.fetch_all_pages(cell, STORED_TOMBSTONES, Tombstone::storage_key).await
    }

    /// Returns the cell from which the account's copy in `cell` is updated. Returns `None` for a kept copy that a move
    /// left behind, because its source is not recorded.
    pub async fn source_of_copy(&self, cell: &CellId, account: AccountId) -> Result<Option<CellId>, CellError> {
        let previous_id = AccountId::new(account.value() - 1).ok();
        let page = self.get(cell, STORED_COPIES.without_ids().with_query("after", previous_id)).await?;
        Ok(page.into_iter().find(|copy| copy.account.account_id == account).and_then(|copy| copy.source_cell))
    }

    /// Whether no process responds at a node's admin address.
    pub async fn is_unresponsive(&self, node: &CellNode) -> bool {
        let client = self.s3_client();
        let result = client.call_json::<(), ()>(Method::GET, node.admin, "/livez", None, CELL_CALL_TIMEOUT).await;
        match result {
            Ok(())
            | Err(
                ClientError::Rejected { .. } | ClientError::MalformedResponse(_) | ClientError::CertificateRejected(_),
            ) => false,
            Err(
                ClientError::InvalidRequest(_)
                | ClientError::Unreachable(_)
                | ClientError::ConnectionLost(_)
                | ClientError::TimedOut(_),
            ) => true,
        }
    }
}

async fn fetch_node_inventory_digest(
    client: Client,
    node: SocketAddr,
    timeout: Duration,
) -> Result<InventoryDigest, ClientError> {
    let wait_for_status_failure = async {
        tokio::time::sleep(POLL_INTERVAL).await;
        loop {
            match client
                .call_json::<(), IgnoredAny>(Method::GET, node, NODE_STATUS.spec.path, None, CELL_CALL_TIMEOUT)
                .await
            {
                Ok(_) | Err(ClientError::Rejected { .. }) => tokio::time::sleep(RECONCILE_INTERVAL).await,
                Err(error) => break error,
            }
        }
    };

    tokio::select! {
        biased;
        response = client.call_endpoint(node, INVENTORY_DIGEST, &(), timeout) => response,
        error = wait_for_status_failure => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{Router, routing::get};
    use bulkhead_service::{
        Env,
        http::{ListenerOptions, serve},
    };

    #[tokio::test]
    async fn inventory_call_ends_when_node_fails_a_status_request() {
        let routes = Router::new()
            .route("/admin/v1/holdings", get(std::future::pending::<()>))
            .route("/admin/v1/status", get("not JSON"));
        let node = serve(&Env::for_tests(1), ([127, 0, 0, 1], 0).into(), ListenerOptions::new("test"), routes)
            .await
            .expect("a free port");
        let response =
            fetch_node_inventory_digest(Client::new(None, None), node.address, crate::limits::API_REQUEST_TIMEOUT)
                .await;
        assert!(matches!(response, Err(ClientError::MalformedResponse(_))), "{response:?}");
    }
}

//! Queries nodes for the status of their cell endpoints, the listeners to which clients connect directly.

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    CellId,
    api::endpoint::{ENDPOINT_STATUS_PATH, EndpointStatus},
};
use http::{Method, StatusCode};
use std::net::SocketAddr;

impl CellAdminClient {
    /// Returns the status of one node's cell endpoint, or `None` if the node's build predates cell endpoints.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn endpoint_status(&self, cell: &CellId, node: SocketAddr) -> Result<Option<EndpointStatus>, CellError> {
        match self.call_node(cell, node, Method::GET, ENDPOINT_STATUS_PATH, None::<&()>).await {
            Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            status => status.map(Some),
        }
    }

    /// Returns the address at which a node's endpoint is ready to serve plain HTTP, if there is one.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn plain_http_endpoint(&self, cell: &CellId, node: SocketAddr) -> Result<Option<SocketAddr>, CellError> {
        let status = self.endpoint_status(cell, node).await?;
        Ok(status.filter(|status| status.ready && !status.redirects_to_https).and_then(|status| status.http))
    }
}

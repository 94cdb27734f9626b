//! Queries nodes for the status of their cell endpoints, the listeners to which clients connect directly.

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    CellId,
    api::endpoint::{ENDPOINT_STATUS_PATH, EndpointStatus},
};
use http::Method;
use std::net::SocketAddr;

impl CellAdminClient {
    /// Returns the status of one node's cell endpoint.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn endpoint_status(&self, cell: &CellId, node: SocketAddr) -> Result<EndpointStatus, CellError> {
        self.call_node(cell, node, Method::GET, ENDPOINT_STATUS_PATH, None::<&()>).await
    }

    /// Returns the address at which a node's endpoint is ready to serve plain HTTP, if there is one.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn plain_http_endpoint(&self, cell: &CellId, node: SocketAddr) -> Result<Option<SocketAddr>, CellError> {
        let status = self.endpoint_status(cell, node).await?;
        Ok(status.http.filter(|_| status.ready && !status.redirects_to_https))
    }
}

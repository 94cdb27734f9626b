//! Client for the cells' admin APIs. Every call is idempotent, so it can be retried on another node.
//!
//! The calls are declared in [`bulkhead_model::api::cell`]. Methods here choose the nodes, or combine several calls.
//! Secrets pass through this client but are never stored or logged.

mod accounts;
pub mod damage;
mod directory_recovery;
pub mod disks;
mod expelled_nodes;
mod moves;
pub mod summary;
#[cfg(test)]
mod tests;
pub mod tickets;

use crate::{
    directory::{Directory, DirectoryError, read},
    limits::{API_REQUEST_TIMEOUT, CELL_CALL_TIMEOUT, CONCURRENT_NODE_QUERIES, POLL_INTERVAL},
    provision::tokens::{CellTokens, TokenError},
};
use bulkhead_api::{CellLoad, CellNode, CellNodeJobs, CellNodeLoad, NodeQuarantine};
use bulkhead_model::{
    AccountId, CellId, FleetId, NodeId, Timestamp,
    api::{
        audit::{AuditQuery, AuditQueryResult},
        cell::{
            ACCOUNT_USAGE, IndexFormatAndDigests, NODE_JOBS, NODE_LOAD, NODE_STATUS, NODE_STORAGE, NodeStatus,
            QUARANTINED_REQUESTS, REPLICA_STATUS, SEARCH_JOURNAL, STORED_ACCOUNTS, STORED_BUCKETS, StoredAccount,
            StoredBucket, UNCHECKED_ACCOUNTS, UncheckedAccount,
        },
        endpoint::ENDPOINT_STATUS,
        error::OTHER_FLEET_CODE,
        typed_endpoint::{Endpoint, ResolvedEndpoint},
    },
};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, ClientError},
    delegation::KeyPair,
    tls::TransportSecurity,
};
use bulkhead_transfer::call::TransferFailure;
use disks::NodeStorageResponse;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, select_ok},
    stream::FuturesUnordered,
};
use http::StatusCode;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::HashMap, net::SocketAddr, sync::Arc};

/// The reasons that a call to a cell can fail.
#[derive(Debug, thiserror::Error)]
pub enum CellError {
    /// The call was not executed.
    #[error("cell {cell} cannot be reached: {reason}")]
    Unreachable { cell: CellId, reason: String },
    /// The call was not executed, because a TLS certificate was rejected.
    #[error("cell {cell} cannot be reached: {reason}")]
    TlsRejected { cell: CellId, reason: String },
    /// The call may have been executed, or may still be.
    #[error("cell {cell} did not confirm in time: {reason}")]
    OutcomeUnknown {
        cell: CellId,
        reason: String,
        /// No node responded at all.
        no_response: bool,
    },
    /// The cell rejected the call, and a retry would not help.
    #[error("cell {cell} refused: {reason}")]
    Rejected {
        cell: CellId,
        status: StatusCode,
        /// The code of [`bulkhead_model::api::error::ApiError`].
        code: String,
        reason: String,
    },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("cannot get the cell's admin token: {0}")]
    AdminToken(#[from] TokenError),
}

impl CellError {
    /// Whether the cell rejected the call because it belongs to another fleet.
    pub fn is_other_fleet_rejection(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if code == OTHER_FLEET_CODE)
    }

    /// Returns the cell if the error means that it did not respond.
    pub fn unresponsive_cell(&self) -> Option<&CellId> {
        match self {
            Self::Unreachable { cell, .. }
            | Self::TlsRejected { cell, .. }
            | Self::OutcomeUnknown { cell, no_response: true, .. } => Some(cell),
            Self::OutcomeUnknown { .. } | Self::Rejected { .. } | Self::Directory(_) | Self::AdminToken(_) => None,
        }
    }
}

/// The values for which a cached client is valid: the cell's creation time, and the id of this fleet.
type ClientCacheKey = (Timestamp, Option<FleetId>);

/// A cell's admin token, and the HTTP client that presents it.
#[derive(Clone)]
struct CellCredentials {
    client: Client,
    token: Token,
}

/// Client for all cells. Cheap to clone.
#[derive(Clone)]
pub struct CellAdminClient {
    directory: Directory,
    tokens: CellTokens,
    transport: TransportSecurity,
    env: Env,
    /// The cached client of each cell, with the values for which it is valid. They are checked on each use, because
    /// another control plane node may have removed the cell and created one with the same name and a different token.
    clients: Arc<Mutex<HashMap<CellId, (ClientCacheKey, CellCredentials)>>>,
    /// The node of each cell that responded most recently. It is tried first, because each call to a hanging node costs
    /// a full timeout.
    last_responder: Arc<Mutex<HashMap<CellId, SocketAddr>>>,
    /// Limits how many nodes are queried individually at once. That happens when a node is missing from the status
    /// summary that another node of its cell returned.
    direct_call_permits: Arc<tokio::sync::Semaphore>,
    ticket_key_cache: Arc<Mutex<HashMap<CellId, tickets::CachedKeys>>>,
}

impl CellAdminClient {
    /// Creates a client that gets node addresses from the directory and tokens from the provisioner, and sends calls
    /// over `transport`.
    pub fn new(directory: Directory, tokens: CellTokens, transport: TransportSecurity, env: Env) -> Self {
        Self {
            directory,
            tokens,
            transport,
            env,
            clients: Arc::default(),
            direct_call_permits: Arc::new(tokio::sync::Semaphore::new(CONCURRENT_NODE_QUERIES)),
            last_responder: Arc::default(),
            ticket_key_cache: Arc::default(),
        }
    }

    /// Fetches a cell's admin token for later calls, unless it is cached.
    pub async fn fetch_token(&self, cell: &CellId) -> Result<(), CellError> {
        self.admin_client(cell).await.map(drop)
    }

    /// Returns a client for the nodes' S3 listeners. It sends no admin token, because S3 requests are signed.
    pub fn s3_client(&self) -> Client {
        Client::new(None, self.transport.client_config())
    }

    /// Removes the cached state of a deleted cell.
    pub fn clear_cached_state(&self, cell: &CellId) {
        self.clients.lock().remove(cell);
        self.last_responder.lock().remove(cell);
        self.ticket_key_cache.lock().remove(cell);
    }

    /// The accounts that the cell holds, in the order of their ids.
    pub async fn stored_accounts(&self, cell: &CellId) -> Result<Vec<StoredAccount>, CellError> {
        self.fetch_all_pages(cell, STORED_ACCOUNTS, |entry: &StoredAccount| entry.account_id.to_string()).await
    }

    /// The buckets that the cell holds, in the order of their names.
    pub async fn stored_buckets(&self, cell: &CellId) -> Result<Vec<StoredBucket>, CellError> {
        self.fetch_all_pages(cell, STORED_BUCKETS, |entry: &StoredBucket| entry.bucket.clone()).await
    }

    pub async fn accounts_unchecked_since_recovery(&self, cell: &CellId) -> Result<Vec<UncheckedAccount>, CellError> {
        self.fetch_all_pages(cell, UNCHECKED_ACCOUNTS, |unchecked: &UncheckedAccount| unchecked.account.to_string())
            .await
    }

    /// Fetches all pages of a list, such as the cell's accounts or buckets. An empty page ends the list.
    async fn fetch_all_pages<T: DeserializeOwned>(
        &self,
        cell: &CellId,
        endpoint: Endpoint<(), Vec<T>>,
        cursor_of: fn(&T) -> String,
    ) -> Result<Vec<T>, CellError> {
        let endpoint = endpoint.without_ids();
        let mut items = Vec::new();
        let mut cursor = None;
        loop {
            let page = self.get(cell, endpoint.clone().with_query("after", cursor)).await?;
            let Some(last) = page.last() else { return Ok(items) };
            cursor = Some(cursor_of(last));
            items.extend(page);
        }
    }

    /// Returns one node's view of itself and its cell.
    pub async fn node_status(&self, cell: &CellId, node: SocketAddr) -> Result<NodeStatus, CellError> {
        self.get_from_node(cell, node, NODE_STATUS).await
    }

    /// Returns the address at which a node's endpoint is ready to serve plain HTTP, if there is one.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn plain_http_endpoint(&self, cell: &CellId, node: SocketAddr) -> Result<Option<SocketAddr>, CellError> {
        let status = self.get_from_node(cell, node, ENDPOINT_STATUS).await?;
        Ok(status.http.filter(|_| status.ready && !status.redirects_to_https))
    }

    /// Checks that a cell serves requests: one of its nodes must complete a read that needs a majority. All nodes are
    /// called concurrently.
    ///
    /// # Errors
    /// Fails with the error of one of the nodes if none completes the read.
    pub async fn check_serving(&self, cell: &CellId) -> Result<(), CellError> {
        let client = self.admin_client(cell).await?;
        let nodes = self.nodes_in_call_order(cell)?;
        if nodes.is_empty() {
            return Err(CellError::Unreachable { cell: cell.clone(), reason: "it has no nodes".into() });
        }

        let call_node = |node: CellNode| {
            let client = client.clone();
            let cell = cell.clone();
            let attempt = async move {
                let endpoint = ACCOUNT_USAGE.with_ids(&AccountId::FIRST);
                let read = client.call_endpoint(node.admin, endpoint, &(), CELL_CALL_TIMEOUT);
                match read.await.map_err(|error| cell_error(&cell, error)) {
                    // A "no such account" error also shows that the read completed.
                    Ok(_) | Err(CellError::Rejected { .. }) => Ok(()),
                    Err(error) => Err(error),
                }
            };

            attempt.boxed()
        };

        select_ok(nodes.into_iter().map(call_node)).await.map(|((), _)| ())
    }

    /// Returns the storage statistics of all nodes of a cell. A node that does not respond is included with its error.
    pub async fn storage_reports(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
    ) -> Result<Vec<NodeStorageResponse>, CellError> {
        let responses = self.get_from_all_nodes(cell, nodes, NODE_STORAGE).await?;
        Ok(responses.into_iter().map(|(node, storage)| NodeStorageResponse { node, storage }).collect())
    }

    /// Returns, for each node, the format version of its copy of the index and digests of that copy's contents.
    pub async fn index_replica_statuses(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
    ) -> Result<Vec<(NodeId, Result<IndexFormatAndDigests, String>)>, CellError> {
        self.get_from_all_nodes(cell, nodes, REPLICA_STATUS).await
    }

    /// Returns the newest index format that any node of the cell writes.
    pub async fn index_format(&self, cell: &CellId, nodes: &[CellNode]) -> Result<u8, CellError> {
        let formats = self
            .index_replica_statuses(cell, nodes)
            .await?
            .into_iter()
            .filter_map(|(_, replica)| Some(replica.ok()?.format));
        if let Some(format) = formats.max() {
            return Ok(format);
        }

        Ok(self.call_concurrently(cell, REPLICA_STATUS, &()).await?.format)
    }

    /// Returns the load of all nodes of a cell. A node that does not respond is included with its error.
    pub async fn load_report(&self, cell: &CellId, nodes: &[CellNode]) -> Result<CellLoad, CellError> {
        let responses = self.get_from_all_nodes(cell, nodes, NODE_LOAD).await?.into_iter();
        let entries = responses.map(|(node, load)| {
            let (load, unreachable_reason) = split_result(load);
            CellNodeLoad { node, load, unreachable_reason }
        });
        Ok(CellLoad { nodes: entries.collect() })
    }

    /// Returns the background jobs of all nodes of a cell. A node that does not respond is included with its error.
    pub async fn jobs(&self, cell: &CellId, nodes: &[CellNode]) -> Result<Vec<CellNodeJobs>, CellError> {
        let responses = self.get_from_all_nodes(cell, nodes, NODE_JOBS).await?.into_iter();
        let entries = responses.map(|(node, jobs)| {
            let (jobs, unreachable_reason) = split_result(jobs);
            CellNodeJobs { node, jobs, unreachable_reason }
        });
        Ok(entries.collect())
    }

    /// Searches the request journals of all nodes of a cell. A node that does not respond is reported as a gap in the
    /// results.
    pub async fn search_journals(&self, cell: &CellId, request: &AuditQuery) -> Result<AuditQueryResult, CellError> {
        let client = self.admin_client(cell).await?;
        let nodes = self.nodes_in_call_order(cell)?;
        let calls =
            nodes.iter().map(|node| client.call_endpoint(node.admin, SEARCH_JOURNAL, request, CELL_CALL_TIMEOUT));
        let responses = futures::future::join_all(calls).await;
        let mut results = AuditQueryResult::default();

        for (node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(changes) => results.merge(changes),
                Err(error) => results.gap_reasons.push(format!("node {cell}-{} was not searched: {error}", node.node)),
            }
        }

        Ok(results)
    }

    /// Returns the quarantined requests of each node: those that the node rejects because requests with the same
    /// fingerprint crashed nodes.
    pub async fn quarantined_requests(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
    ) -> Result<Vec<NodeQuarantine>, CellError> {
        let responses = self.get_from_all_nodes(cell, nodes, QUARANTINED_REQUESTS).await?.into_iter();
        let entries = responses.map(|(node, quarantined)| {
            let (quarantined, unreachable_reason) = split_result(quarantined);
            NodeQuarantine { node, quarantined: quarantined.unwrap_or_default(), unreachable_reason }
        });
        Ok(entries.collect())
    }

    /// Calls all nodes concurrently. Returns each node's response or error.
    async fn get_from_all_nodes<A: DeserializeOwned>(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
        endpoint: Endpoint<(), A>,
    ) -> Result<Vec<(NodeId, Result<A, String>)>, CellError> {
        // A cell that is not provisioned yet, or that is retired, has no nodes and may have no admin token.
        if nodes.is_empty() {
            return Ok(Vec::new());
        }

        let client = self.admin_client(cell).await?;
        let endpoint = endpoint.without_ids();
        let calls = nodes.iter().map(async |node| {
            let response = client.call_endpoint(node.admin, endpoint.clone(), &(), CELL_CALL_TIMEOUT).await;
            (node.node, response.map_err(|error| error.to_string()))
        });
        Ok(futures::future::join_all(calls).await)
    }

    /// Returns the public key that verifies the cell's vouchers.
    pub async fn public_voucher_key(&self, cell: &CellId) -> Result<String, CellError> {
        Ok(KeyPair::for_cell(&self.credentials(cell).await?.token).public_key())
    }

    /// Fetches the admin token of a cell, which need not be in the directory.
    pub async fn fetch_admin_token(&self, cell: &CellId) -> Result<Token, CellError> {
        Ok(self.tokens.admin_token(cell).await?)
    }

    async fn admin_client(&self, cell: &CellId) -> Result<Client, CellError> {
        Ok(self.credentials(cell).await?.client)
    }

    async fn credentials(&self, cell: &CellId) -> Result<CellCredentials, CellError> {
        let created_at = self.directory.cell_created_at(cell)?.unwrap_or_default();
        let fleet = read::fleet(&self.directory.local_view()).map_err(DirectoryError::from)?.map(|fleet| fleet.id);
        if let Some((identity, credentials)) = self.clients.lock().get(cell)
            && *identity == (created_at, fleet)
        {
            return Ok(credentials.clone());
        }

        let token = self.tokens.admin_token(cell).await?;
        let mut client = Client::new(Some(&token), self.transport.client_config());
        if let Some(fleet) = fleet {
            client = client.with_fleet_id(fleet);
        }

        let credentials = CellCredentials { client, token };
        self.clients.lock().insert(cell.clone(), ((created_at, fleet), credentials.clone()));
        Ok(credentials)
    }

    fn nodes_in_call_order(&self, cell: &CellId) -> Result<Vec<CellNode>, CellError> {
        let record = read::cell(&self.directory.local_view(), cell).map_err(DirectoryError::from)?;
        let nodes = match self.reachable_written_off_nodes(cell)? {
            Some(written_off_nodes) => written_off_nodes,
            None => self.without_expelled(cell, record.map(|record| record.nodes).unwrap_or_default())?,
        };
        Ok(last_responder_first(nodes, self.last_responder.lock().get(cell).copied()))
    }

    /// Removes the nodes that a cell recovery has expelled (excluded from the cell). Until they learn of their
    /// expulsion, they could form a majority and respond with outdated data.
    pub fn without_expelled(&self, cell: &CellId, mut nodes: Vec<CellNode>) -> Result<Vec<CellNode>, DirectoryError> {
        let restrictions = read::restrictions(&self.directory.local_view(), None)?;
        nodes.retain(|node| !restrictions.is_expelled(cell, node.node));
        Ok(nodes)
    }

    /// Calls one node, once.
    pub async fn call_node<Req: Serialize + 'static, Resp: DeserializeOwned>(
        &self,
        cell: &CellId,
        node: SocketAddr,
        endpoint: impl Into<ResolvedEndpoint<Req, Resp>>,
        request: &Req,
    ) -> Result<Resp, CellError> {
        let client = self.admin_client(cell).await?;
        client.call_endpoint(node, endpoint, request, CELL_CALL_TIMEOUT).await.map_err(|error| cell_error(cell, error))
    }

    /// Like [`Self::call_node`], for a call without a request body.
    pub async fn get_from_node<Resp: DeserializeOwned>(
        &self,
        cell: &CellId,
        node: SocketAddr,
        endpoint: impl Into<ResolvedEndpoint<(), Resp>>,
    ) -> Result<Resp, CellError> {
        self.call_node(cell, node, endpoint, &()).await
    }

    /// Calls all nodes concurrently, so that a cell that is down is detected quickly. Returns the first successful
    /// response.
    pub async fn call_concurrently<Req: Serialize + Sync + 'static, Resp: DeserializeOwned + Send>(
        &self,
        cell: &CellId,
        endpoint: Endpoint<Req, Resp>,
        request: &Req,
    ) -> Result<Resp, CellError> {
        let client = self.admin_client(cell).await?;
        let nodes = self.nodes_in_call_order(cell)?;
        let endpoint = endpoint.without_ids();
        let call_node =
            |node: CellNode| client.call_endpoint(node.admin, endpoint.clone(), request, CELL_CALL_TIMEOUT).boxed();
        first_success(cell, nodes.into_iter().map(call_node).collect()).await
    }

    /// Like [`Self::call`], for a call without a request body.
    pub async fn get<Resp: DeserializeOwned>(
        &self,
        cell: &CellId,
        endpoint: impl Into<ResolvedEndpoint<(), Resp>>,
    ) -> Result<Resp, CellError> {
        self.call(cell, endpoint, &()).await
    }

    /// Calls the nodes one after another until one responds or the deadline passes.
    ///
    /// # Errors
    /// Fails with a [`CellError`] that indicates whether the call may have been executed, as all other calls do.
    pub async fn call<Req: Serialize + 'static, Resp: DeserializeOwned>(
        &self,
        cell: &CellId,
        endpoint: impl Into<ResolvedEndpoint<Req, Resp>>,
        request: &Req,
    ) -> Result<Resp, CellError> {
        let endpoint: ResolvedEndpoint<Req, Resp> = endpoint.into();
        let client = self.admin_client(cell).await?;
        let nodes = self.nodes_in_call_order(cell)?;
        let deadline = self.env.clock.now() + API_REQUEST_TIMEOUT;
        let mut last_error = CellError::Unreachable { cell: cell.clone(), reason: "it has no nodes".into() };
        let mut maybe_executed = false;

        while self.env.clock.now() < deadline && !nodes.is_empty() {
            for node in &nodes {
                let timeout = CELL_CALL_TIMEOUT.min(deadline.saturating_duration_since(self.env.clock.now()));
                match client.call_endpoint(node.admin, endpoint.clone(), request, timeout).await {
                    Ok(response) => {
                        self.last_responder.lock().insert(cell.clone(), node.admin);
                        return Ok(response);
                    }
                    Err(error) => last_error = cell_error(cell, error),
                }

                match &last_error {
                    CellError::Unreachable { .. } | CellError::TlsRejected { .. } => {}
                    CellError::OutcomeUnknown { .. } => maybe_executed = true,
                    CellError::Rejected { .. } | CellError::Directory(_) | CellError::AdminToken(_) => {
                        return Err(last_error);
                    }
                }
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }

        Err(match last_error {
            // An earlier attempt may still be executed, even if the last attempt certainly was not.
            CellError::Unreachable { cell, reason } | CellError::TlsRejected { cell, reason } if maybe_executed => {
                CellError::OutcomeUnknown { cell, reason, no_response: true }
            }
            other => other,
        })
    }
}

/// Returns the first successful response. If all calls fail and any node has rejected the call, returns that rejection
/// instead of the other errors.
async fn first_success<A>(
    cell: &CellId,
    mut responses: FuturesUnordered<BoxFuture<'_, Result<A, ClientError>>>,
) -> Result<A, CellError> {
    let mut failure = CellError::Unreachable { cell: cell.clone(), reason: "it has no nodes".into() };
    while let Some(response) = responses.next().await {
        match response {
            Ok(response) => return Ok(response),
            Err(_) if matches!(failure, CellError::Rejected { .. }) => {}
            Err(error) => failure = cell_error(cell, error),
        }
    }

    Err(failure)
}

/// Splits a result into an optional response and an optional error.
fn split_result<A>(result: Result<A, String>) -> (Option<A>, Option<String>) {
    match result {
        Ok(result) => (Some(result), None),
        Err(reason) => (None, Some(reason)),
    }
}

/// Sorts nodes into the order in which they are called, starting with the one that responded most recently.
fn last_responder_first(mut nodes: Vec<CellNode>, last_responder: Option<SocketAddr>) -> Vec<CellNode> {
    nodes.sort_by_key(|node| Some(node.admin) != last_responder);
    nodes
}

/// Classifies a failed call. After a `5xx` status the call may have been executed. Any other error status is a definite
/// rejection.
fn cell_error(cell: &CellId, error: ClientError) -> CellError {
    let cell = cell.clone();
    let reason = error.to_string();
    match error {
        ClientError::InvalidRequest(_) | ClientError::Unreachable(_) => CellError::Unreachable { cell, reason },
        ClientError::CertificateRejected(reason) => CellError::TlsRejected { cell, reason },
        ClientError::ConnectionLost(_) | ClientError::TimedOut(_) => {
            CellError::OutcomeUnknown { cell, reason, no_response: true }
        }
        ClientError::MalformedResponse(_) => CellError::OutcomeUnknown { cell, reason, no_response: false },
        ClientError::Rejected { status, .. } if status.is_server_error() => {
            CellError::OutcomeUnknown { cell, reason, no_response: false }
        }
        ClientError::Rejected { status, error } => {
            CellError::Rejected { cell, status, code: error.code, reason: error.message }
        }
    }
}

/// Wraps an error after which a transfer is retried.
pub fn transient_failure(error: impl ToString) -> TransferFailure {
    TransferFailure::Transient(error.to_string())
}

//! Sends calls about one account to the nodes of one cell.

use crate::{
    PresenceCommand,
    call::{self, AccountStatus, Call, Chunk, PresenceCommandParams, TransferFailure},
    copy_deletion::DiscardProof,
    limits::{CALL_TIMEOUT, MESSAGE_BYTES_MAX, SHORT_CALL_TIMEOUT},
    response::{self, FailureWithCode},
    terms::TERMS_HEADER,
    ticket::{EXPELLED_NODE_HEADER, PEER_KEY_HEADER, PublicKey, SealedTerms, Ticket},
};
use bulkhead_model::{AccountId, CellId, Epoch, NodeId};
use bulkhead_service::{
    client::{Client, full_body},
    fail_point::FailPoint,
};
use futures::{TryFutureExt as _, future::join_all};
use http::{HeaderValue, Method, StatusCode, header::AUTHORIZATION};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// A client for one account in one cell. It calls the same node until that node fails, and then moves to the next.
/// Clones share the current node.
#[derive(Clone)]
pub struct CellClient {
    pub cell: CellId,
    pub account: AccountId,
    client: Client,
    node_addresses: Arc<[SocketAddr]>,
    current_node_index: Arc<AtomicUsize>,
    ticket: Option<Arc<Mutex<Ticket>>>,
    peer_key: Option<PublicKey>,
    expelled_node: Option<NodeId>,
    terms_header: Option<HeaderValue>,
}

impl CellClient {
    /// `node_addresses` are the addresses of the cell's admin APIs, and `client` holds the admin token.
    pub fn new(cell: CellId, account: AccountId, client: Client, node_addresses: &[SocketAddr]) -> Self {
        // Derive the first node from the account id, so that accounts that move at the same time use different nodes.
        let first_node_index = usize::try_from(account.value() % 1_000).unwrap_or_default();
        Self {
            cell,
            account,
            client,
            node_addresses: node_addresses.into(),
            current_node_index: Arc::new(first_node_index.into()),
            ticket: None,
            peer_key: None,
            expelled_node: None,
            terms_header: None,
        }
    }

    /// Creates a client for a transfer worker, which authenticates with a ticket. `client` must have no token.
    pub fn with_ticket(
        cell: CellId,
        account: AccountId,
        client: Client,
        node_addresses: &[SocketAddr],
        ticket: Ticket,
    ) -> Self {
        Self { ticket: Some(Arc::new(Mutex::new(ticket))), ..Self::new(cell, account, client, node_addresses) }
    }

    /// Replaces the ticket of this client and of all its clones. Has no effect on a client that uses the admin token.
    pub fn renew_ticket(&self, ticket: Ticket) {
        if let Some(current) = &self.ticket {
            *current.lock() = ticket;
        }
    }

    /// Makes the cell encrypt exported secrets for `peer_key`, the public key of the other cell in the transfer.
    /// Applies only to calls with the admin token.
    #[must_use]
    pub fn with_peer_key(self, peer_key: PublicKey) -> Self {
        Self { peer_key: Some(peer_key), ..self }
    }

    /// Makes the client's calls read the index of an expelled node, which must be the client's only node. Applies only
    /// to calls with the admin token.
    #[must_use]
    pub fn with_expelled_node(self, node: NodeId) -> Self {
        Self { expelled_node: Some(node), ..self }
    }

    /// Makes the cell apply the terms of a job. Applies only to calls with the admin token.
    #[must_use]
    pub fn with_terms(self, terms: &SealedTerms) -> Self {
        Self { terms_header: Some(hex::encode(call::encode(terms)).try_into().expect("hex digits")), ..self }
    }

    pub fn expelled_node(&self) -> Option<NodeId> {
        self.expelled_node
    }

    /// Returns a clone that does not share the current node with this client, for use in concurrent calls.
    pub fn independent_clone(&self) -> Self {
        Self { current_node_index: Arc::new(self.current_node_index.load(Ordering::Relaxed).into()), ..self.clone() }
    }

    /// Returns an independent clone that starts with the node at this index in the results of [`Self::call_all_nodes`].
    pub(crate) fn clone_for_node(&self, node_index: usize) -> Self {
        Self { current_node_index: Arc::new(node_index.into()), ..self.clone() }
    }

    /// Returns the name under which the copy in this cell consumes the account's change feed.
    pub fn feed_consumer_name(&self) -> String {
        call::feed_consumer_name(&self.cell)
    }

    /// Returns the account's status in the cell.
    ///
    /// # Errors
    /// Returns the failure of the last node that was tried, as do the other calls.
    pub async fn status(&self) -> Result<AccountStatus, TransferFailure> {
        Ok(self.call_any_node(&Call::Status, SHORT_CALL_TIMEOUT).await?)
    }

    /// Changes the account's presence. The cell deletes a copy for this only if it is incomplete or restored.
    pub async fn change_presence(
        &self,
        presence_command: PresenceCommand,
        params: PresenceCommandParams,
    ) -> Result<AccountStatus, TransferFailure> {
        let call =
            Call::ChangePresenceWithProof { presence_command, params, proof: DiscardProof::IncompleteOrRestored };
        Ok(self.call_any_node(&call, SHORT_CALL_TIMEOUT).await?)
    }

    /// Makes the cell serve the account from a copy that may be missing changes, such as a restored backup or the
    /// standby of a lost cell. In the same step, the cell pauses the account's lifecycle rules and restarts the waiting
    /// periods of its pending KMS key deletions.
    pub async fn activate_outdated_copy(
        &self,
        start_epoch: Epoch,
        epoch: Epoch,
        params: PresenceCommandParams,
    ) -> Result<AccountStatus, TransferFailure> {
        Ok(self.call_any_node(&Call::ActivateOutdated { start_epoch, epoch, params }, SHORT_CALL_TIMEOUT).await?)
    }

    /// Sends [`Call::BeginReplication`], which revokes the tickets of earlier replication jobs, and returns the number
    /// of the next job.
    pub async fn begin_replication(&self) -> Result<u64, TransferFailure> {
        Ok(self.call_any_node(&Call::BeginReplication, SHORT_CALL_TIMEOUT).await?)
    }

    /// Reads the chunk of a blob that has this index and length.
    pub async fn read_chunk(&self, blob: u128, (index, len): (u32, u32)) -> Result<Chunk, TransferFailure> {
        self.call(&Call::ReadChunk { blob, index, len }).await
    }

    /// Tries the nodes in turn, each at most once, until one responds.
    pub async fn call<A: DeserializeOwned>(&self, call: &Call) -> Result<A, TransferFailure> {
        Ok(self.call_with_error_code(call).await?)
    }

    /// Like [`Self::call`], for callers that act on the cause of a failure.
    pub async fn call_with_error_code<A: DeserializeOwned>(&self, call: &Call) -> Result<A, FailureWithCode> {
        self.call_any_node(call, CALL_TIMEOUT).await
    }

    /// Calls only the node that responded last.
    pub async fn call_current_node<A: DeserializeOwned>(&self, call: &Call) -> Result<A, FailureWithCode> {
        self.send(self.current_node_index.load(Ordering::Relaxed), call, CALL_TIMEOUT).await
    }

    /// Calls all nodes concurrently.
    pub async fn call_all_nodes<A: DeserializeOwned>(
        &self,
        call: &Call,
        timeout: Duration,
    ) -> Vec<Result<A, TransferFailure>> {
        join_all((0..self.node_addresses.len()).map(|node_index| self.send(node_index, call, timeout).err_into())).await
    }

    async fn call_any_node<A: DeserializeOwned>(&self, call: &Call, timeout: Duration) -> Result<A, FailureWithCode> {
        let mut node_index = self.current_node_index.load(Ordering::Relaxed);
        let mut remaining_nodes = self.node_addresses.len();
        loop {
            // Advance to the next node before sending, so that a hung node is skipped next time even if the caller
            // cancels this call.
            self.current_node_index.store(node_index.wrapping_add(1), Ordering::Relaxed);
            match self.send(node_index, call, timeout).await {
                Err(FailureWithCode { failure: TransferFailure::Transient(_), .. }) if remaining_nodes > 1 => {
                    (node_index, remaining_nodes) = (node_index.wrapping_add(1), remaining_nodes - 1)
                }
                response => {
                    self.current_node_index.store(node_index, Ordering::Relaxed);
                    return response;
                }
            }
        }
    }

    async fn send<A: DeserializeOwned>(
        &self,
        node_index: usize,
        call: &Call,
        timeout: Duration,
    ) -> Result<A, FailureWithCode> {
        let attempt = async {
            let address = node_index.checked_rem(self.node_addresses.len()).map(|index| self.node_addresses[index]);
            let address = address.ok_or_else(|| TransferFailure::Permanent("the cell has no nodes".into()))?;
            let request = self.client.build_request(
                Method::POST,
                address,
                &call::path(self.account),
                full_body(call::encode(call)),
            );
            let mut request = request.map_err(|error| TransferFailure::Permanent(error.to_string()))?;
            if let Some(ticket) = &self.ticket {
                request
                    .headers_mut()
                    .insert(AUTHORIZATION, ticket.lock().authorization_header().map_err(TransferFailure::from)?);
            }

            if let Some(PublicKey(peer_key)) = self.peer_key {
                request
                    .headers_mut()
                    .insert(PEER_KEY_HEADER, HeaderValue::try_from(hex::encode(peer_key)).expect("hex digits"));
            }

            if let Some(NodeId(node_id)) = self.expelled_node {
                request.headers_mut().insert(EXPELLED_NODE_HEADER, node_id.into());
            }

            if let Some(terms) = &self.terms_header {
                request.headers_mut().insert(TERMS_HEADER, terms.clone());
            }

            let response = self.client.call(request, timeout, MESSAGE_BYTES_MAX).await;
            let response = response.map_err(|error| TransferFailure::Transient(error.to_string()))?;
            if self.ticket.is_some() && !matches!(call, Call::Status) {
                FailPoint::WorkerCall.hit();
            }

            match response.status() {
                StatusCode::OK => response::decode(response.body()).unwrap_or_else(|error| {
                    Err(TransferFailure::Transient(format!("the answer of {address} cannot be decoded: {error:?}"))
                        .into())
                }),
                status => {
                    Err(TransferFailure::Transient(format!("{status}: {}", String::from_utf8_lossy(response.body())))
                        .into())
                }
            }
        };

        attempt
            .await
            .map_err(|FailureWithCode { code, failure }| FailureWithCode { code, failure: failure.in_cell(&self.cell) })
    }
}

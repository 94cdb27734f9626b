//! Sends calls about one account to the nodes of one cell.

use crate::{
    Order,
    call::{self, Call, Chunk, Failure, Status, Terms},
    damage::{LOST_CHUNKS_PATH, LostChunk},
    limits::{CALL_TIMEOUT, MESSAGE_BYTES_MAX, ORDER_TIMEOUT},
    response::{self, CodedFailure},
    ticket::{EXPELLED_HEADER, PEER_HEADER, PublicKey, Ticket},
};
use bulkhead_model::{AccountId, CellId, Epoch, NodeId, api::cell::UndoLog, error_text::ErrorCode};
use bulkhead_service::{
    client::{Client, Endpoints, full},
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

/// Calls one node for as long as it answers, and then the next. Clones share that choice.
#[derive(Clone)]
pub struct Link {
    pub cell: CellId,
    pub account: AccountId,
    client: Client,
    nodes: Arc<[SocketAddr]>,
    current: Arc<AtomicUsize>,
    ticket: Option<Arc<Mutex<Ticket>>>,
    peer: Option<PublicKey>,
    expelled_node: Option<NodeId>,
}

impl Link {
    /// `nodes` are the addresses of the cell's admin APIs, and `client` has their token.
    pub fn new(cell: CellId, account: AccountId, client: Client, nodes: &[SocketAddr]) -> Self {
        // Accounts that move at the same time begin with different nodes.
        let first = usize::try_from(account.value() % 1_000).unwrap_or_default();
        Self {
            cell,
            account,
            client,
            nodes: nodes.into(),
            current: Arc::new(first.into()),
            ticket: None,
            peer: None,
            expelled_node: None,
        }
    }

    /// A worker's link. `client` must have no token.
    pub fn with_ticket(cell: CellId, account: AccountId, client: Client, nodes: &[SocketAddr], ticket: Ticket) -> Self {
        Self { ticket: Some(Arc::new(Mutex::new(ticket))), ..Self::new(cell, account, client, nodes) }
    }

    /// Replaces the ticket of this link and of its clones and forks. Does nothing to a link with the admin token.
    pub fn renew(&self, ticket: Ticket) {
        if let Some(current) = &self.ticket {
            *current.lock() = ticket;
        }
    }

    /// Makes the cell seal secrets to `peer` on calls with the admin token.
    #[must_use]
    pub fn paired(self, peer: PublicKey) -> Self {
        Self { peer: Some(peer), ..self }
    }

    /// Makes calls with the admin token read the index of an expelled node, which must be the link's only node.
    #[must_use]
    pub fn to_expelled(self, node: NodeId) -> Self {
        Self { expelled_node: Some(node), ..self }
    }

    pub fn expelled_node(&self) -> Option<NodeId> {
        self.expelled_node
    }

    /// A link that makes its own choice of a node, for calls that run side by side.
    pub fn fork(&self) -> Self {
        Self { current: Arc::new(self.current.load(Ordering::Relaxed).into()), ..self.clone() }
    }

    /// A fork that begins with the node at this index of [`Self::call_all`].
    pub(crate) fn at(&self, node: usize) -> Self {
        Self { current: Arc::new(node.into()), ..self.clone() }
    }

    /// The name of this cell's copy as a follower of the account.
    pub fn follower(&self) -> String {
        call::follower(&self.cell)
    }

    /// # Errors
    /// The failure of the last node. The same holds for all calls below.
    pub async fn status(&self) -> Result<Status, Failure> {
        Ok(self.on_any_node(&Call::Status, ORDER_TIMEOUT).await?)
    }

    pub async fn order(&self, order: Order, terms: Terms) -> Result<Status, Failure> {
        Ok(self.on_any_node(&Call::Order(order, terms), ORDER_TIMEOUT).await?)
    }

    /// Activates a copy that may lack changes, such as a restored backup or the standby of a lost cell. The cell pauses its lifecycle rules and restarts
    /// its pending key deletions in the same step. A cell with nodes of an older build only activates the copy.
    pub async fn activate_outdated(&self, began: Epoch, epoch: Epoch, terms: Terms) -> Result<Status, Failure> {
        let call = Call::ActivateOutdated { began, epoch, terms: terms.clone() };
        match if_known(self.on_any_node(&call, ORDER_TIMEOUT).await)? {
            Some(status) => Ok(status),
            None => self.order(Order::Activate { began, epoch }, terms).await,
        }
    }

    /// Sends [`Call::BeginReplication`]. Returns `None` if the node does not know the call, and so has revoked nothing.
    pub async fn begin_replication(&self) -> Result<Option<u64>, Failure> {
        if_known(self.on_any_node(&Call::BeginReplication, ORDER_TIMEOUT).await)
    }

    /// Reads the chunk of a blob that has this index and length.
    pub async fn chunk(&self, blob: u128, (index, len): (u32, u32)) -> Result<Chunk, Failure> {
        self.call(&Call::ReadChunk { blob, index, len }).await
    }

    /// The account's undo log as the admin API shows it; `None` if the cell does not serve the account, or its build has no undo logs.
    pub(crate) async fn undo_log(&self) -> Result<Option<UndoLog>, Failure> {
        let nodes = Endpoints::new(self.client.clone(), &self.nodes);
        let path = format!("/admin/v1/accounts/{}/undo-log", self.account);
        match nodes.json(Method::GET, &path, None::<&()>, ORDER_TIMEOUT).await {
            Ok(log) => Ok(Some(log)),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(Failure::Transient(error.to_string()).of(&self.cell)),
        }
    }

    /// The account's lost chunks according to the node that answered last. Builds without that list skip no chunks.
    pub(crate) async fn lost_chunks(&self) -> Result<Vec<LostChunk>, Failure> {
        let node = self.nodes[self.current.load(Ordering::Relaxed) % self.nodes.len()];
        match self.client.json::<(), Vec<LostChunk>>(Method::GET, node, LOST_CHUNKS_PATH, None, CALL_TIMEOUT).await {
            Ok(all) => Ok(all.into_iter().filter(|chunk| chunk.object.account_id == self.account).collect()),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(Vec::new()),
            Err(error) => Err(Failure::Transient(error.to_string()).of(&self.cell)),
        }
    }

    /// Calls one node after the other, each at most once, until one answers.
    pub async fn call<A: DeserializeOwned>(&self, call: &Call) -> Result<A, Failure> {
        Ok(self.call_with_code(call).await?)
    }

    /// Like [`Self::call`], for callers that act on the cause of a failure.
    pub async fn call_with_code<A: DeserializeOwned>(&self, call: &Call) -> Result<A, CodedFailure> {
        self.on_any_node(call, CALL_TIMEOUT).await
    }

    /// Like [`Self::call`], but returns `None` if the node's build does not have the call.
    pub async fn call_if_known<A: DeserializeOwned>(&self, call: &Call) -> Result<Option<A>, Failure> {
        if_known(self.call_with_code(call).await)
    }

    /// Calls the node that answered last, and no other.
    pub async fn call_again<A: DeserializeOwned>(&self, call: &Call) -> Result<A, CodedFailure> {
        self.send(self.current.load(Ordering::Relaxed), call, CALL_TIMEOUT).await
    }

    /// Calls all nodes at once.
    pub async fn call_all<A: DeserializeOwned>(&self, call: &Call, patience: Duration) -> Vec<Result<A, Failure>> {
        join_all((0..self.nodes.len()).map(|node| self.send(node, call, patience).err_into())).await
    }

    async fn on_any_node<A: DeserializeOwned>(&self, call: &Call, patience: Duration) -> Result<A, CodedFailure> {
        let mut node = self.current.load(Ordering::Relaxed);
        let mut left = self.nodes.len();
        loop {
            // Set first, so that a node that hangs is passed over even if the caller gives up.
            self.current.store(node.wrapping_add(1), Ordering::Relaxed);
            match self.send(node, call, patience).await {
                Err(CodedFailure { failure: Failure::Transient(_), .. }) if left > 1 => {
                    (node, left) = (node.wrapping_add(1), left - 1)
                }
                answer => {
                    self.current.store(node, Ordering::Relaxed);
                    return answer;
                }
            }
        }
    }

    async fn send<A: DeserializeOwned>(&self, node: usize, call: &Call, patience: Duration) -> Result<A, CodedFailure> {
        let sent = async {
            let address = node.checked_rem(self.nodes.len()).map(|at| self.nodes[at]);
            let address = address.ok_or_else(|| Failure::Permanent("the cell has no nodes".into()))?;
            let request =
                self.client.request(Method::POST, address, &call::path(self.account), full(call::encode(call)));
            let mut request = request.map_err(|error| Failure::Permanent(error.to_string()))?;
            if let Some(ticket) = &self.ticket {
                request.headers_mut().insert(AUTHORIZATION, ticket.lock().header().map_err(Failure::from)?);
            }
            if let Some(PublicKey(peer)) = self.peer {
                request
                    .headers_mut()
                    .insert(PEER_HEADER, HeaderValue::try_from(hex::encode(peer)).expect("hex digits"));
            }
            if let Some(NodeId(node)) = self.expelled_node {
                request.headers_mut().insert(EXPELLED_HEADER, node.into());
            }
            let answer = self.client.call(request, patience, MESSAGE_BYTES_MAX).await;
            let answer = answer.map_err(|error| Failure::Transient(error.to_string()))?;
            if self.ticket.is_some() && !matches!(call, Call::Status) {
                FailPoint::WorkerCall.pass();
            }
            match answer.status() {
                StatusCode::OK => response::decode(answer.body()).unwrap_or_else(|error| {
                    Err(Failure::Transient(format!("the answer of {address} cannot be decoded: {error}")).into())
                }),
                StatusCode::NOT_FOUND => {
                    Err(Failure::Permanent("the cell's build does not support moves; upgrade its nodes".into()).into())
                }
                status => {
                    Err(Failure::Transient(format!("{status}: {}", String::from_utf8_lossy(answer.body()))).into())
                }
            }
        };
        sent.await.map_err(|CodedFailure { code, failure }| CodedFailure { code, failure: failure.of(&self.cell) })
    }
}

fn if_known<A>(response: Result<A, CodedFailure>) -> Result<Option<A>, Failure> {
    match response {
        Err(CodedFailure { code: ErrorCode::UnknownCall, .. }) => Ok(None),
        response => Ok(Some(response?)),
    }
}

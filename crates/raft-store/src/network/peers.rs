//! The client for calls to other nodes of the Raft group. All peers share one connection pool. Errors indicate whether
//! a call may have been executed.

use super::{
    EXPELLED_STATUS, FROM_NODE_HEADER, TO_NODE_HEADER, path,
    wire::{self, WireError},
};
use crate::{
    expulsion::ExpelledNodes,
    identity::{self, NodeIdentity},
    limits::{CHECKPOINT_SEND_STALL_TIMEOUT, PEER_RESPONSE_BYTES_MAX},
    types::Peer,
};
use bulkhead_service::client::{self, Body, Client, ClientError};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The transport failed; the cause indicates whether anything was sent.
    #[error(transparent)]
    Transport(#[from] ClientError),
    /// The peer responded with an error status.
    #[error("refused: {0}")]
    Rejected(String),
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Calls peers. Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct PeerRpc {
    client: Client,
    pub expelled_nodes: Arc<ExpelledNodes>,
    /// The last term in which this node transferred leadership, or 0 if it never has.
    last_leadership_transfer_term: Arc<AtomicU64>,
}

impl PeerRpc {
    pub fn new(client: Client, expelled_nodes: ExpelledNodes) -> Self {
        Self { client, expelled_nodes: Arc::new(expelled_nodes), last_leadership_transfer_term: Arc::default() }
    }

    /// Records that this node, the leader of `term`, has started to transfer leadership.
    pub fn record_leadership_transfer(&self, term: u64) {
        self.last_leadership_transfer_term.fetch_max(term, Ordering::SeqCst);
    }

    /// Returns whether this node may still act as the leader of `term`. This is false once the node has started to
    /// transfer leadership in that term.
    pub fn may_act_as_leader(&self, term: u64) -> bool {
        term > self.last_leadership_transfer_term.load(Ordering::SeqCst)
    }

    /// Asks the node at `address` for its identity.
    pub async fn fetch_identity(&self, address: SocketAddr, timeout: Duration) -> Result<NodeIdentity, CallError> {
        let request =
            self.client.build_request(Method::POST, address, path::IDENTITY, client::full_body(Bytes::new()))?;
        decode_response(self.client.call(request, timeout, PEER_RESPONSE_BYTES_MAX).await?)
    }

    /// Sends `message` to `node` and reads the whole response within `timeout`.
    pub async fn send_message<Req: Serialize, Resp: DeserializeOwned>(
        &self,
        node: u64,
        peer: &Peer,
        path: &str,
        message: &Req,
        timeout: Duration,
    ) -> Result<Resp, CallError> {
        self.send_body(node, peer, path, client::full_body(wire::encode(message)?), timeout).await
    }

    /// Like [`PeerRpc::send_message`], but with a body that is already encoded, or streamed.
    pub async fn send_body<Resp: DeserializeOwned>(
        &self,
        node: u64,
        peer: &Peer,
        path: &str,
        body: Body,
        timeout: Duration,
    ) -> Result<Resp, CallError> {
        decode_response(self.post(node, peer, path, body, timeout).await?)
    }

    /// Like [`PeerRpc::send_body`], but returns the undecoded response, whatever its status.
    pub async fn post(
        &self,
        node: u64,
        peer: &Peer,
        path: &str,
        body: Body,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let response = self
            .client
            .call(self.build_raft_request(node, peer, path, body)?, timeout, PEER_RESPONSE_BYTES_MAX)
            .await?;
        if response.status() == EXPELLED_STATUS {
            tracing::error!("the group was recovered without this node, which must be replaced");
            if let Err(error) = self.expelled_nodes.add([self.expelled_nodes.own_id]) {
                tracing::error!(%error, "cannot record the expulsion on disk");
            }
        }

        Ok(response)
    }

    /// Requests a checkpoint of a node's current state, as a stream.
    pub async fn download_state(&self, node: u64, peer: &Peer) -> Result<Body, ClientError> {
        let request = self.build_raft_request(node, peer, path::DOWNLOAD_STATE, client::full_body(Bytes::new()))?;
        Ok(self.client.open_stream(request, CHECKPOINT_SEND_STALL_TIMEOUT).await?.into_body())
    }

    fn build_raft_request(&self, node: u64, peer: &Peer, path: &str, body: Body) -> Result<Request<Body>, ClientError> {
        if self.expelled_nodes.contains(node) || self.expelled_nodes.contains_self() {
            return Err(ClientError::Unreachable("a recovery has expelled one of the two nodes".into()));
        }

        let mut request = self.client.build_request(Method::POST, peer.addr, path, body)?;
        let target_header = HeaderValue::try_from(identity::target_header_value(node, peer.incarnation))
            .expect("the value contains only hex digits and a slash");
        request.headers_mut().insert(TO_NODE_HEADER, target_header);
        request.headers_mut().insert(FROM_NODE_HEADER, self.expelled_nodes.own_id.into());
        Ok(request)
    }
}

pub(super) fn decode_response<Resp: DeserializeOwned>(response: Response<Bytes>) -> Result<Resp, CallError> {
    if response.status().is_success() {
        return Ok(wire::decode(response.body())?);
    }
    let text = String::from_utf8_lossy(&response.body()[..response.body().len().min(200)]).into_owned();
    Err(CallError::Rejected(format!("{}: {text}", response.status())))
}

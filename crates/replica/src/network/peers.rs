//! The client side: one pooled client for all peers, and errors that say whether a call may have been executed.

use super::{
    EXPELLED, FROM, TO, path,
    wire::{self, WireError},
};
use crate::{
    expulsion::Expulsions,
    identity::{self, Identity},
    limits::{CHECKPOINT_STANDSTILL_MAX, PEER_ANSWER_BYTES_MAX},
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

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The transport failed; the cause says whether anything was sent.
    #[error(transparent)]
    Transport(#[from] ClientError),
    /// The peer answered with an error status.
    #[error("refused: {0}")]
    Refused(String),
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Calls peers. Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    client: Client,
    pub expulsions: Arc<Expulsions>,
    /// The last term in which this node handed leadership over; 0 for none.
    given_away: Arc<AtomicU64>,
}

impl Peers {
    pub fn new(client: Client, expulsions: Expulsions) -> Self {
        Self { client, expulsions: Arc::new(expulsions), given_away: Arc::default() }
    }

    /// Records that this node, the leader of `term`, begins to hand over.
    pub fn give_lead_away(&self, term: u64) {
        self.given_away.fetch_max(term, Ordering::SeqCst);
    }

    /// Whether this node may still act as the leader of `term`. After it has begun to hand over, it may not before the next term.
    pub fn keeps_lead(&self, term: u64) -> bool {
        term > self.given_away.load(Ordering::SeqCst)
    }

    /// Asks the node at `address` for its identity.
    pub async fn meet(&self, address: SocketAddr, patience: Duration) -> Result<Identity, CallError> {
        let request = self.client.request(Method::POST, address, path::IDENTITY, client::full(Bytes::new()))?;
        read(self.client.call(request, patience, PEER_ANSWER_BYTES_MAX).await?)
    }

    /// Asks `node` and reads its whole answer within `patience`.
    pub async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        node: u64,
        peer: &Peer,
        path: &str,
        question: &Q,
        patience: Duration,
    ) -> Result<A, CallError> {
        self.send(node, peer, path, client::full(wire::encode(question)?), patience).await
    }

    /// As [`Peers::ask`], with a body that is already encoded, or streamed.
    pub async fn send<A: DeserializeOwned>(
        &self,
        node: u64,
        peer: &Peer,
        path: &str,
        body: Body,
        patience: Duration,
    ) -> Result<A, CallError> {
        read(self.post(node, peer, path, body, patience).await?)
    }

    /// As [`Peers::send`], for an answer with any status.
    pub async fn post(
        &self,
        node: u64,
        peer: &Peer,
        path: &str,
        body: Body,
        patience: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let response = self.client.call(self.request(node, peer, path, body)?, patience, PEER_ANSWER_BYTES_MAX).await?;
        if response.status() == EXPELLED {
            tracing::error!("the group was recovered without this node, which must be replaced");
            if let Err(error) = self.expulsions.add([self.expulsions.own_id]) {
                tracing::error!(%error, "cannot record the expulsion on disk");
            }
        }
        Ok(response)
    }

    /// Requests a checkpoint of a node's current state, as a stream.
    pub async fn download_state(&self, node: u64, peer: &Peer) -> Result<Body, ClientError> {
        let request = self.request(node, peer, path::STATE, client::full(Bytes::new()))?;
        Ok(self.client.open(request, CHECKPOINT_STANDSTILL_MAX).await?.into_body())
    }

    fn request(&self, node: u64, peer: &Peer, path: &str, body: Body) -> Result<Request<Body>, ClientError> {
        if self.expulsions.contains(node) || self.expulsions.contains_self() {
            return Err(ClientError::Unreachable("a recovery has expelled one of the two nodes".into()));
        }
        let mut request = self.client.request(Method::POST, peer.addr, path, body)?;
        let to = HeaderValue::try_from(identity::address(node, peer.life)).expect("digits and a slash");
        request.headers_mut().insert(TO, to);
        request.headers_mut().insert(FROM, self.expulsions.own_id.into());
        Ok(request)
    }

    /// Calls a path that does not belong to consensus.
    pub async fn call(
        &self,
        (method, path): (Method, &str),
        address: SocketAddr,
        body: Vec<u8>,
        patience: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let request = self.client.request(method, address, path, client::full(body))?;
        self.client.call(request, patience, PEER_ANSWER_BYTES_MAX).await
    }
}

pub(super) fn read<A: DeserializeOwned>(answer: Response<Bytes>) -> Result<A, CallError> {
    if answer.status().is_success() {
        return Ok(wire::decode(answer.body())?);
    }
    let text = String::from_utf8_lossy(&answer.body()[..answer.body().len().min(200)]).into_owned();
    Err(CallError::Refused(format!("{}: {text}", answer.status())))
}

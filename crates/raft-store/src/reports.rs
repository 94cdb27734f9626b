//! The status reports that the nodes of a Raft group exchange once a second, combined in one message.
//!
//! A node sends a request to every other member. Each responds with its clock, the newest format that it can read, and
//! any *parts*: extra payloads that the user of this crate has registered. This module must treat the parts as opaque.

use crate::{
    identity::NodeIdentity,
    limits::{REPORT_INTERVAL, REPORT_INTERVAL_WITHOUT_PEERS, REPORT_TIMEOUT},
    network::{PeerRpc, path, wire},
    types::{Peer, Raft},
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::{client::full_body, env::Clock};
use bytes::Bytes;
use futures::future::join_all;
use http::{Method, StatusCode};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// An extra payload in the status reports, which the user of a replica registers with
/// [`Replica::add_peer_status_exchange`](crate::Replica::add_peer_status_exchange).
pub trait PeerStatusExchange: Send + Sync + 'static {
    /// Identifies the part. Nodes whose builds predate combined reports have a separate call for it, with this method
    /// and path.
    fn route(&self) -> (Method, &'static str);

    /// Returns the request that this node sends to the others in a round. `node_count` is the size of the group.
    fn build_request(&self, node_count: usize) -> Vec<u8>;

    /// Returns this node's response, or `None` if the request is malformed.
    fn respond(&self, request: &[u8]) -> Option<Vec<u8>>;

    /// Processes the responses to a request that was sent at `requested_at`. Nodes that did not respond have `None`.
    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, requested_at: Instant);

    /// Converts an older build's response to the separate call into the payload that a combined report would contain.
    /// Returns `None` if the call failed.
    fn parse_legacy_response(&self, status: StatusCode, body: &[u8]) -> Option<Vec<u8>> {
        (status == StatusCode::OK).then(|| body.to_vec())
    }
}

/// The encoded parts of a report, each with its path.
pub(crate) type ExchangePayloads = Vec<(String, Vec<u8>)>;

/// The response to a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportResponse {
    identity: NodeIdentity,
    parts: ExchangePayloads,
}

/// The parts that this node reports, and the latest values received from the other members.
#[derive(Default)]
pub(crate) struct Reports {
    parts: RwLock<Vec<Arc<dyn PeerStatusExchange>>>,
    /// The clocks of the other members that responded in the last round.
    pub peer_clocks: watch::Sender<Vec<Timestamp>>,
    /// The newest format that each of the other members can read; `None` if it did not respond.
    pub peer_formats: watch::Sender<Vec<(u64, Option<u8>)>>,
}

impl Reports {
    pub fn add(&self, part: Arc<dyn PeerStatusExchange>) {
        self.parts.write().push(part);
    }

    /// Returns the response to another member's report. Parts that this build does not know are omitted.
    pub fn respond(&self, identity: NodeIdentity, requests: &ExchangePayloads) -> ReportResponse {
        let responses =
            requests.iter().filter_map(|(path, request)| Some((path.clone(), self.part(path)?.respond(request)?)));
        ReportResponse { identity, parts: responses.collect() }
    }

    /// Returns the paths at which nodes whose builds predate combined reports request a single part with POST.
    pub fn legacy_post_paths(&self) -> Vec<&'static str> {
        let routes = self.parts.read().iter().map(|part| part.route()).collect::<Vec<_>>();
        routes.into_iter().filter(|(method, _)| *method == Method::POST).map(|(_, path)| path).collect()
    }

    /// Returns the part that has this path.
    pub fn part(&self, path: &str) -> Option<Arc<dyn PeerStatusExchange>> {
        self.parts.read().iter().find(|part| part.route().1 == path).cloned()
    }
}

/// Removes all parts when it is dropped. They may refer to the replica, which would otherwise keep itself alive and its
/// directory locked.
struct ClearPartsOnDrop(Arc<Reports>);

impl Drop for ClearPartsOnDrop {
    fn drop(&mut self) {
        self.0.parts.write().clear();
    }
}

/// Sends reports to the other members.
pub(crate) struct Reporter {
    pub raft: Raft,
    pub node_id: u64,
    pub peers: PeerRpc,
    pub reports: Arc<Reports>,
    pub clock: Clock,
}

impl Reporter {
    /// Runs until the replica stops.
    pub async fn run(self, stop: CancellationToken) {
        let _clear_parts = ClearPartsOnDrop(Arc::clone(&self.reports));
        stop.run_until_cancelled(self.run_rounds()).await;
    }

    async fn run_rounds(self) {
        loop {
            let started_at = self.clock.now();
            // Poll more often while this node has no peers, so that it receives the other members' clocks soon after it
            // joins a group.
            let interval = if self.run_round().await == 0 { REPORT_INTERVAL_WITHOUT_PEERS } else { REPORT_INTERVAL };
            self.clock.sleep_coarse((started_at + interval).saturating_duration_since(self.clock.now())).await;
        }
    }

    /// Queries all other members once, and passes the responses to the parts. Returns the number of other members.
    pub async fn run_round(&self) -> usize {
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        let others: Vec<_> = config.membership().nodes().filter(|(id, _)| **id != self.node_id).collect();
        let parts = self.reports.parts.read().clone();
        let requested_at = self.clock.now();
        let requests: ExchangePayloads =
            parts.iter().map(|part| (part.route().1.to_owned(), part.build_request(others.len() + 1))).collect();
        let body = wire::encode(&requests).expect("strings and bytes always encode");
        let query_peer = async |(id, peer): &(&u64, &Peer)| (**id, self.query_peer(**id, peer, &body, &requests).await);
        let responses = join_all(others.iter().map(query_peer)).await;

        for part in parts {
            let part_response = |(id, response): &(u64, Option<ReportResponse>)| {
                let payload =
                    response.iter().flat_map(|response| &response.parts).find(|(path, _)| path == part.route().1);
                (NodeId(*id), payload.map(|(_, payload)| payload.clone()))
            };
            part.on_responses(responses.iter().map(part_response).collect(), requested_at);
        }

        let identities =
            || responses.iter().map(|(id, response)| (*id, response.as_ref().map(|response| response.identity)));
        self.reports.peer_clocks.send_replace(identities().filter_map(|(_, identity)| Some(identity?.clock)).collect());
        self.reports.peer_formats.send_replace(
            identities().map(|(id, identity)| (id, identity.map(|identity| identity.newest_format))).collect(),
        );
        others.len()
    }

    async fn query_peer(
        &self,
        id: u64,
        peer: &Peer,
        body: &Bytes,
        requests: &ExchangePayloads,
    ) -> Option<ReportResponse> {
        let response = self.peers.post(id, peer, path::REPORT, full_body(body.clone()), REPORT_TIMEOUT).await.ok()?;
        match response.status() {
            StatusCode::OK => wire::decode(response.body()).ok(),
            StatusCode::NOT_FOUND => self.query_legacy_peer(id, peer, requests).await,
            _ => None,
        }
    }

    /// Queries a node whose build predates combined reports and has a separate call for each part. Upgrades replace the
    /// nodes one by one, so this is needed for as long as upgrades from such a build are supported.
    async fn query_legacy_peer(&self, id: u64, peer: &Peer, requests: &ExchangePayloads) -> Option<ReportResponse> {
        let identity = self.peers.fetch_identity(peer.addr, REPORT_TIMEOUT).await.ok();
        let identity = identity.filter(|identity| (identity.node, identity.incarnation) == (id, peer.incarnation))?;
        let query_part = async |(path, request): &(String, Vec<u8>)| {
            let part = self.reports.part(path)?;
            let response = self.peers.call(part.route(), peer.addr, request.clone(), REPORT_TIMEOUT).await.ok()?;
            Some((path.clone(), part.parse_legacy_response(response.status(), response.body())?))
        };

        let parts = join_all(requests.iter().map(query_part)).await.into_iter().flatten().collect();
        Some(ReportResponse { identity, parts })
    }
}

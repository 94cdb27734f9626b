//! The status reports that the nodes of a Raft group send each other once a second.
//!
//! In each round, a node sends one request to every other member. Each responds with its wall-clock time, the newest
//! data format that it can read, and a payload for each [`PeerStatusExchange`] that the user of this crate has
//! registered. This module must treat the payloads as opaque.

use crate::{
    identity::NodeIdentity,
    limits::{STATUS_REPORT_INTERVAL, STATUS_REPORT_INTERVAL_WITHOUT_PEERS, STATUS_REPORT_TIMEOUT},
    network::{PeerRpc, path, wire},
    propose::{Leader, current_leader},
    types::{Peer, Raft},
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::{client::full_body, env::Clock};
use bytes::Bytes;
use futures::future::join_all;
use http::StatusCode;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// An extra request and response that travel in the status reports. The user of a replica registers it with
/// [`Replica::add_peer_status_exchange`](crate::Replica::add_peer_status_exchange).
pub trait PeerStatusExchange: Send + Sync + 'static {
    /// Returns the name that identifies the exchange in a report. It must never change.
    fn name(&self) -> &'static str;

    /// Returns the request that this node sends to the others in a round. `node_count` is the size of the group.
    fn build_request(&self, node_count: usize) -> Vec<u8>;

    /// Returns this node's response, or `None` if the request is malformed.
    fn respond(&self, request: &[u8]) -> Option<Vec<u8>>;

    /// Processes the responses to a request that was sent at `requested_at`. Nodes that did not respond have `None`.
    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, requested_at: Instant);
}

/// The encoded payload of each exchange in a report, with the name that identifies the exchange.
pub(crate) type ExchangePayloads = Vec<(String, Vec<u8>)>;

/// The response to a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportResponse {
    identity: NodeIdentity,
    payloads: ExchangePayloads,
}

/// A reading of another member's wall clock, taken at an unknown moment after `requested_at`.
#[derive(Debug, Clone, Copy)]
pub struct PeerClockReading {
    pub time: Timestamp,
    pub requested_at: Instant,
}

/// The registered exchanges, and the latest values received from the other members.
#[derive(Default)]
pub(crate) struct StatusReports {
    exchanges: RwLock<Vec<Arc<dyn PeerStatusExchange>>>,
    /// The wall-clock times that the other AZs reported in the last round.
    pub peer_clock_times: watch::Sender<Vec<PeerClockReading>>,
    /// The newest format that each of the other members can read; `None` if it did not respond.
    pub peer_newest_formats: watch::Sender<Vec<(u64, Option<u8>)>>,
}

impl StatusReports {
    pub fn add_exchange(&self, exchange: Arc<dyn PeerStatusExchange>) {
        self.exchanges.write().push(exchange);
    }

    /// Returns the response to another member's report. Exchanges that this build does not know are omitted.
    pub fn respond(&self, identity: NodeIdentity, requests: &ExchangePayloads) -> ReportResponse {
        let responses = requests
            .iter()
            .filter_map(|(name, request)| Some((name.clone(), self.find_exchange(name)?.respond(request)?)));
        ReportResponse { identity, payloads: responses.collect() }
    }

    fn find_exchange(&self, name: &str) -> Option<Arc<dyn PeerStatusExchange>> {
        self.exchanges.read().iter().find(|exchange| exchange.name() == name).cloned()
    }
}

/// Removes all exchanges when it is dropped. An exchange may hold a reference to the replica, and that cycle would keep
/// the replica alive and its directory locked.
struct ClearExchangesOnDrop(Arc<StatusReports>);

impl Drop for ClearExchangesOnDrop {
    fn drop(&mut self) {
        self.0.exchanges.write().clear();
    }
}

/// Sends reports to the other members.
pub(crate) struct StatusReporter {
    pub raft: Raft,
    pub node_id: u64,
    pub peer_rpc: PeerRpc,
    pub status_reports: Arc<StatusReports>,
    pub clock: Clock,
}

/// Returns the median of the times in each of the other AZs. The machines of an AZ often share a time source, so they
/// count as one clock. In a group with fewer than three AZs, each member counts.
fn one_time_per_other_az(
    node_id: u64,
    members: &BTreeMap<u64, &Peer>,
    clock_times: impl Iterator<Item = (u64, Timestamp)>,
) -> Vec<Timestamp> {
    if members.values().map(|peer| &peer.az).collect::<BTreeSet<_>>().len() < 3 {
        return clock_times.map(|(_, time)| time).collect();
    }

    let az_of = |id| members.get(&id).map(|peer| &peer.az);
    let mut times_by_az = BTreeMap::<_, Vec<_>>::new();
    for (id, time) in clock_times.filter(|(id, _)| az_of(*id) != az_of(node_id)) {
        times_by_az.entry(az_of(id)).or_default().push(time);
    }

    let median = |mut times: Vec<Timestamp>| {
        times.sort_unstable();
        times[times.len() / 2]
    };
    times_by_az.into_values().map(median).collect()
}

impl StatusReporter {
    /// Runs until the replica stops.
    pub async fn run(self, stop: CancellationToken) {
        let _clear_exchanges = ClearExchangesOnDrop(Arc::clone(&self.status_reports));
        stop.run_until_cancelled(self.run_rounds()).await;
    }

    async fn run_rounds(self) {
        loop {
            let started_at = self.clock.now();
            // Poll more often while this node has no peers, so that it learns the other members' wall-clock times soon
            // after it joins a group. A leader is already in its group.
            let is_leader = matches!(current_leader(&self.raft, self.node_id), Leader::ThisNode);
            let may_join_group = self.run_round().await == 0 && !is_leader;
            let interval = if may_join_group { STATUS_REPORT_INTERVAL_WITHOUT_PEERS } else { STATUS_REPORT_INTERVAL };
            self.clock.sleep_coarse((started_at + interval).saturating_duration_since(self.clock.now())).await;
        }
    }

    /// Queries all other members once, and passes the responses to the exchanges. Returns the number of other members.
    pub async fn run_round(&self) -> usize {
        let stored_membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let other_members: Vec<_> =
            stored_membership.membership().nodes().filter(|(id, _)| **id != self.node_id).collect();
        let exchanges = self.status_reports.exchanges.read().clone();
        let requested_at = self.clock.now();
        let requests: ExchangePayloads = exchanges
            .iter()
            .map(|exchange| (exchange.name().to_owned(), exchange.build_request(other_members.len() + 1)))
            .collect();
        let body = wire::encode(&requests).expect("strings and bytes always encode");
        let query_peer = async |(id, peer): &(&u64, &Peer)| (**id, self.query_peer(**id, peer, &body).await);
        let responses = join_all(other_members.iter().map(query_peer)).await;

        for exchange in exchanges {
            let exchange_response = |(id, response): &(u64, Option<ReportResponse>)| {
                let payload =
                    response.iter().flat_map(|response| &response.payloads).find(|(name, _)| name == exchange.name());
                (NodeId(*id), payload.map(|(_, payload)| payload.clone()))
            };
            exchange.on_responses(responses.iter().map(exchange_response).collect(), requested_at);
        }

        let identities =
            || responses.iter().map(|(id, response)| (*id, response.as_ref().map(|response| response.identity)));
        let clock_times = identities().filter_map(|(id, identity)| Some((id, identity?.wall_clock_time)));
        let members = stored_membership.membership().nodes().map(|(id, peer)| (*id, peer)).collect();
        let az_times = one_time_per_other_az(self.node_id, &members, clock_times);
        let readings = az_times.into_iter().map(|time| PeerClockReading { time, requested_at });
        self.status_reports.peer_clock_times.send_replace(readings.collect());
        self.status_reports.peer_newest_formats.send_replace(
            identities().map(|(id, identity)| (id, identity.map(|identity| identity.newest_format))).collect(),
        );
        other_members.len()
    }

    async fn query_peer(&self, id: u64, peer: &Peer, body: &Bytes) -> Option<ReportResponse> {
        let response = self
            .peer_rpc
            .post(id, peer, path::STATUS_REPORT, full_body(body.clone()), STATUS_REPORT_TIMEOUT)
            .await
            .ok()?;
        if response.status() == StatusCode::OK { wire::decode(response.body()).ok() } else { None }
    }
}

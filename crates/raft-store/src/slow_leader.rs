//! Slow-leader detection: a leader that is much slower than its peers transfers leadership, because every commit waits
//! for the leader.
//!
//! Each node probes the other voters and measures how long they take to respond. When a node is probed, it responds
//! with these measurements and the sync time of its log. A node's latency is the lower median of the other nodes'
//! measurements of it, plus its sync time. A slow leader measures every peer as slow, but the measurements of the
//! others outweigh its own. Leadership goes only to a voter that has all committed entries. A voter that has to catch
//! up first cannot be elected, and looks fast because it does little work.
//!
//! All other periodic exchanges between nodes share one message ([`crate::status_reports`]). Probes are separate for
//! two reasons. They are sent four times a second, because requests must fail within two seconds of a lost majority
//! ([`crate::quorum`]), and they are empty, because their duration is the measurement. An idle group whose voters all
//! respond quickly probes only every two seconds.

use crate::{
    limits::{
        LATENCY_PROBE_INTERVAL, LATENCY_PROBE_TIMEOUT, LATENCY_PROBES_SKIPPED_MAX, SLOW_LEADER_COOLDOWN,
        SLOW_LEADER_LATENCY_FACTOR, SLOW_LEADER_LATENCY_MARGIN, SLOW_LEADER_PROBE_ROUNDS,
    },
    medium::Log,
    membership::leader_candidates,
    network::{PeerRpc, path},
    propose::{Leader, current_leader},
    quorum::QuorumTracker,
    types::Raft,
};
use bulkhead_service::env::Clock;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;

/// A node's latency measurements, in microseconds, which it sends to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LatencyReport {
    node: u64,
    sync_us: u64,
    /// The id of each peer, and how long it takes to respond.
    peer_latencies_us: Vec<(u64, u64)>,
}

/// This node's latency measurements: the sync time of its log, and the response time of each peer.
#[derive(Debug, Default)]
pub(crate) struct LatencyTracker(Mutex<Measurements>);

#[derive(Debug, Default)]
struct Measurements {
    /// The average time of a log sync, or `None` before the first sync.
    sync_us: Option<u64>,
    peer_latencies_us: BTreeMap<u64, u64>,
}

impl LatencyTracker {
    pub fn report(&self, node: u64) -> LatencyReport {
        let measurements = self.0.lock();
        let peer_latencies_us = measurements.peer_latencies_us.iter().map(|(peer, us)| (*peer, *us)).collect();
        LatencyReport { node, sync_us: measurements.sync_us.unwrap_or_default(), peer_latencies_us }
    }

    fn record_sync(&self, elapsed: Duration) {
        let measurements = &mut *self.0.lock();
        measurements.sync_us = Some(update_average(measurements.sync_us, elapsed));
    }

    /// Returns whether all peers respond quickly. A single failed or slow probe makes this false.
    fn all_peers_respond_quickly(&self) -> bool {
        self.0.lock().peer_latencies_us.values().all(|us| u128::from(*us) < SLOW_LEADER_LATENCY_MARGIN.as_micros())
    }

    /// Adds the measurements of a round. Peers that are not in the round are removed.
    fn record_round(&self, round: &[(u64, Duration)]) {
        let measurements = &mut *self.0.lock();
        let previous = std::mem::take(&mut measurements.peer_latencies_us);
        measurements.peer_latencies_us = round
            .iter()
            .map(|(peer, elapsed)| (*peer, update_average(previous.get(peer).copied(), *elapsed)))
            .collect();
    }
}

/// Updates an exponential moving average, in microseconds. The newest value has a weight of one quarter.
fn update_average(previous: Option<u64>, elapsed: Duration) -> u64 {
    let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    previous.map_or(elapsed, |previous| (previous * 3).saturating_add(elapsed) / 4)
}

/// Measures latencies, and transfers leadership if this node is the leader and is slow.
pub(crate) struct LatencyProber {
    pub raft: Raft,
    pub node: u64,
    pub log: Log,
    pub peer_rpc: PeerRpc,
    pub latency_tracker: Arc<LatencyTracker>,
    pub quorum_tracker: Arc<QuorumTracker>,
    pub clock: Clock,
    pub stop: CancellationToken,
}

impl LatencyProber {
    /// Runs until the replica stops.
    pub async fn run(self) {
        let mut appended_bytes = self.log.appended_bytes();
        let mut policy = LeaderTransferPolicy::default();
        let mut skipped_probes = 0;
        while self.stop.run_until_cancelled(self.clock.sleep_coarse(LATENCY_PROBE_INTERVAL)).await.is_some() {
            let previous_bytes = std::mem::replace(&mut appended_bytes, self.log.appended_bytes());
            if skipped_probes < LATENCY_PROBES_SKIPPED_MAX
                && previous_bytes == appended_bytes
                && !self.quorum_tracker.has_waiters()
                && self.latency_tracker.all_peers_respond_quickly()
            {
                skipped_probes += 1;
                continue;
            }

            skipped_probes = 0;
            // Measure the sync time only if entries were appended. Syncing an idle log would give a meaningless result
            // and cause a needless disk flush.
            let (reports, ()) =
                futures::future::join(self.probe_voters(), self.measure_sync(previous_bytes != appended_bytes)).await;

            let successor = match current_leader(&self.raft, self.node) {
                Leader::ThisNode => {
                    choose_successor(self.node, &reports, &leader_candidates(&self.raft.metrics().borrow_watched()))
                }
                Leader::Other(..) | Leader::Unknown => None,
            };

            if let Some(to) = policy.decide_transfer(successor, self.clock.now()) {
                tracing::warn!(to, ?reports, "transferring leadership because this node is much slower than its peers");
                metrics::counter!("bulkhead_replica_slow_leader_handovers_total").increment(1);
                if let Err(error) = self.raft.trigger().transfer_leader(to).await {
                    tracing::warn!(%error, "leadership was not handed over");
                }
            }
        }
    }

    /// Probes the other voters. Returns the latency reports of those that respond, and this node's own. A voter that
    /// does not respond is recorded with a latency of [`LATENCY_PROBE_TIMEOUT`].
    async fn probe_voters(&self) -> Vec<LatencyReport> {
        let stored_membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let membership = stored_membership.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let members = membership.nodes().filter(|(id, _)| voters.contains(id));
        let probes = members.filter(|(id, _)| **id != self.node).map(|(&id, peer)| async move {
            let started_at = self.clock.now();
            let report: Option<LatencyReport> =
                self.peer_rpc.send_message(id, peer, path::LATENCY_PROBE, &(), LATENCY_PROBE_TIMEOUT).await.ok();
            (id, self.clock.now().saturating_duration_since(started_at), report)
        });

        let round = futures::future::join_all(probes).await;
        let to_measurement = |(id, elapsed, report): &(u64, Duration, Option<LatencyReport>)| {
            (*id, if report.is_some() { *elapsed } else { LATENCY_PROBE_TIMEOUT })
        };
        self.latency_tracker.record_round(&round.iter().map(to_measurement).collect::<Vec<_>>());

        let reports = round.into_iter().filter_map(|(id, _, report)| report.filter(|report| report.node == id));
        let reports: Vec<_> = reports.chain([self.latency_tracker.report(self.node)]).collect();
        self.quorum_tracker
            .record_round(membership.get_joint_config(), &reports.iter().map(|report| report.node).collect());
        reports
    }

    /// Measures a sync of the log, including the writes that are queued before it.
    async fn measure_sync(&self, has_new_entries: bool) {
        if !has_new_entries {
            return;
        }
        let started_at = self.clock.now();
        let result = time::timeout(LATENCY_PROBE_TIMEOUT, self.log.sync()).await;
        let elapsed = self.clock.now().saturating_duration_since(started_at);
        // Record a sync that failed or timed out as the maximum latency. A failure also stops consensus on this node.
        self.latency_tracker.record_sync(if matches!(result, Ok(Ok(()))) { elapsed } else { LATENCY_PROBE_TIMEOUT });
    }
}

/// Decides on a leadership transfer after [`SLOW_LEADER_PROBE_ROUNDS`] consecutive rounds that find the leader slow,
/// and then not again for [`SLOW_LEADER_COOLDOWN`].
#[derive(Debug, Default)]
struct LeaderTransferPolicy {
    slow_rounds: u32,
    cooldown_until: Option<Instant>,
}

impl LeaderTransferPolicy {
    fn decide_transfer(&mut self, successor: Option<u64>, now: Instant) -> Option<u64> {
        if successor.is_none() {
            self.slow_rounds = 0;
            return None;
        }

        self.slow_rounds += 1;
        if self.slow_rounds < SLOW_LEADER_PROBE_ROUNDS || self.cooldown_until.is_some_and(|until| now < until) {
            return None;
        }

        self.slow_rounds = 0;
        self.cooldown_until = Some(now + SLOW_LEADER_COOLDOWN);
        successor
    }
}

/// Returns the node that should replace `leader`, if the leader is much slower than the median of its peers. That is
/// the fastest `eligible` node, provided that the leader is much slower than this node too. Returns `None` with fewer
/// than two peers, because one peer cannot show which of the two nodes is slow.
fn choose_successor(leader: u64, reports: &[LatencyReport], eligible: &[u64]) -> Option<u64> {
    let leader_latency = node_latency(leader, reports)?;
    let others = reports.iter().filter(|report| report.node != leader);
    let mut others: Vec<(u64, u64)> =
        others.filter_map(|report| Some((node_latency(report.node, reports)?, report.node))).collect();
    others.sort_unstable();
    if others.len() < 2 {
        return None;
    }

    let middle = others.len() / 2;
    let median =
        if others.len().is_multiple_of(2) { others[middle - 1].0.midpoint(others[middle].0) } else { others[middle].0 };
    let (candidate_latency, candidate) = others.into_iter().find(|(_, node)| eligible.contains(node))?;
    (is_much_slower(leader_latency, median) && is_much_slower(leader_latency, candidate_latency)).then_some(candidate)
}

/// Returns whether `latency` is over [`SLOW_LEADER_LATENCY_FACTOR`] times `other`, and over
/// [`SLOW_LEADER_LATENCY_MARGIN`] above it. Both are in microseconds.
fn is_much_slower(latency: u64, other: u64) -> bool {
    let margin = u64::try_from(SLOW_LEADER_LATENCY_MARGIN.as_micros()).unwrap_or(u64::MAX);
    latency > other.saturating_mul(SLOW_LEADER_LATENCY_FACTOR) && latency - other > margin
}

/// A node's latency: the lower median of the other nodes' measurements of it, plus its sync time. `None` if no other
/// node has measured it.
fn node_latency(node: u64, reports: &[LatencyReport]) -> Option<u64> {
    let sync_us = reports.iter().find(|report| report.node == node)?.sync_us;
    let measurement_in =
        |report: &LatencyReport| report.peer_latencies_us.iter().find(|(peer, _)| *peer == node).map(|(_, us)| *us);
    let mut measured_by_peers_us: Vec<u64> =
        reports.iter().filter(|report| report.node != node).filter_map(measurement_in).collect();
    measured_by_peers_us.sort_unstable();
    let middle = measured_by_peers_us.len().checked_sub(1)? / 2;
    Some(measured_by_peers_us[middle].saturating_add(sync_us))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    /// Returns the reports of three nodes. `latencies_ms[a][b]` is the response time of node `b` as measured by node
    /// `a`, and `sync_ms[a]` is the sync time of node `a`.
    fn three_reports(latencies_ms: [[u64; 3]; 3], sync_ms: [u64; 3]) -> Vec<LatencyReport> {
        let report = |node: usize| LatencyReport {
            node: node as u64,
            sync_us: sync_ms[node] * 1_000,
            peer_latencies_us: (0..3)
                .filter(|peer| *peer != node)
                .map(|peer| (peer as u64, latencies_ms[node][peer] * 1_000))
                .collect(),
        };

        (0..3).map(report).collect()
    }

    #[test]
    fn timed_out_probe_counts_as_high_latency() {
        let latency_tracker = LatencyTracker::default();
        let low_latency = Duration::from_millis(1);
        latency_tracker.record_round(&[(2, low_latency), (3, low_latency)]);
        assert!(latency_tracker.all_peers_respond_quickly());
        latency_tracker.record_round(&[(2, low_latency), (3, LATENCY_PROBE_TIMEOUT)]);
        assert!(!latency_tracker.all_peers_respond_quickly());
    }

    #[test]
    fn slow_leader_selects_the_fastest_peer() {
        let healthy = [[0, 1, 1], [1, 0, 1], [1, 1, 0]];
        // Node 0 is the leader.
        for (case, latencies_ms, sync_ms, expected) in [
            ("all well", healthy, [1, 1, 1], None),
            (
                "it responds late, and measures everybody else as late",
                [[0, 60, 60], [60, 0, 2], [60, 1, 0]],
                [1, 1, 1],
                Some(1),
            ),
            ("its disk is slow", healthy, [80, 4, 2], Some(2)),
            ("all disks are slow", healthy, [80, 70, 60], None),
            ("a follower is slow", [[0, 60, 1], [60, 0, 60], [1, 60, 0]], [1, 1, 1], None),
            ("one peer's link to it is slow", [[0, 60, 1], [60, 0, 1], [1, 1, 0]], [1, 1, 1], None),
            ("slower, but not by much", healthy, [19, 1, 1], None),
            ("by much, but not three times", healthy, [90, 40, 40], None),
        ] {
            assert_eq!(choose_successor(0, &three_reports(latencies_ms, sync_ms), &[1, 2]), expected, "{case}");
        }
    }

    #[test]
    fn voter_missing_committed_entries_is_never_selected() {
        let healthy = [[0, 1, 1], [1, 0, 1], [1, 1, 0]];
        let reports = three_reports(healthy, [80, 2, 4]);
        assert_eq!(choose_successor(0, &reports, &[1, 2]), Some(1));
        assert_eq!(choose_successor(0, &reports, &[2]), Some(2));
        assert_eq!(choose_successor(0, &reports, &[]), None);

        assert_eq!(
            choose_successor(0, &three_reports(healthy, [80, 2, 40]), &[2]),
            None,
            "node 2 is not sufficiently faster than the leader"
        );
    }

    #[test]
    fn leader_with_one_peer_is_never_considered_slow() {
        let mut reports = three_reports([[0, 1, 1], [99, 0, 1], [99, 1, 0]], [99, 1, 1]);
        assert_eq!(choose_successor(0, &reports, &[1, 2]), Some(1));
        reports.remove(2);
        assert_eq!(choose_successor(0, &reports, &[1, 2]), None);
        assert_eq!(choose_successor(0, &reports[..1], &[1, 2]), None);
        assert_eq!(choose_successor(0, &[], &[1, 2]), None);
    }

    #[test]
    fn transfer_requires_consecutive_slow_rounds_and_a_cooldown() {
        let mut policy = LeaderTransferPolicy::default();
        let now = Env::for_tests(1).clock.now();
        let mut run_rounds = |successors: &[Option<u64>], now| -> Vec<Option<u64>> {
            successors.iter().map(|to| policy.decide_transfer(*to, now)).collect()
        };
        let slow_round = Some(2);
        assert_eq!(run_rounds(&[slow_round, slow_round, None, slow_round, slow_round], now), [None; 5]);
        assert_eq!(run_rounds(&[slow_round, slow_round], now), [slow_round, None]);
        assert_eq!(run_rounds(&[slow_round; 9], now + SLOW_LEADER_COOLDOWN / 2), [None; 9]);
        assert_eq!(run_rounds(&[slow_round], now + SLOW_LEADER_COOLDOWN), [slow_round]);
    }

    #[test]
    fn unresponsive_peer_becomes_slow_and_removed_peer_is_dropped() {
        let latency_tracker = LatencyTracker::default();
        latency_tracker.record_round(&[(1, Duration::from_millis(1)), (2, Duration::from_millis(1))]);
        latency_tracker.record_round(&[(1, LATENCY_PROBE_TIMEOUT)]);
        let report = latency_tracker.report(7);
        let timeout_us = u64::try_from(LATENCY_PROBE_TIMEOUT.as_micros()).expect("it fits");
        assert_eq!((report.node, report.peer_latencies_us), (7, vec![(1, (3_000 + timeout_us) / 4)]));
    }
}

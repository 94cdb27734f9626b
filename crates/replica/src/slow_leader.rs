//! Slow-leader detection: a leader that is much slower than its peers hands over, because every commit waits for it.
//!
//! Each node probes the other voters and measures how long they take to respond. Its own responses carry these measurements
//! and the sync time of its log. A node's latency is the lower median of what the others measured for it, plus its sync time.
//! A slow leader measures everybody as slow; the measurements of the others outvote it. Leadership goes only to a voter that
//! has all committed entries. One that has to catch up first cannot be elected, and looks fast because it does little.
//!
//! Everything else that nodes tell each other regularly is in one message ([`crate::reports`]). Probes stay apart: they go out four times a second, because
//! requests must fail within two seconds of a lost majority ([`crate::quorum`]), and are empty, because their time is the measurement. An idle
//! group whose voters all respond quickly probes only every two seconds.

use crate::{
    limits::{
        LATENCY_EVERY, LATENCY_FACTOR, LATENCY_JUDGEMENTS, LATENCY_REST, LATENCY_SKIPS_MAX, LATENCY_SLOWER_MIN,
        LATENCY_TIMEOUT,
    },
    medium::Log,
    membership::successors,
    network::{Peers, path},
    propose::{Leader, leader},
    quorum::Quorum,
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

/// What a node measured, in microseconds. Sent to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    node: u64,
    sync_us: u64,
    /// How long each of its peers takes to respond.
    seen: Vec<(u64, u64)>,
}

/// What this node has measured.
#[derive(Debug, Default)]
pub(crate) struct Latencies(Mutex<Measured>);

#[derive(Debug, Default)]
struct Measured {
    /// `None` until the log was synced once.
    sync_us: Option<u64>,
    seen: BTreeMap<u64, u64>,
}

impl Latencies {
    pub fn report(&self, node: u64) -> Report {
        let measured = self.0.lock();
        let seen = measured.seen.iter().map(|(peer, us)| (*peer, *us)).collect();
        Report { node, sync_us: measured.sync_us.unwrap_or_default(), seen }
    }

    fn synced(&self, took: Duration) {
        let measured = &mut *self.0.lock();
        measured.sync_us = Some(smoothed(measured.sync_us, took));
    }

    /// Whether all peers respond quickly. One probe that fails or takes long is enough to end that.
    fn are_low(&self) -> bool {
        self.0.lock().seen.values().all(|us| u128::from(*us) < LATENCY_SLOWER_MIN.as_micros())
    }

    /// Adds the measurements of a round. Peers that are not in it are forgotten.
    fn answered(&self, round: &[(u64, Duration)]) {
        let measured = &mut *self.0.lock();
        let known = std::mem::take(&mut measured.seen);
        measured.seen = round.iter().map(|(peer, took)| (*peer, smoothed(known.get(peer).copied(), *took))).collect();
    }
}

/// Moving average: the newest value counts for a quarter.
fn smoothed(before: Option<u64>, took: Duration) -> u64 {
    let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    before.map_or(took, |before| (before * 3).saturating_add(took) / 4)
}

/// Measures latencies, and hands over if this node leads and is slow.
pub(crate) struct LatencyProber {
    pub raft: Raft,
    pub node: u64,
    pub log: Log,
    pub peers: Peers,
    pub latencies: Arc<Latencies>,
    pub quorum: Arc<Quorum>,
    pub clock: Clock,
    pub stop: CancellationToken,
}

impl LatencyProber {
    /// Runs until the replica stops.
    pub async fn run(self) {
        let mut appended = self.log.appended_bytes();
        let mut judge = Judge::default();
        let mut skips = 0;
        while self.stop.run_until_cancelled(self.clock.pause(LATENCY_EVERY)).await.is_some() {
            let before = std::mem::replace(&mut appended, self.log.appended_bytes());
            if skips < LATENCY_SKIPS_MAX && before == appended && !self.quorum.is_awaited() && self.latencies.are_low()
            {
                skips += 1;
                continue;
            }
            skips = 0;
            // An idle log is not synced: the result would mean nothing, and the disk would do a flush for it.
            let (reports, ()) = futures::future::join(self.ask(), self.time_sync(before != appended)).await;
            let successor = match leader(&self.raft, self.node) {
                Leader::This => successor(self.node, &reports, &successors(&self.raft.metrics().borrow_watched())),
                Leader::Other(..) | Leader::Unknown => None,
            };
            if let Some(to) = judge.decide(successor, self.clock.now()) {
                tracing::warn!(to, ?reports, "transferring leadership because this node is much slower than its peers");
                metrics::counter!("bulkhead_replica_slow_leader_handovers_total").increment(1);
                if let Err(error) = self.raft.trigger().transfer_leader(to).await {
                    tracing::warn!(%error, "leadership was not handed over");
                }
            }
        }
    }

    /// The reports of the voters that respond, this node included. A voter that does not respond is recorded with a latency of [`LATENCY_TIMEOUT`].
    async fn ask(&self) -> Vec<Report> {
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        let membership = config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let members = membership.nodes().filter(|(id, _)| voters.contains(id));
        let asked = members.filter(|(id, _)| **id != self.node).map(|(&id, peer)| async move {
            let begun = self.clock.now();
            let report: Option<Report> = self.peers.ask(id, peer, path::LATENCY, &(), LATENCY_TIMEOUT).await.ok();
            (id, self.clock.now().saturating_duration_since(begun), report)
        });
        let round = futures::future::join_all(asked).await;
        let took = |(id, took, report): &(u64, Duration, Option<Report>)| {
            (*id, if report.is_some() { *took } else { LATENCY_TIMEOUT })
        };
        self.latencies.answered(&round.iter().map(took).collect::<Vec<_>>());
        let reports = round.into_iter().filter_map(|(id, _, report)| report.filter(|report| report.node == id));
        let reports: Vec<_> = reports.chain([self.latencies.report(self.node)]).collect();
        self.quorum.answered(membership.get_joint_config(), &reports.iter().map(|report| report.node).collect());
        reports
    }

    /// Measures a sync of the log, including the writes that are queued before it.
    async fn time_sync(&self, written: bool) {
        if !written {
            return;
        }
        let begun = self.clock.now();
        let synced = time::timeout(LATENCY_TIMEOUT, self.log.settle()).await;
        let took = self.clock.now().saturating_duration_since(begun);
        // A failed sync stops consensus on this node.
        self.latencies.synced(if matches!(synced, Ok(Ok(()))) { took } else { LATENCY_TIMEOUT });
    }
}

/// Hands over after [`LATENCY_JUDGEMENTS`] rounds in a row that find the leader slow, and then not again for [`LATENCY_REST`].
#[derive(Debug, Default)]
struct Judge {
    slow: u32,
    rests_until: Option<Instant>,
}

impl Judge {
    fn decide(&mut self, successor: Option<u64>, now: Instant) -> Option<u64> {
        if successor.is_none() {
            self.slow = 0;
            return None;
        }
        self.slow += 1;
        if self.slow < LATENCY_JUDGEMENTS || self.rests_until.is_some_and(|until| now < until) {
            return None;
        }
        self.slow = 0;
        self.rests_until = Some(now + LATENCY_REST);
        successor
    }
}

/// The node that should replace `leader`, if the leader is slower than the median of its peers: the fastest that `may` lead, if the leader is slower than
/// that one too. `None` with fewer than two peers, because one peer cannot show which of the two is slow. Pure.
fn successor(leader: u64, reports: &[Report], may: &[u64]) -> Option<u64> {
    let own = slowness(leader, reports)?;
    let others = reports.iter().filter(|report| report.node != leader);
    let mut others: Vec<(u64, u64)> = others.filter_map(|one| Some((slowness(one.node, reports)?, one.node))).collect();
    others.sort_unstable();
    if others.len() < 2 {
        return None;
    }
    let middle = others.len() / 2;
    let median =
        if others.len().is_multiple_of(2) { others[middle - 1].0.midpoint(others[middle].0) } else { others[middle].0 };
    let (fastest, next) = others.into_iter().find(|(_, node)| may.contains(node))?;
    (is_slower(own, median) && is_slower(own, fastest)).then_some(next)
}

/// Whether `one` is over [`LATENCY_FACTOR`] times `other`, and over [`LATENCY_SLOWER_MIN`] above it. Microseconds.
fn is_slower(one: u64, other: u64) -> bool {
    let margin = u64::try_from(LATENCY_SLOWER_MIN.as_micros()).unwrap_or(u64::MAX);
    one > other.saturating_mul(LATENCY_FACTOR) && one - other > margin
}

/// A node's latency, as the module defines it. `None` if no other node has measured it.
fn slowness(node: u64, reports: &[Report]) -> Option<u64> {
    let sync = reports.iter().find(|report| report.node == node)?.sync_us;
    let seen_by = |report: &Report| report.seen.iter().find(|(peer, _)| *peer == node).map(|(_, us)| *us);
    let mut seen: Vec<u64> = reports.iter().filter(|report| report.node != node).filter_map(seen_by).collect();
    seen.sort_unstable();
    let middle = seen.len().checked_sub(1)? / 2;
    Some(seen[middle].saturating_add(sync))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    /// Reports of three nodes: what each measured for the others, and its sync time, in milliseconds.
    fn cell(seen: [[u64; 3]; 3], sync: [u64; 3]) -> Vec<Report> {
        let report = |node: usize| Report {
            node: node as u64,
            sync_us: sync[node] * 1_000,
            seen: (0..3).filter(|peer| *peer != node).map(|peer| (peer as u64, seen[node][peer] * 1_000)).collect(),
        };
        (0..3).map(report).collect()
    }

    #[test]
    fn one_lost_probe_ends_the_rare_probing_of_an_idle_group() {
        let latencies = Latencies::default();
        let quick = Duration::from_millis(1);
        latencies.answered(&[(2, quick), (3, quick)]);
        assert!(latencies.are_low());
        latencies.answered(&[(2, quick), (3, LATENCY_TIMEOUT)]);
        assert!(!latencies.are_low());
    }

    #[test]
    fn a_leader_three_times_slower_than_its_peers_names_the_fastest_of_them() {
        let well = [[0, 1, 1], [1, 0, 1], [1, 1, 0]];
        // Node 0 leads.
        for (what, seen, sync, expected) in [
            ("all well", well, [1, 1, 1], None),
            (
                "it responds late, and measures everybody else as late",
                [[0, 60, 60], [60, 0, 2], [60, 1, 0]],
                [1, 1, 1],
                Some(1),
            ),
            ("its disk is slow", well, [80, 4, 2], Some(2)),
            ("all disks are slow", well, [80, 70, 60], None),
            ("a follower is slow", [[0, 60, 1], [60, 0, 60], [1, 60, 0]], [1, 1, 1], None),
            ("one peer's link to it is slow", [[0, 60, 1], [60, 0, 1], [1, 1, 0]], [1, 1, 1], None),
            ("slower, but not by much", well, [19, 1, 1], None),
            ("by much, but not three times", well, [90, 40, 40], None),
        ] {
            assert_eq!(successor(0, &cell(seen, sync), &[1, 2]), expected, "{what}");
        }
    }

    #[test]
    fn the_lead_goes_to_no_voter_that_lacks_what_is_committed_however_fast_it_is() {
        let well = [[0, 1, 1], [1, 0, 1], [1, 1, 0]];
        let slow = cell(well, [80, 2, 4]);
        assert_eq!(successor(0, &slow, &[1, 2]), Some(1));
        assert_eq!(successor(0, &slow, &[2]), Some(2));
        assert_eq!(successor(0, &slow, &[]), None);
        assert_eq!(successor(0, &cell(well, [80, 2, 40]), &[2]), None, "node 2 is hardly faster");
    }

    #[test]
    fn with_one_peer_left_nobody_is_found_slow() {
        let mut reports = cell([[0, 1, 1], [99, 0, 1], [99, 1, 0]], [99, 1, 1]);
        assert_eq!(successor(0, &reports, &[1, 2]), Some(1));
        reports.remove(2);
        assert_eq!(successor(0, &reports, &[1, 2]), None);
        assert_eq!(successor(0, &reports[..1], &[1, 2]), None);
        assert_eq!(successor(0, &[], &[1, 2]), None);
    }

    #[test]
    fn one_look_decides_nothing_and_after_a_handover_there_is_a_rest() {
        let mut judge = Judge::default();
        let now = Env::for_tests(1).clock.now();
        let mut looks = |successors: &[Option<u64>], now| -> Vec<Option<u64>> {
            successors.iter().map(|to| judge.decide(*to, now)).collect()
        };
        let slow = Some(2);
        assert_eq!(looks(&[slow, slow, None, slow, slow], now), [None; 5]);
        assert_eq!(looks(&[slow, slow], now), [slow, None]);
        assert_eq!(looks(&[slow; 9], now + LATENCY_REST / 2), [None; 9]);
        assert_eq!(looks(&[slow], now + LATENCY_REST), [slow]);
    }

    #[test]
    fn who_answers_no_more_becomes_slow_and_who_left_is_forgotten() {
        let latencies = Latencies::default();
        latencies.answered(&[(1, Duration::from_millis(1)), (2, Duration::from_millis(1))]);
        latencies.answered(&[(1, LATENCY_TIMEOUT)]);
        let report = latencies.report(7);
        let patience = u64::try_from(LATENCY_TIMEOUT.as_micros()).expect("it fits");
        assert_eq!((report.node, report.seen), (7, vec![(1, (3_000 + patience) / 4)]));
    }
}

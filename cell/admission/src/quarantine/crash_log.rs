//! Decides from the known crashes which requests are rejected, on which nodes, and until when. The aim is to find
//! poison requests, which crash the process that executes them. A request is identified by its [`RequestShape`], a
//! fingerprint with two hashes: an *exact* hash for the request and its retries, and a *similarity* hash for similar
//! requests. This module does no I/O.
//!
//! - For a minute after a crash, the node rejects the requests that were in flight, and reports them as not executed.
//!   Other nodes still execute them, so harmless requests are served there.
//! - A request that was in flight at two or more crashes, and at more crashes than any other request, is rejected by
//!   every node.
//! - If several requests were in flight equally often, each node executes them one at a time. Harmless requests are
//!   thereby cleared, and the next crash identifies the poison request.
//! - A request that is executed without a crash is no longer a suspect.

use super::shape::RequestShape;
use bulkhead_cell_limits::{
    CLEARED_SUSPECTS_MAX, CRASHED_NODES_FOR_ONE_AT_A_TIME, CRASHES_KEPT_MAX, FINGERPRINTS_PER_CRASH_MAX,
    LOCAL_QUARANTINE_DURATION, QUARANTINE_DURATION, REQUEST_CRASH_THRESHOLD, SIMILAR_REQUESTS_CRASH_THRESHOLD,
};
use bulkhead_model::{AccountId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A process crash, and the requests that were in flight at the time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub node: NodeId,
    /// When the node started again.
    #[serde(rename = "at")]
    pub restarted_at: Timestamp,
    /// The requests that were in flight, newest first.
    pub shapes: Vec<RequestShape>,
}

/// All known crashes of this node and the others. The log is bounded, and its entries expire.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashLog {
    /// Serialized as `deaths`, for compatibility with older builds.
    #[serde(rename = "deaths")]
    pub crashes: Vec<Crash>,
    /// The shape hashes that are no longer suspected of causing crashes, because an operator lifted their quarantine or
    /// a request with that hash was executed without a crash. Each has the time of that event. Earlier crashes do not
    /// count against them.
    #[serde(rename = "lifted")]
    pub cleared_suspects: Vec<(u64, Timestamp)>,
}

/// A request shape that is quarantined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuarantinedShape {
    pub hash: u64,
    pub account: AccountId,
    pub operation: String,
    pub crash_count: u64,
    pub expires_at: Timestamp,
    pub scope: EnforcementScope,
}

/// Where a quarantine applies. The variants are ordered from the narrowest to the widest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EnforcementScope {
    /// The shape is rejected on the node that crashed. Other nodes may execute it.
    ThisNode,
    /// The shape is not rejected, but each node executes only one such request at a time.
    OneAtATime,
    /// The shape is rejected on every node of the cell.
    Cell,
}

impl CrashLog {
    /// Merges another node's crash log into this one. Returns whether this log changed.
    pub fn merge(&mut self, other: Self, now: Timestamp) -> bool {
        let previous_log = self.clone();
        for mut crash in other.crashes {
            if !self
                .crashes
                .iter()
                .any(|existing| (existing.node, existing.restarted_at) == (crash.node, crash.restarted_at))
            {
                crash.shapes.truncate(FINGERPRINTS_PER_CRASH_MAX);
                self.crashes.push(crash);
            }
        }

        for cleared_suspect in other.cleared_suspects {
            self.clear_suspect(cleared_suspect.0, cleared_suspect.1);
        }

        self.prune(now);
        *self != previous_log
    }

    /// Clears a shape, so that crashes up to `cleared_at` no longer count against it.
    pub fn clear_suspect(&mut self, hash: u64, cleared_at: Timestamp) {
        match self.cleared_suspects.iter_mut().find(|(existing, _)| *existing == hash) {
            Some((_, last_cleared_at)) => *last_cleared_at = cleared_at.max(*last_cleared_at),
            None => self.cleared_suspects.push((hash, cleared_at)),
        }
    }

    /// Removes expired entries, and the oldest entries that exceed the size limits.
    pub fn prune(&mut self, now: Timestamp) {
        self.crashes.retain(|crash| now < crash.restarted_at.plus(QUARANTINE_DURATION));
        self.cleared_suspects.retain(|(_, cleared_at)| now < cleared_at.plus(QUARANTINE_DURATION));
        self.crashes.sort_by_key(|crash| (std::cmp::Reverse(crash.restarted_at), crash.node));
        self.crashes.truncate(CRASHES_KEPT_MAX);
        self.cleared_suspects.sort_by_key(|(hash, cleared_at)| (std::cmp::Reverse(*cleared_at), *hash));
        self.cleared_suspects.truncate(CLEARED_SUSPECTS_MAX);
    }

    /// Returns the suspects: the hashes of requests that were in flight at a crash and have not been cleared since.
    pub fn suspects(&self) -> BTreeSet<u64> {
        let crashes: Vec<&Crash> = self.crashes.iter().collect();
        let tally_by = |select_hash: fn(&RequestShape) -> u64| {
            tally_crashes(&crashes, &self.cleared_suspects, move |shape| Some(select_hash(shape)))
        };
        tally_by(|shape| shape.exact_hash)
            .into_keys()
            .chain(tally_by(|shape| shape.similarity_hash).into_keys())
            .collect()
    }

    /// Returns the shapes that are quarantined on `node` at `now`.
    pub fn quarantined_shapes(&self, node: NodeId, now: Timestamp) -> Vec<QuarantinedShape> {
        let mut quarantined: BTreeMap<u64, QuarantinedShape> = BTreeMap::new();
        let mut unexplained_crashes: Vec<&Crash> =
            self.crashes.iter().filter(|crash| now < crash.restarted_at.plus(QUARANTINE_DURATION)).collect();
        let tally_exact =
            |crashes: &[&Crash]| tally_crashes(crashes, &self.cleared_suspects, |shape| Some(shape.exact_hash));
        let mut exact_tallies = tally_exact(&unexplained_crashes);

        // Once a request is identified as the cause of some crashes, those crashes no longer count against the other
        // requests that were in flight.
        while let Some(causing_shape) = find_crash_cause(&exact_tallies) {
            unexplained_crashes
                .retain(|crash| !was_in_flight_and_not_cleared(crash, causing_shape.hash, &self.cleared_suspects));
            quarantined.insert(causing_shape.hash, causing_shape);
            exact_tallies = tally_exact(&unexplained_crashes);
        }

        for (hash, tally) in &exact_tallies {
            let crashed_here_recently =
                tally.nodes.contains(&node) && now < tally.last_crash_at.plus(LOCAL_QUARANTINE_DURATION);
            let was_in_multiple_crashes = tally.crash_count >= REQUEST_CRASH_THRESHOLD;
            if crashed_here_recently
                && (!was_in_multiple_crashes || tally.nodes.len() < CRASHED_NODES_FOR_ONE_AT_A_TIME)
            {
                quarantined
                    .insert(*hash, tally.to_quarantine(*hash, EnforcementScope::ThisNode, LOCAL_QUARANTINE_DURATION));
            } else if was_in_multiple_crashes {
                quarantined
                    .insert(*hash, tally.to_quarantine(*hash, EnforcementScope::OneAtATime, QUARANTINE_DURATION));
            }
        }

        // A poison request may vary between attempts, for example in its object key. If exactly one similarity hash is
        // common to three or more of the remaining crashes, quarantine that hash. If several are, quarantine none,
        // because one of them may be ordinary traffic.
        let has_repeated_exact_hash = |shape: &RequestShape| {
            exact_tallies.get(&shape.exact_hash).is_some_and(|tally| tally.crash_count >= REQUEST_CRASH_THRESHOLD)
        };
        let similarity_tallies = tally_crashes(&unexplained_crashes, &self.cleared_suspects, |shape| {
            (!has_repeated_exact_hash(shape)).then_some(shape.similarity_hash)
        });
        let mut common_hashes = similarity_tallies
            .iter()
            .filter(|(_, tally)| tally.crash_count as usize >= SIMILAR_REQUESTS_CRASH_THRESHOLD);
        if let (Some((hash, tally)), None) = (common_hashes.next(), common_hashes.next()) {
            quarantined.insert(*hash, tally.to_quarantine(*hash, EnforcementScope::Cell, QUARANTINE_DURATION));
        }
        quarantined.into_values().collect()
    }
}

/// Statistics of the crashes at which requests with one exact hash or similarity hash were in flight.
struct CrashTally {
    account: AccountId,
    operation: String,
    crash_count: u64,
    nodes: BTreeSet<NodeId>,
    last_crash_at: Timestamp,
}

impl CrashTally {
    fn to_quarantine(&self, hash: u64, scope: EnforcementScope, duration: std::time::Duration) -> QuarantinedShape {
        let account = self.account;
        let operation = self.operation.clone();
        let crash_count = self.crash_count;
        QuarantinedShape { hash, account, operation, crash_count, expires_at: self.last_crash_at.plus(duration), scope }
    }
}

/// Returns the single request that was in flight at more crashes than any other, provided that it was in flight at two
/// or more.
fn find_crash_cause(exact_tallies: &BTreeMap<u64, CrashTally>) -> Option<QuarantinedShape> {
    let max_crashes = exact_tallies
        .values()
        .map(|tally| tally.crash_count)
        .max()
        .filter(|max_crashes| *max_crashes >= REQUEST_CRASH_THRESHOLD)?;
    let mut most_frequent = exact_tallies.iter().filter(|(_, tally)| tally.crash_count == max_crashes);
    let (hash, tally) = most_frequent.next()?;
    most_frequent.next().is_none().then(|| tally.to_quarantine(*hash, EnforcementScope::Cell, QUARANTINE_DURATION))
}

/// Whether the request was in flight at this crash and has not been cleared since.
fn was_in_flight_and_not_cleared(crash: &Crash, exact_hash: u64, cleared_suspects: &[(u64, Timestamp)]) -> bool {
    let is_cleared = || {
        cleared_suspects
            .iter()
            .any(|(cleared_hash, cleared_at)| *cleared_hash == exact_hash && *cleared_at >= crash.restarted_at)
    };
    crash.shapes.iter().any(|shape| shape.exact_hash == exact_hash) && !is_cleared()
}

fn tally_crashes(
    crashes: &[&Crash],
    cleared_suspects: &[(u64, Timestamp)],
    select_hash: impl Fn(&RequestShape) -> Option<u64>,
) -> BTreeMap<u64, CrashTally> {
    let cleared_suspects: BTreeMap<u64, Timestamp> = cleared_suspects.iter().copied().collect();
    let mut tallies: BTreeMap<u64, CrashTally> = BTreeMap::new();
    for crash in crashes {
        let mut counted_hashes = BTreeSet::new();
        for shape in &crash.shapes {
            let Some(hash) = select_hash(shape) else { continue };
            let is_cleared = |cleared_hash: u64| {
                cleared_suspects.get(&cleared_hash).is_some_and(|cleared_at| *cleared_at >= crash.restarted_at)
            };
            if is_cleared(hash) || is_cleared(shape.exact_hash) || !counted_hashes.insert(hash) {
                continue;
            }

            let entry = tallies.entry(hash).or_insert_with(|| CrashTally {
                account: shape.account,
                operation: shape.operation.clone(),
                crash_count: 0,
                nodes: BTreeSet::new(),
                last_crash_at: crash.restarted_at,
            });

            entry.crash_count += 1;
            entry.nodes.insert(crash.node);
            entry.last_crash_at = entry.last_crash_at.max(crash.restarted_at);
        }
    }

    tallies
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(1_750_000_000_000);

    fn shape(account: u64, exact_hash: u64, similarity_hash: u64) -> RequestShape {
        let account = AccountId::new(AccountId::FIRST + account).expect("in range");
        RequestShape { account, operation: "PutObject".into(), exact_hash, similarity_hash }
    }

    fn crash(node: u64, seconds: u64, shapes: &[(u64, u64)]) -> Crash {
        let shapes = shapes
            .iter()
            .map(|(exact_hash, similarity_hash)| shape(exact_hash % 10, *exact_hash, *similarity_hash))
            .collect();
        Crash { node: NodeId(node), restarted_at: Timestamp(START.0 + seconds * 1_000), shapes }
    }

    fn log_with_crashes(crashes: &[Crash]) -> CrashLog {
        CrashLog { crashes: crashes.to_vec(), cleared_suspects: Vec::new() }
    }

    fn quarantined_on(crash_log: &CrashLog, node: u64, seconds: u64) -> Vec<(u64, EnforcementScope)> {
        let shapes = crash_log.quarantined_shapes(NodeId(node), Timestamp(START.0 + seconds * 1_000));
        shapes.into_iter().map(|shape| (shape.hash, shape.scope)).collect()
    }

    #[test]
    fn one_crash_quarantines_requests_briefly_on_that_node_only() {
        let crash_log = log_with_crashes(&[crash(1, 0, &[(11, 100), (12, 200)])]);
        assert_eq!(
            quarantined_on(&crash_log, 1, 59),
            [(11, EnforcementScope::ThisNode), (12, EnforcementScope::ThisNode)]
        );
        assert_eq!(quarantined_on(&crash_log, 2, 59), []);
        assert_eq!(quarantined_on(&crash_log, 1, 60), []);
    }

    #[test]
    fn sole_request_common_to_two_crashes_is_quarantined_cell_wide() {
        let crash_log =
            log_with_crashes(&[crash(1, 0, &[(11, 100), (12, 200)]), crash(2, 90, &[(11, 100), (13, 300)])]);
        for node in 1..=3 {
            assert!(quarantined_on(&crash_log, node, 100).contains(&(11, EnforcementScope::Cell)), "node {node}");
        }
        assert_eq!(quarantined_on(&crash_log, 3, 100), [(11, EnforcementScope::Cell)]);
        assert_eq!(quarantined_on(&crash_log, 1, 100), [(11, EnforcementScope::Cell)]);
        assert_eq!(quarantined_on(&crash_log, 3, 90 + 600), []);
    }

    #[test]
    fn tied_suspects_run_one_at_a_time_until_cause_is_known() {
        let mut crash_log =
            log_with_crashes(&[crash(1, 0, &[(11, 100), (12, 200)]), crash(2, 5, &[(11, 100), (12, 200), (13, 300)])]);
        assert_eq!(
            quarantined_on(&crash_log, 3, 10),
            [(11, EnforcementScope::OneAtATime), (12, EnforcementScope::OneAtATime)]
        );

        // A node that has just crashed rejects the suspects, so only the other nodes execute them.
        assert_eq!(
            quarantined_on(&crash_log, 1, 10),
            [(11, EnforcementScope::ThisNode), (12, EnforcementScope::ThisNode)]
        );
        assert_eq!(
            quarantined_on(&crash_log, 1, 70),
            [(11, EnforcementScope::OneAtATime), (12, EnforcementScope::OneAtATime)]
        );

        let mut log_with_harmless_cleared = crash_log.clone();
        log_with_harmless_cleared.clear_suspect(12, Timestamp(START.0 + 6_000));
        assert_eq!(quarantined_on(&log_with_harmless_cleared, 3, 10), [(11, EnforcementScope::Cell)]);

        // If the poison request is executed first instead, it causes a third crash and is identified that way.
        crash_log.crashes.push(crash(3, 8, &[(11, 100)]));
        for node in 1..=4 {
            assert_eq!(quarantined_on(&crash_log, node, 10)[0], (11, EnforcementScope::Cell), "node {node}");
        }

        assert_eq!(
            quarantined_on(&crash_log, 4, 10),
            [(11, EnforcementScope::Cell)],
            "the crashes no longer count against the harmless request"
        );
    }

    #[test]
    fn tied_suspects_that_crashed_many_nodes_run_one_at_a_time() {
        let crashes = [1, 2, 3].map(|node| crash(node, node, &[(11, 100), (12, 200)]));
        for node in 1..=3 {
            assert_eq!(
                quarantined_on(&log_with_crashes(&crashes), node, 10),
                [(11, EnforcementScope::OneAtATime), (12, EnforcementScope::OneAtATime)]
            );
        }
    }

    #[test]
    fn two_poison_requests_are_both_identified() {
        let crash_log = log_with_crashes(&[
            crash(1, 0, &[(11, 100)]),
            crash(2, 1, &[(11, 100), (12, 200)]),
            crash(3, 2, &[(11, 100)]),
            crash(4, 3, &[(12, 200)]),
            crash(5, 4, &[(12, 200), (13, 300)]),
        ]);

        // Both are suspects until one more crash occurs, or until one of them is executed alone.
        assert_eq!(
            quarantined_on(&crash_log, 9, 5),
            [(11, EnforcementScope::OneAtATime), (12, EnforcementScope::OneAtATime)]
        );
        let mut later_log = crash_log.clone();
        later_log.crashes.push(crash(6, 5, &[(12, 200)]));
        assert_eq!(quarantined_on(&later_log, 9, 6), [(11, EnforcementScope::Cell), (12, EnforcementScope::Cell)]);
    }

    #[test]
    fn varying_poison_request_is_found_by_similarity_hash_if_unambiguous() {
        let crashes =
            [crash(1, 0, &[(11, 100), (12, 200)]), crash(2, 5, &[(21, 100)]), crash(3, 9, &[(31, 100), (32, 300)])];
        assert_eq!(quarantined_on(&log_with_crashes(&crashes), 4, 10), [(100, EnforcementScope::Cell)]);
        let crashes_with_second_common_hash = crashes.map(|mut crash| {
            crash.shapes.push(shape(7, 700 + crash.node.0, 500));
            crash
        });
        assert_eq!(quarantined_on(&log_with_crashes(&crashes_with_second_common_hash), 4, 10), []);
    }

    #[test]
    fn identified_poison_request_does_not_quarantine_similar_requests() {
        let crashes = [crash(1, 0, &[(11, 100)]), crash(2, 0, &[(11, 100)]), crash(3, 1, &[(11, 100)])];
        assert_eq!(quarantined_on(&log_with_crashes(&crashes), 1, 2), [(11, EnforcementScope::Cell)]);
    }

    #[test]
    fn request_is_served_after_quarantine_is_lifted_until_next_crash() {
        let mut crash_log = log_with_crashes(&[crash(1, 0, &[(11, 100)]), crash(2, 1, &[(11, 100)])]);
        crash_log.clear_suspect(11, Timestamp(START.0 + 2_000));
        assert_eq!(quarantined_on(&crash_log, 1, 3), []);
        crash_log.crashes.push(crash(3, 4, &[(11, 100)]));
        assert_eq!(quarantined_on(&crash_log, 3, 5), [(11, EnforcementScope::ThisNode)]);
    }

    #[test]
    fn merge_is_idempotent_and_log_is_bounded() {
        let mut crash_log = log_with_crashes(&[crash(1, 0, &[(11, 100)])]);
        let duplicate = crash_log.clone();
        assert!(!crash_log.merge(duplicate, START));

        let many_crashes: Vec<Crash> = (0..100).map(|n| crash(2, n, &[(n, n)])).collect();
        let mut large_crash = crash(3, 200, &[]);
        large_crash.shapes = (0..1_000).map(|n| shape(1, n, n)).collect();

        let cleared_suspects = (0..3_000).map(|n| (n, START)).collect();
        let crashes = many_crashes.into_iter().chain([large_crash]).collect();
        assert!(crash_log.merge(CrashLog { crashes, cleared_suspects }, START));
        assert_eq!(
            (crash_log.crashes.len(), crash_log.cleared_suspects.len()),
            (CRASHES_KEPT_MAX, CLEARED_SUSPECTS_MAX)
        );
        assert!(crash_log.crashes.iter().all(|crash| crash.shapes.len() <= FINGERPRINTS_PER_CRASH_MAX));
        assert_eq!(crash_log.crashes[0].node, NodeId(3), "the latest are kept");
        crash_log.prune(Timestamp(START.0 + 3_600_000));
        assert_eq!(crash_log, CrashLog::default());
    }
}

//! Decides from crashes which requests are refused, where, and until when. Pure.
//!
//! - After a crash, a node refuses the requests that were in flight for a minute, as not executed. Other nodes execute them, so
//!   harmless ones are served there.
//! - A request that was in flight at two crashes or more, and at more than any other, is refused by every node.
//! - If several were in flight equally often, each node executes them one at a time. Harmless ones clear themselves, and the
//!   next crash identifies the poison.
//! - A request that is executed without a crash is no longer a suspect.

use super::shape::Shape;
use bulkhead_cell_limits::{
    CRASHES_KEPT_MAX, CRASHES_OF_A_KIND, CRASHES_OF_A_REQUEST, LIFTED_MAX, QUARANTINE, SHAPES_PER_CRASH_MAX,
    SUSPECT_NODES_MAX, SUSPICION,
};
use bulkhead_model::{AccountId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A process that crashed by itself, and the requests in flight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub node: NodeId,
    /// When the node started again.
    pub at: Timestamp,
    /// Requests in flight, the latest first.
    pub shapes: Vec<Shape>,
}

/// All known crashes, here and elsewhere. Bounded, and forgotten with time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashLog {
    /// Its name in files and messages is the one that older builds know.
    #[serde(rename = "deaths")]
    pub crashes: Vec<Crash>,
    /// Hashes that an operator cleared, or that were executed without a crash, and when. Earlier crashes do not count against
    /// them.
    pub lifted: Vec<(u64, Timestamp)>,
}

/// A shape that is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuarantinedShape {
    pub hash: u64,
    pub account: AccountId,
    pub operation: String,
    pub crashes: u64,
    pub until: Timestamp,
    pub scope: Scope,
}

/// Where a shape is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// On the node that crashed. Others may execute it.
    Here,
    /// Nowhere, but each node executes one such request at a time.
    Alone,
    /// On every node of the cell.
    Cell,
}

impl CrashLog {
    /// Adds what another node knows. Returns whether any of it is new.
    pub fn merge(&mut self, other: Self, now: Timestamp) -> bool {
        let before = self.clone();
        for mut crash in other.crashes {
            if !self.crashes.iter().any(|known| (known.node, known.at) == (crash.node, crash.at)) {
                crash.shapes.truncate(SHAPES_PER_CRASH_MAX);
                self.crashes.push(crash);
            }
        }
        for lifted in other.lifted {
            self.lift(lifted.0, lifted.1);
        }
        self.forget(now);
        *self != before
    }

    /// Clears a shape: crashes until `at` no longer count against it.
    pub fn lift(&mut self, hash: u64, at: Timestamp) {
        match self.lifted.iter_mut().find(|(known, _)| *known == hash) {
            Some((_, last)) => *last = at.max(*last),
            None => self.lifted.push((hash, at)),
        }
    }

    /// Forgets old entries, and the oldest beyond the bounds.
    pub fn forget(&mut self, now: Timestamp) {
        self.crashes.retain(|crash| now < crash.at.plus(QUARANTINE));
        self.lifted.retain(|(_, at)| now < at.plus(QUARANTINE));
        self.crashes.sort_by_key(|crash| (std::cmp::Reverse(crash.at), crash.node));
        self.crashes.truncate(CRASHES_KEPT_MAX);
        self.lifted.sort_by_key(|(hash, at)| (std::cmp::Reverse(*at), *hash));
        self.lifted.truncate(LIFTED_MAX);
    }

    /// The hashes that at least one crash counts against.
    pub fn suspects(&self) -> BTreeSet<u64> {
        let all: Vec<&Crash> = self.crashes.iter().collect();
        let against = |hash: fn(&Shape) -> u64| tally(&all, &self.lifted, move |shape| Some(hash(shape)));
        against(|shape| shape.exact).into_keys().chain(against(|shape| shape.kind).into_keys()).collect()
    }

    /// What `node` refuses at `now`.
    pub fn judge(&self, node: NodeId, now: Timestamp) -> Vec<QuarantinedShape> {
        let mut refused: BTreeMap<u64, QuarantinedShape> = BTreeMap::new();
        let mut unexplained: Vec<&Crash> =
            self.crashes.iter().filter(|crash| now < crash.at.plus(QUARANTINE)).collect();
        let exact_of = |crashes: &[&Crash]| tally(crashes, &self.lifted, |shape| Some(shape.exact));
        let mut exact = exact_of(&unexplained);
        // The culprit explains its crashes: they no longer count against other requests.
        while let Some(found) = culprit(&exact) {
            unexplained.retain(|crash| !speaks_against(crash, found.hash, &self.lifted));
            refused.insert(found.hash, found);
            exact = exact_of(&unexplained);
        }
        for (hash, seen) in &exact {
            let died_lately = seen.nodes.contains(&node) && now < seen.last.plus(SUSPICION);
            let is_often = seen.crashes >= CRASHES_OF_A_REQUEST;
            if died_lately && (!is_often || seen.nodes.len() < SUSPECT_NODES_MAX) {
                refused.insert(*hash, seen.refused(*hash, Scope::Here, SUSPICION));
            } else if is_often {
                refused.insert(*hash, seen.refused(*hash, Scope::Alone, QUARANTINE));
            }
        }
        // If exactly one kind is common to three or more of the remaining crashes, it is the cause. Of several, one may be
        // ordinary work.
        let known = |shape: &Shape| exact.get(&shape.exact).is_some_and(|seen| seen.crashes >= CRASHES_OF_A_REQUEST);
        let kinds = tally(&unexplained, &self.lifted, |shape| (!known(shape)).then_some(shape.kind));
        let mut common = kinds.iter().filter(|(_, seen)| seen.crashes as usize >= CRASHES_OF_A_KIND);
        if let (Some((hash, seen)), None) = (common.next(), common.next()) {
            refused.insert(*hash, seen.refused(*hash, Scope::Cell, QUARANTINE));
        }
        refused.into_values().collect()
    }
}

/// The crashes at which a request or kind was in flight.
struct Seen {
    account: AccountId,
    operation: String,
    crashes: u64,
    nodes: BTreeSet<NodeId>,
    last: Timestamp,
}

impl Seen {
    fn refused(&self, hash: u64, scope: Scope, time: std::time::Duration) -> QuarantinedShape {
        let account = self.account;
        let operation = self.operation.clone();
        let crashes = self.crashes;
        QuarantinedShape { hash, account, operation, crashes, until: self.last.plus(time), scope }
    }
}

/// The one request that was in flight at more crashes than any other, if at two or more.
fn culprit(exact: &BTreeMap<u64, Seen>) -> Option<QuarantinedShape> {
    let most = exact.values().map(|seen| seen.crashes).max().filter(|most| *most >= CRASHES_OF_A_REQUEST)?;
    let mut with_most = exact.iter().filter(|(_, seen)| seen.crashes == most);
    let (hash, seen) = with_most.next()?;
    with_most.next().is_none().then(|| seen.refused(*hash, Scope::Cell, QUARANTINE))
}

/// Whether the request was in flight at this crash and has not been cleared since.
fn speaks_against(crash: &Crash, exact: u64, lifted: &[(u64, Timestamp)]) -> bool {
    let is_lifted = || lifted.iter().any(|(of, at)| *of == exact && *at >= crash.at);
    crash.shapes.iter().any(|shape| shape.exact == exact) && !is_lifted()
}

fn tally(crashes: &[&Crash], lifted: &[(u64, Timestamp)], hash: impl Fn(&Shape) -> Option<u64>) -> BTreeMap<u64, Seen> {
    let lifted: BTreeMap<u64, Timestamp> = lifted.iter().copied().collect();
    let mut seen: BTreeMap<u64, Seen> = BTreeMap::new();
    for crash in crashes {
        let mut here = BTreeSet::new();
        for shape in &crash.shapes {
            let Some(hash) = hash(shape) else { continue };
            let is_lifted = |of: u64| lifted.get(&of).is_some_and(|at| *at >= crash.at);
            if is_lifted(hash) || is_lifted(shape.exact) || !here.insert(hash) {
                continue;
            }
            let entry = seen.entry(hash).or_insert_with(|| Seen {
                account: shape.account,
                operation: shape.operation.clone(),
                crashes: 0,
                nodes: BTreeSet::new(),
                last: crash.at,
            });
            entry.crashes += 1;
            entry.nodes.insert(crash.node);
            entry.last = entry.last.max(crash.at);
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(1_750_000_000_000);

    fn shape(account: u64, exact: u64, kind: u64) -> Shape {
        let account = AccountId::new(AccountId::FIRST + account).expect("in range");
        Shape { account, operation: "PutObject".into(), exact, kind }
    }

    fn crash(node: u64, seconds: u64, shapes: &[(u64, u64)]) -> Crash {
        let shapes = shapes.iter().map(|(exact, kind)| shape(exact % 10, *exact, *kind)).collect();
        Crash { node: NodeId(node), at: Timestamp(START.0 + seconds * 1_000), shapes }
    }

    fn known(crashes: &[Crash]) -> CrashLog {
        CrashLog { crashes: crashes.to_vec(), lifted: Vec::new() }
    }

    fn refused(known: &CrashLog, node: u64, seconds: u64) -> Vec<(u64, Scope)> {
        let all = known.judge(NodeId(node), Timestamp(START.0 + seconds * 1_000));
        all.into_iter().map(|refused| (refused.hash, refused.scope)).collect()
    }

    #[test]
    fn what_was_in_flight_is_refused_for_a_while_where_it_was_and_executed_elsewhere() {
        let known = known(&[crash(1, 0, &[(11, 100), (12, 200)])]);
        assert_eq!(refused(&known, 1, 59), [(11, Scope::Here), (12, Scope::Here)]);
        assert_eq!(refused(&known, 2, 59), []);
        assert_eq!(refused(&known, 1, 60), []);
    }

    #[test]
    fn what_was_in_flight_at_two_deaths_is_refused_everywhere_and_the_innocent_are_not() {
        let known = known(&[crash(1, 0, &[(11, 100), (12, 200)]), crash(2, 90, &[(11, 100), (13, 300)])]);
        for node in 1..=3 {
            assert!(refused(&known, node, 100).contains(&(11, Scope::Cell)), "node {node}");
        }
        assert_eq!(refused(&known, 3, 100), [(11, Scope::Cell)]);
        assert_eq!(refused(&known, 1, 100), [(11, Scope::Cell)]);
        assert_eq!(refused(&known, 3, 90 + 600), []);
    }

    #[test]
    fn of_several_that_were_there_as_often_each_is_executed_alone_until_one_is_known() {
        let mut known = known(&[crash(1, 0, &[(11, 100), (12, 200)]), crash(2, 5, &[(11, 100), (12, 200), (13, 300)])]);
        assert_eq!(refused(&known, 3, 10), [(11, Scope::Alone), (12, Scope::Alone)]);
        // A node that has just crashed leaves them to the others.
        assert_eq!(refused(&known, 1, 10), [(11, Scope::Here), (12, Scope::Here)]);
        assert_eq!(refused(&known, 1, 70), [(11, Scope::Alone), (12, Scope::Alone)]);
        let mut innocent_is_cleared = known.clone();
        innocent_is_cleared.lift(12, Timestamp(START.0 + 6_000));
        assert_eq!(refused(&innocent_is_cleared, 3, 10), [(11, Scope::Cell)]);
        // Or the poison is executed first.
        known.crashes.push(crash(3, 8, &[(11, 100)]));
        for node in 1..=4 {
            assert_eq!(refused(&known, node, 10)[0], (11, Scope::Cell), "node {node}");
        }
        assert_eq!(refused(&known, 4, 10), [(11, Scope::Cell)], "the crashes no longer count against the other");
    }

    #[test]
    fn what_was_there_at_the_deaths_of_many_nodes_is_refused_by_none_but_executed_alone() {
        let three = [1, 2, 3].map(|node| crash(node, node, &[(11, 100), (12, 200)]));
        for node in 1..=3 {
            assert_eq!(refused(&known(&three), node, 10), [(11, Scope::Alone), (12, Scope::Alone)]);
        }
    }

    #[test]
    fn two_poisons_are_both_found() {
        let known = known(&[
            crash(1, 0, &[(11, 100)]),
            crash(2, 1, &[(11, 100), (12, 200)]),
            crash(3, 2, &[(11, 100)]),
            crash(4, 3, &[(12, 200)]),
            crash(5, 4, &[(12, 200), (13, 300)]),
        ]);
        // Both are suspects until one more crash, or until one of them is executed alone.
        assert_eq!(refused(&known, 9, 5), [(11, Scope::Alone), (12, Scope::Alone)]);
        let mut later = known.clone();
        later.crashes.push(crash(6, 5, &[(12, 200)]));
        assert_eq!(refused(&later, 9, 6), [(11, Scope::Cell), (12, Scope::Cell)]);
    }

    #[test]
    fn a_poison_that_changes_its_key_is_recognised_by_its_kind_unless_others_were_always_there_too() {
        let three =
            [crash(1, 0, &[(11, 100), (12, 200)]), crash(2, 5, &[(21, 100)]), crash(3, 9, &[(31, 100), (32, 300)])];
        assert_eq!(refused(&known(&three), 4, 10), [(100, Scope::Cell)]);
        let with_a_neighbour = three.map(|mut crash| {
            crash.shapes.push(shape(7, 700 + crash.node.0, 500));
            crash
        });
        assert_eq!(refused(&known(&with_a_neighbour), 4, 10), []);
    }

    #[test]
    fn a_poison_that_is_known_exactly_does_not_take_its_kind_along() {
        let three = [crash(1, 0, &[(11, 100)]), crash(2, 0, &[(11, 100)]), crash(3, 1, &[(11, 100)])];
        assert_eq!(refused(&known(&three), 1, 2), [(11, Scope::Cell)]);
    }

    #[test]
    fn what_an_operator_lets_go_of_is_served_until_it_kills_again() {
        let mut known = known(&[crash(1, 0, &[(11, 100)]), crash(2, 1, &[(11, 100)])]);
        known.lift(11, Timestamp(START.0 + 2_000));
        assert_eq!(refused(&known, 1, 3), []);
        known.crashes.push(crash(3, 4, &[(11, 100)]));
        assert_eq!(refused(&known, 3, 5), [(11, Scope::Here)]);
    }

    #[test]
    fn what_is_told_twice_counts_once_and_what_is_kept_is_bounded() {
        let mut known = known(&[crash(1, 0, &[(11, 100)])]);
        let again = known.clone();
        assert!(!known.merge(again, START));
        let many: Vec<Crash> = (0..100).map(|n| crash(2, n, &[(n, n)])).collect();
        let mut large = crash(3, 200, &[]);
        large.shapes = (0..1_000).map(|n| shape(1, n, n)).collect();
        let lifted = (0..3_000).map(|n| (n, START)).collect();
        let crashes = many.into_iter().chain([large]).collect();
        assert!(known.merge(CrashLog { crashes, lifted }, START));
        assert_eq!((known.crashes.len(), known.lifted.len()), (CRASHES_KEPT_MAX, LIFTED_MAX));
        assert!(known.crashes.iter().all(|crash| crash.shapes.len() <= SHAPES_PER_CRASH_MAX));
        assert_eq!(known.crashes[0].node, NodeId(3), "the latest are kept");
        known.forget(Timestamp(START.0 + 3_600_000));
        assert_eq!(known, CrashLog::default());
    }
}

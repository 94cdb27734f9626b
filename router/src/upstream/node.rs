//! One node of a cell: its address, requests in flight, latency and health.

use super::{
    breaker::Circuit,
    guard::{Breaker, BreakerPermit},
    health::{NodeCondition, ReadLatency},
    latency::Latency,
};
use crate::limits;
use bulkhead_model::{comparison::Tally, routing::NodeRoute};
use http::uri::Authority;
use parking_lot::Mutex;
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// One node of a cell. Durations count from the start of the router.
#[derive(Debug)]
pub struct Node {
    pub route: NodeRoute,
    pub authority: Authority,
    pub latency: Latency,
    pub breaker: Breaker,
    /// Its tries while the nodes of its cell were compared.
    pub tally: Mutex<Tally>,
    in_flight: AtomicUsize,
    /// Pieces of [`limits::PIECE_BYTES`] in the answers under way.
    pieces: AtomicUsize,
    /// Tries that are sent completely and wait for their answer to begin.
    owed: AtomicUsize,
    /// When it last began an answer, or began to owe one. Nanoseconds.
    heard: AtomicU64,
    /// When it last began an answer, to a request or a probe. Nanoseconds.
    answered: AtomicU64,
    reads: Latency,
    reads_since_judgement: AtomicU64,
    /// Judgements in a row that found it slow.
    slow_judgements: AtomicU32,
    probing: AtomicBool,
    /// The shortest time that a probe has taken, which indicates the distance.
    pub fastest_probe: Mutex<Option<Duration>>,
}

impl Node {
    pub(super) fn new(route: &NodeRoute) -> Self {
        Self {
            authority: Authority::try_from(route.s3.to_string()).expect("a socket address is an authority"),
            route: route.clone(),
            latency: Latency::default(),
            breaker: Breaker::new(&limits::NODE_BREAKER),
            tally: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            pieces: AtomicUsize::new(0),
            owed: AtomicUsize::new(0),
            heard: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            reads: Latency::default(),
            reads_since_judgement: AtomicU64::new(0),
            slow_judgements: AtomicU32::new(0),
            probing: AtomicBool::new(false),
            fastest_probe: Mutex::default(),
        }
    }

    /// The state of its breaker, for comparison with its peers.
    pub fn condition(&self, now: Instant) -> NodeCondition<'_> {
        let circuit = self.breaker.circuit();
        NodeCondition { az: &self.route.az, circuit, admits: circuit == Circuit::CALM || self.breaker.admits(now) }
    }

    /// Tries under way.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Tries under way, where a large answer counts as several.
    pub fn load(&self) -> usize {
        self.in_flight() + self.pieces.load(Ordering::Relaxed)
    }

    /// Whether it owes answers and has begun none for a while.
    pub fn is_silent(&self, now: Duration) -> bool {
        let since = || now.saturating_sub(Duration::from_nanos(self.heard.load(Ordering::Relaxed)));
        self.owed.load(Ordering::Relaxed) > 0 && since() > limits::SILENCE_MAX
    }

    /// Counts a try until the guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>, pass: BreakerPermit) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight { node: Arc::clone(self), pass: Some(pass), pieces: 0 }
    }

    /// Counts an owed answer until the guard is dropped.
    pub(super) fn owe(&self, now: Duration) -> Owed<'_> {
        if self.owed.fetch_add(1, Ordering::Relaxed) == 0 {
            self.heard.store(nanoseconds(now), Ordering::Relaxed);
        }
        Owed(self)
    }

    /// Records that it began an answer.
    pub(super) fn hear(&self, now: Duration) {
        self.heard.store(nanoseconds(now), Ordering::Relaxed);
        self.answered.store(nanoseconds(now), Ordering::Relaxed);
    }

    /// Whether it began an answer after `then`.
    pub(crate) fn answered_since(&self, then: Duration) -> bool {
        self.answered.load(Ordering::Relaxed) > nanoseconds(then)
    }

    /// Records how long a read took.
    pub(super) fn observe_read(&self, took: Duration, now: Duration) {
        self.reads.observe(took.as_secs_f64(), now);
        self.reads_since_judgement.fetch_add(1, Ordering::Relaxed);
    }

    /// Its recent reads.
    pub(super) fn pace(&self, now: Duration) -> ReadLatency {
        ReadLatency { mean: self.reads.seconds(now), samples: self.reads_since_judgement.load(Ordering::Relaxed) }
    }

    /// The mean latency of its reads at the last one, in seconds; 0 without reads.
    pub(super) fn usual_read(&self) -> f64 {
        self.reads.mean()
    }

    /// Records a judgement. Returns how many in a row have found it slow.
    pub(super) fn judged(&self, slow: bool) -> u32 {
        self.reads_since_judgement.store(0, Ordering::Relaxed);
        if slow {
            self.slow_judgements.fetch_add(1, Ordering::Relaxed) + 1
        } else {
            self.slow_judgements.store(0, Ordering::Relaxed);
            0
        }
    }

    /// Whether a new probe may begin. Only one runs at a time.
    pub(super) fn may_probe(&self) -> bool {
        !self.probing.swap(true, Ordering::Relaxed)
    }

    /// Allows the next probe.
    pub(super) fn probe_ended(&self) {
        self.probing.store(false, Ordering::Relaxed);
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A try under way at a node.
#[derive(Debug)]
pub struct InFlight {
    node: Arc<Node>,
    /// `None` once the try is parked.
    pass: Option<BreakerPermit>,
    pieces: usize,
}

impl InFlight {
    /// The node.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Stops counting the try as load on the node or as a trial of its breaker.
    pub fn park(&mut self) {
        if let Some(pass) = self.pass.take() {
            self.node.in_flight.fetch_sub(1, Ordering::Relaxed);
            self.node.breaker.ended(pass);
        }
    }

    pub(super) fn is_parked(&self) -> bool {
        self.pass.is_none()
    }

    /// Counts the answer, now that its size is known.
    pub(super) fn answers(&mut self, bytes: u64) {
        let pieces = usize::try_from(bytes / limits::PIECE_BYTES).unwrap_or(usize::MAX).min(limits::PIECES_MAX);
        self.node.pieces.fetch_add(pieces, Ordering::Relaxed);
        self.pieces += pieces;
    }
}

impl Deref for InFlight {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.park();
        self.node.pieces.fetch_sub(self.pieces, Ordering::Relaxed);
    }
}

/// An answer that a node owes.
#[derive(Debug)]
pub(super) struct Owed<'a>(&'a Node);

impl Drop for Owed<'_> {
    fn drop(&mut self) {
        self.0.owed.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> Node {
        Node::new(&NodeRoute {
            node: bulkhead_model::NodeId(1),
            az: "az-a".parse().expect("a label"),
            s3: "127.0.0.1:1".parse().expect("an address"),
        })
    }

    #[test]
    fn silence_begins_when_an_answer_is_owed_and_ends_with_one() {
        let node = node();
        let second = Duration::from_secs(1);
        assert!(!node.is_silent(second * 100), "it owes nothing");
        let _owed = node.owe(second * 100);
        assert!(!node.is_silent(second * 101) && node.is_silent(second * 102));
        let _another = node.owe(second * 102);
        assert!(node.is_silent(second * 102), "a further request is no answer");
        node.hear(second * 102);
        assert!(!node.is_silent(second * 103));
    }

    #[test]
    fn a_node_has_answered_when_it_did_and_not_when_it_was_asked() {
        let node = node();
        let second = Duration::from_secs(1);
        let _owed = node.owe(second * 2);
        assert!(!node.answered_since(second));
        node.hear(second * 3);
        assert!(node.answered_since(second * 2) && !node.answered_since(second * 4));
    }
}

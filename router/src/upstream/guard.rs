//! A circuit breaker shared by many requests. Takes no lock while it is closed without failures.

use super::breaker::{Circuit, Event, Rules, Why};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// A shared breaker.
#[derive(Debug)]
pub struct Breaker {
    rules: &'static Rules,
    /// Closed, with no failure since the last answer.
    calm: AtomicBool,
    circuit: Mutex<Circuit>,
}

/// How a request was let through: freely, or as a trial of the half-open period that began at this time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerPermit {
    Free,
    Trial(Instant),
}

impl Breaker {
    /// A closed breaker.
    pub fn new(rules: &'static Rules) -> Self {
        Self { rules, calm: AtomicBool::new(true), circuit: Mutex::default() }
    }

    /// The current state.
    pub fn circuit(&self) -> Circuit {
        if self.calm.load(Ordering::Relaxed) { Circuit::CALM } else { *self.circuit.lock() }
    }

    /// Whether a request would be let through.
    pub fn admits(&self, now: Instant) -> bool {
        self.calm.load(Ordering::Relaxed) || self.circuit.lock().admits(self.rules, now)
    }

    /// Lets a request through, or refuses it. A trial must be [`Self::ended`].
    pub fn pass(&self, now: Instant) -> Option<BreakerPermit> {
        if self.calm.load(Ordering::Relaxed) {
            return Some(BreakerPermit::Free);
        }
        let mut circuit = self.circuit.lock();
        let admitted = circuit.admits(self.rules, now);
        *circuit = if admitted { circuit.after(Event::Begun, self.rules, now) } else { *circuit };
        admitted.then(|| trial(&circuit))
    }

    /// Lets a request through in any state, when there is no better node.
    pub fn force(&self, now: Instant) -> BreakerPermit {
        if self.calm.load(Ordering::Relaxed) {
            return BreakerPermit::Free;
        }
        let mut circuit = self.circuit.lock();
        *circuit = circuit.after(Event::Begun, self.rules, now);
        trial(&circuit)
    }

    /// Records that a request ended, with any result.
    pub fn ended(&self, pass: BreakerPermit) {
        match pass {
            BreakerPermit::Free => {}
            BreakerPermit::Trial(begun_in) => {
                self.change(Event::Ended { begun_in }, begun_in);
            }
        }
    }

    /// Records that an answer began.
    pub fn answered(&self, now: Instant) -> Option<(Circuit, Circuit)> {
        if self.calm.load(Ordering::Relaxed) { None } else { self.change(Event::Answered, now) }
    }

    /// Records a try without an answer.
    pub fn failed(&self, now: Instant) -> Option<(Circuit, Circuit)> {
        self.change(Event::Failed, now)
    }

    /// Opens the breaker at once.
    pub fn trip(&self, why: Why, now: Instant) -> Option<(Circuit, Circuit)> {
        self.change(Event::Tripped(why), now)
    }

    /// Records the result of a probe.
    pub fn probed(&self, answered: bool, now: Instant) -> Option<(Circuit, Circuit)> {
        self.change(Event::Probed { answered }, now)
    }

    /// Applies an event. Returns the old and the new state if the state has another name.
    fn change(&self, event: Event, now: Instant) -> Option<(Circuit, Circuit)> {
        let mut circuit = self.circuit.lock();
        let before = *circuit;
        *circuit = before.after(event, self.rules, now);
        self.calm.store(*circuit == Circuit::CALM, Ordering::Relaxed);
        (before.name() != circuit.name()).then_some((before, *circuit))
    }
}

fn trial(circuit: &Circuit) -> BreakerPermit {
    match circuit {
        Circuit::HalfOpen { since, .. } => BreakerPermit::Trial(*since),
        Circuit::Closed { .. } | Circuit::Open { .. } => BreakerPermit::Free,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::NODE_BREAKER;
    use bulkhead_service::env::Clock;

    #[test]
    fn trials_are_as_many_as_the_window_and_an_ended_one_makes_room() {
        let breaker = Breaker::new(&NODE_BREAKER);
        let now = Clock::system().now();
        assert_eq!(breaker.pass(now), Some(BreakerPermit::Free));
        breaker.trip(Why::Unreachable, now).expect("a change");
        assert_eq!(breaker.pass(now), None);
        breaker.probed(true, now).expect("a change");
        let passes: Vec<BreakerPermit> = std::iter::from_fn(|| breaker.pass(now)).take(100).collect();
        assert_eq!(passes.len(), NODE_BREAKER.trials_first as usize);
        breaker.ended(passes[0]);
        assert_eq!(breaker.pass(now), Some(BreakerPermit::Trial(now)));
        assert_eq!(breaker.pass(now), None);
    }
}

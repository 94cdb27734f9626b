//! A circuit breaker shared by many requests. Takes no lock while it is closed without failures.

use super::breaker::{BreakerConfig, CircuitState, Event, TripReason};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// A thread-safe wrapper around the [`CircuitState`] state machine.
#[derive(Debug)]
pub struct Breaker {
    config: &'static BreakerConfig,
    /// Whether the breaker is closed, with no failure since the last response. It can be read without the lock.
    is_healthy: AtomicBool,
    circuit: Mutex<CircuitState>,
}

/// How a request was admitted: normally, or as a trial request of a half-open breaker. `Trial` contains the time at
/// which the breaker became half-open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerPermit {
    Unrestricted,
    Trial(Instant),
}

impl Breaker {
    /// Creates a closed breaker.
    pub fn new(config: &'static BreakerConfig) -> Self {
        Self { config, is_healthy: AtomicBool::new(true), circuit: Mutex::default() }
    }

    /// The current state.
    pub fn state(&self) -> CircuitState {
        if self.is_healthy.load(Ordering::Relaxed) { CircuitState::HEALTHY } else { *self.circuit.lock() }
    }

    /// Whether a request would be let through.
    pub fn admits(&self, now: Instant) -> bool {
        self.is_healthy.load(Ordering::Relaxed) || self.circuit.lock().admits(self.config, now)
    }

    /// Lets a request through, or rejects it. The permit of a trial must be passed to [`Self::release`].
    pub fn try_acquire(&self, now: Instant) -> Option<BreakerPermit> {
        if self.is_healthy.load(Ordering::Relaxed) {
            return Some(BreakerPermit::Unrestricted);
        }
        let mut circuit = self.circuit.lock();
        let is_admitted = circuit.admits(self.config, now);
        *circuit = if is_admitted { circuit.apply(Event::TrialStarted, self.config, now) } else { *circuit };
        is_admitted.then(|| permit_for(&circuit))
    }

    /// Lets a request through regardless of the state. Used when no healthier node is available.
    pub fn force_acquire(&self, now: Instant) -> BreakerPermit {
        if self.is_healthy.load(Ordering::Relaxed) {
            return BreakerPermit::Unrestricted;
        }
        let mut circuit = self.circuit.lock();
        *circuit = circuit.apply(Event::TrialStarted, self.config, now);
        permit_for(&circuit)
    }

    /// Records that a request ended, with any result.
    pub fn release(&self, permit: BreakerPermit) {
        match permit {
            BreakerPermit::Unrestricted => {}
            BreakerPermit::Trial(half_open_since) => {
                self.apply(Event::TrialFinished { half_open_since }, half_open_since);
            }
        }
    }

    /// Records that a response started. Like the other recording methods, returns the old and the new state if the
    /// breaker changed between closed, open and half-open.
    pub fn record_response(&self, now: Instant) -> Option<(CircuitState, CircuitState)> {
        if self.is_healthy.load(Ordering::Relaxed) { None } else { self.apply(Event::Responded, now) }
    }

    /// Records an attempt without a response.
    pub fn record_failure(&self, now: Instant) -> Option<(CircuitState, CircuitState)> {
        self.apply(Event::Failed, now)
    }

    /// Opens the breaker at once.
    pub fn trip(&self, reason: TripReason, now: Instant) -> Option<(CircuitState, CircuitState)> {
        self.apply(Event::Tripped(reason), now)
    }

    /// Records the result of a probe.
    pub fn record_probe(&self, responded: bool, now: Instant) -> Option<(CircuitState, CircuitState)> {
        self.apply(Event::Probed { responded }, now)
    }

    /// Applies an event. Returns the old and the new state if the breaker changed between closed, open and half-open.
    fn apply(&self, event: Event, now: Instant) -> Option<(CircuitState, CircuitState)> {
        let mut circuit = self.circuit.lock();
        let before = *circuit;
        *circuit = before.apply(event, self.config, now);
        self.is_healthy.store(*circuit == CircuitState::HEALTHY, Ordering::Relaxed);
        (before.name() != circuit.name()).then_some((before, *circuit))
    }
}

fn permit_for(circuit: &CircuitState) -> BreakerPermit {
    match circuit {
        CircuitState::HalfOpen { since, .. } => BreakerPermit::Trial(*since),
        CircuitState::Closed { .. } | CircuitState::Open { .. } => BreakerPermit::Unrestricted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::NODE_BREAKER;
    use bulkhead_service::env::Clock;

    #[test]
    fn concurrent_trials_are_limited_and_release_admits_another() {
        let breaker = Breaker::new(&NODE_BREAKER);
        let now = Clock::system().now();
        assert_eq!(breaker.try_acquire(now), Some(BreakerPermit::Unrestricted));
        breaker.trip(TripReason::Unreachable, now).expect("the breaker opens");
        assert_eq!(breaker.try_acquire(now), None);
        breaker.record_probe(true, now).expect("the breaker half-opens");

        let permits: Vec<BreakerPermit> = std::iter::from_fn(|| breaker.try_acquire(now)).take(100).collect();
        assert_eq!(permits.len(), NODE_BREAKER.trial_limit_initial as usize);
        breaker.release(permits[0]);
        assert_eq!(breaker.try_acquire(now), Some(BreakerPermit::Trial(now)));
        assert_eq!(breaker.try_acquire(now), None);
    }
}

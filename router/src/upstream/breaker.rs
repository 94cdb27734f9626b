//! A circuit breaker, which decides whether a node or a cell gets requests and how traffic returns to it. It is a pure
//! state machine: the caller passes the time.
//!
//! Closed becomes Open after enough consecutive failures, or when the node or cell is unreachable, unresponsive or
//! slow. Open lets no request through. It pauses before each probe, and each failed probe lengthens the pause. Open
//! becomes HalfOpen when a probe succeeds, or when an earlier request gets a response.
//!
//! HalfOpen lets a limited number of concurrent trial requests through. This trial limit rises with every response and
//! with time, so that a recovering node or cell is not flooded. A failed trial returns to Open with a longer pause.
//! After enough successful trials, the breaker becomes Closed. Open can become Closed only through HalfOpen.
//!
//! A successful probe doubles the trial limit, so that the breaker also closes if trial requests are long-running or
//! there are none. This does not apply if the breaker opened because of slowness, which a probe cannot measure.

use std::time::Duration;
use tokio::time::Instant;

/// Why a breaker opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TripReason {
    /// No connection could be established.
    Unreachable,
    /// The node has pending requests without responses, and did not respond to a probe either.
    Unresponsive,
    /// Attempts end without a response, or with an invalid one.
    Failing,
    /// The node responds, but far more slowly than its peers.
    Slow,
}

impl TripReason {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Unresponsive => "silent",
            Self::Failing => "failing",
            Self::Slow => "slow",
        }
    }
}

/// The thresholds at which a breaker opens and closes.
#[derive(Debug, Clone, Copy)]
pub struct BreakerConfig {
    /// The number of consecutive failures that opens the breaker.
    pub failure_threshold: u32,
    /// The minimum time from the first of these failures to the last.
    pub min_failure_duration: Duration,
    /// How long the breaker stays open at first. The pause doubles with each failed probe or trial, up to `pause_max`.
    pub pause_initial: Duration,
    pub pause_max: Duration,
    /// The initial limit on concurrent trial requests. It grows up to `trial_limit_max`.
    pub trial_limit_initial: u32,
    pub trial_limit_max: u32,
    /// The minimum time until the limit on concurrent trials reaches `trial_limit_max`.
    pub ramp_duration: Duration,
}

/// The state of a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CircuitState {
    Closed {
        failures: u32,
        /// The time of the first failure, if there are any.
        since: Option<Instant>,
    },
    Open {
        reason: TripReason,
        since: Instant,
        until: Instant,
        pause: Duration,
    },
    HalfOpen {
        reason: TripReason,
        /// The start of this half-open period. It also identifies the period, so that trials from an earlier period are
        /// not counted in this one.
        since: Instant,
        pause: Duration,
        /// Trials allowed at a time.
        trial_limit: u32,
        in_flight: u32,
    },
}

/// An input to the breaker's state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Responded,
    Failed,
    Tripped(TripReason),
    Probed {
        responded: bool,
    },
    /// A trial begins.
    TrialStarted,
    /// A trial has finished, with any result. It started in the half-open period identified by `half_open_since`.
    TrialFinished {
        half_open_since: Instant,
    },
}

impl Default for CircuitState {
    fn default() -> Self {
        Self::HEALTHY
    }
}

impl CircuitState {
    /// Closed without failures.
    pub const HEALTHY: Self = Self::Closed { failures: 0, since: None };

    /// The state after `event`.
    pub fn apply(self, event: Event, config: &BreakerConfig, now: Instant) -> Self {
        match (self, event) {
            (Self::Closed { .. }, Event::Responded) => Self::HEALTHY,
            (Self::Closed { failures, since }, Event::Failed) => {
                let failures = failures.saturating_add(1);
                let first_failure_at = since.unwrap_or(now);
                let has_failed_long_enough =
                    now.saturating_duration_since(first_failure_at) >= config.min_failure_duration;
                if failures >= config.failure_threshold && has_failed_long_enough {
                    Self::open(TripReason::Failing, now, now, config.pause_initial)
                } else {
                    Self::Closed { failures, since: Some(first_failure_at) }
                }
            }
            (Self::Closed { .. }, Event::Tripped(reason)) => Self::open(reason, now, now, config.pause_initial),
            // While the breaker is closed, a successful probe changes nothing. Nor do trial events, because a closed
            // breaker tracks no trials.
            (
                Self::Closed { .. },
                Event::Probed { responded: true } | Event::TrialStarted | Event::TrialFinished { .. },
            ) => self,
            (Self::Closed { .. }, Event::Probed { responded: false }) => {
                Self::open(TripReason::Unresponsive, now, now, config.pause_initial)
            }
            // A response from a slow node is expected, and does not show that it has recovered.
            (Self::Open { reason: TripReason::Slow, .. }, Event::Responded) => self,
            (Self::Open { reason, pause, .. }, Event::Responded | Event::Probed { responded: true }) => {
                Self::HalfOpen { reason, since: now, pause, trial_limit: config.trial_limit_initial, in_flight: 0 }
            }
            (Self::Open { reason, since, pause, .. }, Event::Probed { responded: false }) => {
                Self::open(reason, since, now, double_pause(pause, config))
            }
            // These events come from requests that were sent before the breaker opened, so they carry no new
            // information.
            (
                Self::Open { .. },
                Event::Failed | Event::Tripped(_) | Event::TrialStarted | Event::TrialFinished { .. },
            ) => self,
            (Self::HalfOpen { trial_limit, .. }, Event::Responded) => {
                self.raise_trial_limit(trial_limit.saturating_add(1), config, now)
            }
            (Self::HalfOpen { reason, pause, .. }, Event::Failed | Event::Probed { responded: false }) => {
                Self::open(reason, now, now, double_pause(pause, config))
            }
            (Self::HalfOpen { pause, .. }, Event::Tripped(reason)) => {
                Self::open(reason, now, now, double_pause(pause, config))
            }
            (Self::HalfOpen { reason: TripReason::Slow, .. }, Event::Probed { responded: true }) => self,
            (Self::HalfOpen { trial_limit, .. }, Event::Probed { responded: true }) => {
                self.raise_trial_limit(trial_limit.saturating_mul(2), config, now)
            }
            (Self::HalfOpen { reason, since, pause, trial_limit, in_flight }, Event::TrialStarted) => {
                Self::HalfOpen { reason, since, pause, trial_limit, in_flight: in_flight.saturating_add(1) }
            }
            (
                Self::HalfOpen { reason, since, pause, trial_limit, in_flight },
                Event::TrialFinished { half_open_since },
            ) => {
                let in_flight = if half_open_since == since { in_flight.saturating_sub(1) } else { in_flight };
                Self::HalfOpen { reason, since, pause, trial_limit, in_flight }
            }
        }
    }

    /// Raises the trial limit. Closes the breaker if the limit has reached its maximum and the breaker has been
    /// half-open for `ramp_duration`.
    fn raise_trial_limit(self, new_trial_limit: u32, config: &BreakerConfig, now: Instant) -> Self {
        match self {
            Self::HalfOpen { reason, since, pause, in_flight, .. } => {
                let is_ramp_over = now.saturating_duration_since(since) >= config.ramp_duration;
                if new_trial_limit >= config.trial_limit_max && is_ramp_over {
                    Self::HEALTHY
                } else {
                    Self::HalfOpen {
                        reason,
                        since,
                        pause,
                        trial_limit: new_trial_limit.min(config.trial_limit_max),
                        in_flight,
                    }
                }
            }
            Self::Closed { .. } | Self::Open { .. } => self,
        }
    }

    /// Whether a request may go through.
    pub fn admits(self, config: &BreakerConfig, now: Instant) -> bool {
        match self {
            Self::Closed { .. } => true,
            Self::Open { .. } => false,
            Self::HalfOpen { since, trial_limit, in_flight, .. } => {
                in_flight < trial_limit.min(trial_limit_at(config, since, now))
            }
        }
    }

    /// Whether it is time for a probe.
    pub fn probe_is_due(self, now: Instant) -> bool {
        match self {
            Self::Closed { .. } => false,
            Self::Open { until, .. } => now >= until,
            Self::HalfOpen { .. } => true,
        }
    }

    fn open(reason: TripReason, since: Instant, now: Instant, pause: Duration) -> Self {
        Self::Open { reason, since, until: now + pause, pause }
    }

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Closed { .. } => "closed",
            Self::Open { .. } => "open",
            Self::HalfOpen { .. } => "half_open",
        }
    }
}

/// Whether a transition is allowed.
pub fn is_legal_transition(from: &CircuitState, to: &CircuitState) -> bool {
    match (from, to) {
        (CircuitState::Closed { .. }, CircuitState::Closed { .. } | CircuitState::Open { .. }) => true,
        (CircuitState::Closed { .. }, CircuitState::HalfOpen { .. }) => false,
        (CircuitState::Open { .. }, CircuitState::Open { .. } | CircuitState::HalfOpen { .. }) => true,
        (CircuitState::Open { .. }, CircuitState::Closed { .. }) => false,
        (
            CircuitState::HalfOpen { .. },
            CircuitState::HalfOpen { .. } | CircuitState::Open { .. } | CircuitState::Closed { .. },
        ) => true,
    }
}

fn double_pause(pause: Duration, config: &BreakerConfig) -> Duration {
    (pause * 2).min(config.pause_max)
}

/// The highest trial limit that is allowed at `now` in a half-open period that started at `since`.
fn trial_limit_at(config: &BreakerConfig, since: Instant, now: Instant) -> u32 {
    let ramp_seconds = config.ramp_duration.as_secs_f64();
    let elapsed_seconds = now.saturating_duration_since(since).as_secs_f64();
    let fraction = if ramp_seconds > 0.0 { (elapsed_seconds / ramp_seconds).min(1.0) } else { 1.0 };
    config.trial_limit_initial + (f64::from(config.trial_limit_max - config.trial_limit_initial) * fraction) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CELL_BREAKER, NODE_BREAKER, NODE_CHECK_INTERVAL};
    use bulkhead_service::env::Clock;
    use proptest::prelude::*;

    fn start_time() -> Instant {
        Clock::system().now()
    }

    fn tripped(config: &BreakerConfig, now: Instant) -> CircuitState {
        CircuitState::HEALTHY.apply(Event::Tripped(TripReason::Unreachable), config, now)
    }

    #[test]
    fn response_between_failures_keeps_breaker_closed() {
        let config = &NODE_BREAKER;
        let now = start_time();
        let fail = |circuit: CircuitState, times| {
            (0..times)
                .fold(circuit, |circuit, _| circuit.apply(Event::Failed, config, now + config.min_failure_duration))
        };

        let almost_open = fail(CircuitState::HEALTHY.apply(Event::Failed, config, now), config.failure_threshold - 2);
        assert!(
            fail(almost_open.apply(Event::Responded, config, now), config.failure_threshold - 1).admits(config, now)
        );
        assert_eq!(fail(almost_open, 1).name(), "open");
    }

    #[test]
    fn burst_of_failures_does_not_open_cell_breaker() {
        let config = &CELL_BREAKER;
        let now = start_time();
        let burst = (0..1000).fold(CircuitState::HEALTHY, |circuit, _| circuit.apply(Event::Failed, config, now));
        assert!(burst.admits(config, now));
        assert!(!burst.apply(Event::Failed, config, now + config.min_failure_duration).admits(config, now));
    }

    #[test]
    fn probe_pause_doubles_up_to_maximum() {
        let config = &NODE_BREAKER;
        let now = start_time();
        let open = tripped(config, now);
        assert!(!open.probe_is_due(now) && open.probe_is_due(now + config.pause_initial));

        let failed_once = open.apply(Event::Probed { responded: false }, config, now);
        assert!(
            !failed_once.probe_is_due(now + config.pause_initial)
                && failed_once.probe_is_due(now + config.pause_initial * 2)
        );

        let failed_often = (0..40).fold(open, |open, _| open.apply(Event::Probed { responded: false }, config, now));
        assert!(failed_often.probe_is_due(now + config.pause_max));
    }

    #[test]
    fn half_open_trial_limit_rises_gradually() {
        let config = &CELL_BREAKER;
        let started_at = start_time();
        let mut circuit = tripped(config, started_at).apply(Event::Probed { responded: true }, config, started_at);
        let admitted_trials = |mut circuit: CircuitState, now| {
            let mut admitted_trials = 0;
            while circuit.admits(config, now) && admitted_trials < 10_000 {
                circuit = circuit.apply(Event::TrialStarted, config, now);
                admitted_trials += 1;
            }
            admitted_trials
        };

        assert_eq!(admitted_trials(circuit, started_at), config.trial_limit_initial);
        for _ in 0..10_000 {
            circuit = circuit.apply(Event::Responded, config, started_at);
        }

        assert_eq!(
            admitted_trials(circuit, started_at),
            config.trial_limit_initial,
            "the trial limit must not rise before time has passed, however many responses arrive"
        );

        let midway_trials = admitted_trials(circuit, started_at + config.ramp_duration / 2);
        assert!(
            midway_trials > config.trial_limit_initial && midway_trials < config.trial_limit_max,
            "{midway_trials}"
        );
        assert_eq!(circuit.apply(Event::Responded, config, started_at + config.ramp_duration), CircuitState::HEALTHY);
    }

    #[test]
    fn successful_probes_close_breaker_despite_long_trials() {
        for config in [&NODE_BREAKER, &CELL_BREAKER] {
            let mut now = start_time();
            let mut circuit = tripped(config, now).apply(Event::Probed { responded: true }, config, now);
            while circuit.admits(config, now) {
                circuit = circuit.apply(Event::TrialStarted, config, now);
            }

            let started_at = now;
            while circuit != CircuitState::HEALTHY {
                now += NODE_CHECK_INTERVAL;
                circuit = circuit.apply(Event::Probed { responded: true }, config, now);
                assert!(now - started_at <= config.ramp_duration + NODE_CHECK_INTERVAL * 8, "{circuit:?}");
            }

            assert!(
                now - started_at >= config.ramp_duration,
                "the breaker must not close before the ramp duration has passed"
            );
        }
    }

    #[test]
    fn slow_responses_do_not_close_breaker_of_slow_node() {
        let config = &NODE_BREAKER;
        let now = start_time();
        let slow = CircuitState::HEALTHY.apply(Event::Tripped(TripReason::Slow), config, now);
        assert_eq!(slow.apply(Event::Responded, config, now), slow);
        let half_open = slow.apply(Event::Probed { responded: true }, config, now);
        assert_eq!(half_open.apply(Event::Probed { responded: true }, config, now), half_open);
        let unresponsive = CircuitState::HEALTHY.apply(Event::Tripped(TripReason::Unresponsive), config, now);
        assert_eq!(unresponsive.apply(Event::Responded, config, now).name(), "half_open");
    }

    #[test]
    fn trial_from_earlier_half_open_period_is_not_counted() {
        let config = &NODE_BREAKER;
        let now = start_time();
        let later = now + Duration::from_secs(9);
        let half_open = tripped(config, now).apply(Event::Probed { responded: true }, config, later);
        let full = (0..config.trial_limit_initial)
            .fold(half_open, |half_open, _| half_open.apply(Event::TrialStarted, config, later));
        assert!(!full.apply(Event::TrialFinished { half_open_since: now }, config, later).admits(config, later));
        assert!(full.apply(Event::TrialFinished { half_open_since: later }, config, later).admits(config, later));
    }

    fn events() -> impl Strategy<Value = Event> {
        prop_oneof![
            3 => Just(Event::Responded),
            3 => Just(Event::Failed),
            1 => Just(Event::Tripped(TripReason::Slow)),
            1 => Just(Event::Tripped(TripReason::Unresponsive)),
            2 => any::<bool>().prop_map(|responded| Event::Probed { responded }),
            3 => Just(Event::TrialStarted),
            2 => Just(Event::TrialFinished { half_open_since: start_time() }),
        ]
    }

    proptest! {
        #[test]
        fn transitions_are_legal_and_trials_are_bounded(
            history in proptest::collection::vec((events(), 0_u64..3000), 1..200),
            is_cell: bool,
        ) {
            let config = if is_cell { &CELL_BREAKER } else { &NODE_BREAKER };
            let mut circuit = CircuitState::HEALTHY;
            let mut now = start_time();
            for (event, elapsed) in history {
                now += Duration::from_millis(elapsed);
                if event == Event::TrialStarted && !circuit.admits(config, now) {
                    continue;
                }
                let next = circuit.apply(event, config, now);
                prop_assert!(is_legal_transition(&circuit, &next), "{circuit:?} to {next:?} by {event:?}");
                match next {
                    CircuitState::HalfOpen { trial_limit, in_flight, .. } => {
                        prop_assert!(trial_limit <= config.trial_limit_max && in_flight <= config.trial_limit_max);
                    }
                    CircuitState::Open { until, pause, .. } => {
                        prop_assert!(pause <= config.pause_max && !next.admits(config, now) && until <= now + pause);
                    }
                    CircuitState::Closed { failures, .. } => prop_assert!(failures < config.failure_threshold || !config.min_failure_duration.is_zero()),
                }
                circuit = next;
            }
        }

        #[test]
        fn breaker_closes_after_any_history_once_node_responds(
            history in proptest::collection::vec((events(), 0_u64..3000), 0..100),
        ) {
            let config = &NODE_BREAKER;
            let mut circuit = CircuitState::HEALTHY;
            let mut now = start_time();
            for (event, elapsed) in history {
                now += Duration::from_millis(elapsed);
                circuit = circuit.apply(event, config, now);
            }
            for _ in 0..200 {
                now += Duration::from_millis(250);
                if circuit.probe_is_due(now) {
                    circuit = circuit.apply(Event::Probed { responded: true }, config, now);
                }
                circuit = circuit.apply(Event::Responded, config, now);
            }
            prop_assert_eq!(circuit, CircuitState::HEALTHY);
        }
    }
}

//! A circuit breaker: decides whether a node or a cell gets requests, and how it gets them back. Pure: the caller passes the
//! time.
//!
//! ```text
//!            enough failures in a row, or              the pause is over and a probe is answered,
//!            unreachable, silent or slow               or an earlier request is
//!   Closed ───────────────────────────────────► Open ─────────────────────────────────► HalfOpen
//!     ▲                                        ▲ │ ▲                                      │ │
//!     │                    a probe fails:      └─┘ └── a trial fails: longer pause ───────┘ │
//!     │                    longer pause                                                     │
//!     └──────────────────── enough trials were answered ────────────────────────────────────┘
//! ```
//! Open lets nothing through. HalfOpen lets a limited number of trials through at a time (the window), which grows with every
//! answer and with time, so that a node or cell that recovers is not flooded. Open can only become Closed through HalfOpen. An
//! answered probe doubles the window, since trials may be long or absent. It does not if the breaker opened for slowness, of
//! which a probe says nothing.

use std::time::Duration;
use tokio::time::Instant;

/// Why a breaker opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// No connection.
    Unreachable,
    /// It owes answers, and did not answer a probe either.
    Silent,
    /// Tries end without an answer, or with an invalid one.
    Failing,
    /// Answers, but far more slowly than its peers.
    Slow,
}

impl Why {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Silent => "silent",
            Self::Failing => "failing",
            Self::Slow => "slow",
        }
    }
}

/// When a breaker opens and how it closes.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Failures in a row that open it.
    pub failures: u32,
    /// The least time from the first of them to the last.
    pub failing_for: Duration,
    /// How long it stays open. Doubled with each failed probe or trial, up to the second value.
    pub pause_first: Duration,
    pub pause_max: Duration,
    /// Trials at a time: at first, and at the most.
    pub trials_first: u32,
    pub trials_last: u32,
    /// The least time until the window is at its widest.
    pub ramp: Duration,
}

/// The state of a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Circuit {
    Closed {
        failures: u32,
        /// When the first of the failures was, if there are any.
        since: Option<Instant>,
    },
    Open {
        why: Why,
        since: Instant,
        until: Instant,
        pause: Duration,
    },
    HalfOpen {
        why: Why,
        /// Also identifies this half-open period, to which its trials belong.
        since: Instant,
        pause: Duration,
        /// Trials allowed at a time.
        window: u32,
        under_way: u32,
    },
}

/// What happens to a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Answered,
    Failed,
    Tripped(Why),
    Probed {
        answered: bool,
    },
    /// A trial begins.
    Begun,
    /// A trial that began in the half-open period since `begun_in` has ended, with any result.
    Ended {
        begun_in: Instant,
    },
}

impl Default for Circuit {
    fn default() -> Self {
        Self::CALM
    }
}

impl Circuit {
    /// Closed without failures.
    pub const CALM: Self = Self::Closed { failures: 0, since: None };

    /// The state after `event`.
    pub fn after(self, event: Event, rules: &Rules, now: Instant) -> Self {
        match (self, event) {
            (Self::Closed { .. }, Event::Answered) => Self::CALM,
            (Self::Closed { failures, since }, Event::Failed) => {
                let failures = failures.saturating_add(1);
                let first = since.unwrap_or(now);
                let long_enough = now.saturating_duration_since(first) >= rules.failing_for;
                if failures >= rules.failures && long_enough {
                    Self::open(Why::Failing, now, now, rules.pause_first)
                } else {
                    Self::Closed { failures, since: Some(first) }
                }
            }
            (Self::Closed { .. }, Event::Tripped(why)) => Self::open(why, now, now, rules.pause_first),
            // The node was only suspected.
            (Self::Closed { .. }, Event::Probed { answered: true } | Event::Begun | Event::Ended { .. }) => self,
            (Self::Closed { .. }, Event::Probed { answered: false }) => {
                Self::open(Why::Silent, now, now, rules.pause_first)
            }
            // A slow node was expected to answer.
            (Self::Open { why: Why::Slow, .. }, Event::Answered) => self,
            (Self::Open { why, pause, .. }, Event::Answered | Event::Probed { answered: true }) => {
                Self::HalfOpen { why, since: now, pause, window: rules.trials_first, under_way: 0 }
            }
            (Self::Open { why, since, pause, .. }, Event::Probed { answered: false }) => {
                Self::open(why, since, now, longer(pause, rules))
            }
            // Requests sent before it opened say nothing new.
            (Self::Open { .. }, Event::Failed | Event::Tripped(_) | Event::Begun | Event::Ended { .. }) => self,
            (Self::HalfOpen { window, .. }, Event::Answered) => self.widened(window.saturating_add(1), rules, now),
            (Self::HalfOpen { why, pause, .. }, Event::Failed | Event::Probed { answered: false }) => {
                Self::open(why, now, now, longer(pause, rules))
            }
            (Self::HalfOpen { pause, .. }, Event::Tripped(why)) => Self::open(why, now, now, longer(pause, rules)),
            (Self::HalfOpen { why: Why::Slow, .. }, Event::Probed { answered: true }) => self,
            (Self::HalfOpen { window, .. }, Event::Probed { answered: true }) => {
                self.widened(window.saturating_mul(2), rules, now)
            }
            (Self::HalfOpen { why, since, pause, window, under_way }, Event::Begun) => {
                Self::HalfOpen { why, since, pause, window, under_way: under_way.saturating_add(1) }
            }
            (Self::HalfOpen { why, since, pause, window, under_way }, Event::Ended { begun_in }) => {
                let under_way = if begun_in == since { under_way.saturating_sub(1) } else { under_way };
                Self::HalfOpen { why, since, pause, window, under_way }
            }
        }
    }

    /// Widens the window; closes the breaker if the window is at its widest and the ramp has passed.
    fn widened(self, to: u32, rules: &Rules, now: Instant) -> Self {
        match self {
            Self::HalfOpen { why, since, pause, under_way, .. } => {
                let ramped = now.saturating_duration_since(since) >= rules.ramp;
                if to >= rules.trials_last && ramped {
                    Self::CALM
                } else {
                    Self::HalfOpen { why, since, pause, window: to.min(rules.trials_last), under_way }
                }
            }
            Self::Closed { .. } | Self::Open { .. } => self,
        }
    }

    /// Whether a request may go through.
    pub fn admits(self, rules: &Rules, now: Instant) -> bool {
        match self {
            Self::Closed { .. } => true,
            Self::Open { .. } => false,
            Self::HalfOpen { since, window, under_way, .. } => under_way < window.min(ramp(rules, since, now)),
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

    fn open(why: Why, since: Instant, now: Instant, pause: Duration) -> Self {
        Self::Open { why, since, until: now + pause, pause }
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
pub fn is_legal(from: &Circuit, to: &Circuit) -> bool {
    match (from, to) {
        (Circuit::Closed { .. }, Circuit::Closed { .. } | Circuit::Open { .. }) => true,
        (Circuit::Closed { .. }, Circuit::HalfOpen { .. }) => false,
        (Circuit::Open { .. }, Circuit::Open { .. } | Circuit::HalfOpen { .. }) => true,
        (Circuit::Open { .. }, Circuit::Closed { .. }) => false,
        (Circuit::HalfOpen { .. }, Circuit::HalfOpen { .. } | Circuit::Open { .. } | Circuit::Closed { .. }) => true,
    }
}

fn longer(pause: Duration, rules: &Rules) -> Duration {
    (pause * 2).min(rules.pause_max)
}

/// The widest window allowed by the time since `since`.
fn ramp(rules: &Rules, since: Instant, now: Instant) -> u32 {
    let span = rules.ramp.as_secs_f64();
    let passed = now.saturating_duration_since(since).as_secs_f64();
    let share = if span > 0.0 { (passed / span).min(1.0) } else { 1.0 };
    rules.trials_first + (f64::from(rules.trials_last - rules.trials_first) * share) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CELL_BREAKER, JUDGE_EVERY, NODE_BREAKER};
    use bulkhead_service::env::Clock;
    use proptest::prelude::*;

    fn start() -> Instant {
        Clock::system().now()
    }

    fn tripped(rules: &Rules, now: Instant) -> Circuit {
        Circuit::CALM.after(Event::Tripped(Why::Unreachable), rules, now)
    }

    #[test]
    fn one_answer_between_failures_keeps_it_closed() {
        let rules = &NODE_BREAKER;
        let now = start();
        let fail = |circuit: Circuit, times| {
            (0..times).fold(circuit, |circuit, _| circuit.after(Event::Failed, rules, now + rules.failing_for))
        };
        let nearly = fail(Circuit::CALM.after(Event::Failed, rules, now), rules.failures - 2);
        assert!(fail(nearly.after(Event::Answered, rules, now), rules.failures - 1).admits(rules, now));
        assert_eq!(fail(nearly, 1).name(), "open");
    }

    #[test]
    fn a_burst_of_failures_is_no_proof_that_a_cell_is_gone() {
        let rules = &CELL_BREAKER;
        let now = start();
        let burst = (0..1000).fold(Circuit::CALM, |circuit, _| circuit.after(Event::Failed, rules, now));
        assert!(burst.admits(rules, now));
        assert!(!burst.after(Event::Failed, rules, now + rules.failing_for).admits(rules, now));
    }

    #[test]
    fn what_stays_away_is_probed_ever_less_often_up_to_a_bound() {
        let rules = &NODE_BREAKER;
        let now = start();
        let open = tripped(rules, now);
        assert!(!open.probe_is_due(now) && open.probe_is_due(now + rules.pause_first));
        let again = open.after(Event::Probed { answered: false }, rules, now);
        assert!(!again.probe_is_due(now + rules.pause_first) && again.probe_is_due(now + rules.pause_first * 2));
        let long = (0..40).fold(open, |open, _| open.after(Event::Probed { answered: false }, rules, now));
        assert!(long.probe_is_due(now + rules.pause_max));
    }

    #[test]
    fn what_comes_back_is_tried_by_a_few_and_then_by_more() {
        let rules = &CELL_BREAKER;
        let begin = start();
        let mut circuit = tripped(rules, begin).after(Event::Probed { answered: true }, rules, begin);
        let room = |mut circuit: Circuit, now| {
            let mut room = 0;
            while circuit.admits(rules, now) && room < 10_000 {
                circuit = circuit.after(Event::Begun, rules, now);
                room += 1;
            }
            room
        };
        assert_eq!(room(circuit, begin), rules.trials_first);
        for _ in 0..10_000 {
            circuit = circuit.after(Event::Answered, rules, begin);
        }
        assert_eq!(room(circuit, begin), rules.trials_first, "however fast it answers, the window takes its time");
        let half = room(circuit, begin + rules.ramp / 2);
        assert!(half > rules.trials_first && half < rules.trials_last, "{half}");
        assert_eq!(circuit.after(Event::Answered, rules, begin + rules.ramp), Circuit::CALM);
    }

    #[test]
    fn what_answers_probes_comes_back_however_long_its_trials_take() {
        for rules in [&NODE_BREAKER, &CELL_BREAKER] {
            let mut now = start();
            let mut circuit = tripped(rules, now).after(Event::Probed { answered: true }, rules, now);
            while circuit.admits(rules, now) {
                circuit = circuit.after(Event::Begun, rules, now);
            }
            let begun = now;
            while circuit != Circuit::CALM {
                now += JUDGE_EVERY;
                circuit = circuit.after(Event::Probed { answered: true }, rules, now);
                assert!(now - begun <= rules.ramp + JUDGE_EVERY * 8, "{circuit:?}");
            }
            assert!(now - begun >= rules.ramp, "the window takes its time");
        }
    }

    #[test]
    fn a_slow_node_does_not_come_back_by_answering_slowly() {
        let rules = &NODE_BREAKER;
        let now = start();
        let slow = Circuit::CALM.after(Event::Tripped(Why::Slow), rules, now);
        assert_eq!(slow.after(Event::Answered, rules, now), slow);
        let half = slow.after(Event::Probed { answered: true }, rules, now);
        assert_eq!(half.after(Event::Probed { answered: true }, rules, now), half);
        let silent = Circuit::CALM.after(Event::Tripped(Why::Silent), rules, now);
        assert_eq!(silent.after(Event::Answered, rules, now).name(), "half_open");
    }

    #[test]
    fn a_trial_of_an_earlier_time_frees_no_room_in_a_later_one() {
        let rules = &NODE_BREAKER;
        let now = start();
        let later = now + Duration::from_secs(9);
        let half = tripped(rules, now).after(Event::Probed { answered: true }, rules, later);
        let full = (0..rules.trials_first).fold(half, |half, _| half.after(Event::Begun, rules, later));
        assert!(!full.after(Event::Ended { begun_in: now }, rules, later).admits(rules, later));
        assert!(full.after(Event::Ended { begun_in: later }, rules, later).admits(rules, later));
    }

    fn events() -> impl Strategy<Value = Event> {
        prop_oneof![
            3 => Just(Event::Answered),
            3 => Just(Event::Failed),
            1 => Just(Event::Tripped(Why::Slow)),
            1 => Just(Event::Tripped(Why::Silent)),
            2 => any::<bool>().prop_map(|answered| Event::Probed { answered }),
            3 => Just(Event::Begun),
            2 => Just(Event::Ended { begun_in: start() }),
        ]
    }

    proptest! {
        #[test]
        fn only_legal_moves_are_made_and_trials_are_bounded(
            history in proptest::collection::vec((events(), 0_u64..3000), 1..200),
            of_cell: bool,
        ) {
            let rules = if of_cell { &CELL_BREAKER } else { &NODE_BREAKER };
            let mut circuit = Circuit::CALM;
            let mut now = start();
            for (event, passed) in history {
                now += Duration::from_millis(passed);
                if event == Event::Begun && !circuit.admits(rules, now) {
                    continue;
                }
                let next = circuit.after(event, rules, now);
                prop_assert!(is_legal(&circuit, &next), "{circuit:?} to {next:?} by {event:?}");
                match next {
                    Circuit::HalfOpen { window, under_way, .. } => {
                        prop_assert!(window <= rules.trials_last && under_way <= rules.trials_last);
                    }
                    Circuit::Open { until, pause, .. } => {
                        prop_assert!(pause <= rules.pause_max && !next.admits(rules, now) && until <= now + pause);
                    }
                    Circuit::Closed { failures, .. } => prop_assert!(failures < rules.failures || !rules.failing_for.is_zero()),
                }
                circuit = next;
            }
        }

        #[test]
        fn whatever_happened_something_that_answers_comes_back(
            history in proptest::collection::vec((events(), 0_u64..3000), 0..100),
        ) {
            let rules = &NODE_BREAKER;
            let mut circuit = Circuit::CALM;
            let mut now = start();
            for (event, passed) in history {
                now += Duration::from_millis(passed);
                circuit = circuit.after(event, rules, now);
            }
            for _ in 0..200 {
                now += Duration::from_millis(250);
                if circuit.probe_is_due(now) {
                    circuit = circuit.after(Event::Probed { answered: true }, rules, now);
                }
                circuit = circuit.after(Event::Answered, rules, now);
            }
            prop_assert_eq!(circuit, Circuit::CALM);
        }
    }
}

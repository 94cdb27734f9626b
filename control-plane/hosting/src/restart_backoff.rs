//! Backoff for restarting a process that crashed. The delay doubles with each consecutive crash, so that a crash loop
//! is visible.

use crate::limits::{CRASH_LOOP_THRESHOLD, RESTART_PAUSE, RESTART_PAUSE_MAX};
use bulkhead_model::backoff;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// Tracks consecutive crashes by process name.
#[derive(Debug, Default)]
pub struct RestartBackoff {
    crash_states: HashMap<String, CrashState>,
}

#[derive(Debug)]
struct CrashState {
    consecutive_crashes: u32,
    restart_at: Instant,
    /// Whether the process has been restarted since its last crash.
    is_restarted: bool,
}

impl RestartBackoff {
    /// Records that the process is alive. Its crash count is reset once it has been running for longer than the maximum
    /// restart delay.
    pub fn record_alive(&mut self, name: &str, now: Instant) {
        if self.crash_states.get(name).is_some_and(|crash_state| now > crash_state.restart_at + RESTART_PAUSE_MAX) {
            self.crash_states.remove(name);
        }
    }

    /// Resets the crash count of a process that was stopped deliberately.
    pub fn reset(&mut self, name: &str) {
        self.crash_states.remove(name);
    }

    /// Whether the process is in a crash loop.
    pub fn is_crash_looping(&self, name: &str) -> bool {
        self.crash_states.get(name).is_some_and(|crash_state| crash_state.consecutive_crashes >= CRASH_LOOP_THRESHOLD)
    }

    /// Records that the process is not running. Returns whether its backoff has elapsed, so that it should be restarted
    /// now.
    pub fn record_dead_and_should_restart(&mut self, name: &str, now: Instant) -> bool {
        let first_crash =
            || CrashState { consecutive_crashes: 1, restart_at: now + RESTART_PAUSE, is_restarted: false };
        let crash_state = self.crash_states.entry(name.into()).or_insert_with(first_crash);
        if crash_state.is_restarted {
            crash_state.consecutive_crashes = crash_state.consecutive_crashes.saturating_add(1);
            crash_state.restart_at = now + restart_delay(crash_state.consecutive_crashes);
            crash_state.is_restarted = false;
        }

        crash_state.is_restarted = now >= crash_state.restart_at;
        crash_state.is_restarted
    }
}

fn restart_delay(consecutive_crashes: u32) -> Duration {
    backoff::exponential(RESTART_PAUSE, consecutive_crashes.saturating_sub(1), RESTART_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn backoff_doubles_with_each_crash_and_resets_after_long_uptime() {
        let mut restart_backoff = RestartBackoff::default();
        let mut now = Clock::system().now();
        for expected_seconds in [1, 2, 4, 8, 16, 30, 30] {
            assert!(!restart_backoff.record_dead_and_should_restart("c1-1", now));
            now += Duration::from_secs(expected_seconds) - Duration::from_millis(1);
            assert!(
                !restart_backoff.record_dead_and_should_restart("c1-1", now),
                "started before {expected_seconds} s"
            );
            now += Duration::from_millis(1);
            assert!(
                restart_backoff.record_dead_and_should_restart("c1-1", now),
                "not started after {expected_seconds} s"
            );
        }

        now += RESTART_PAUSE_MAX + Duration::from_secs(1);
        restart_backoff.record_alive("c1-1", now);
        assert!(!restart_backoff.record_dead_and_should_restart("c1-1", now));
        assert!(restart_backoff.record_dead_and_should_restart("c1-1", now + RESTART_PAUSE));
    }
}

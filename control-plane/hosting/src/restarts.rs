//! Backoff for restarting a process that died. The pause doubles with each crash in a row, so that a crash loop is visible.

use crate::limits::{RESTART_PAUSE, RESTART_PAUSE_MAX, RESTARTS_TOLD};
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// Crashes in a row, by process name.
#[derive(Debug, Default)]
pub struct Restarts {
    dead: HashMap<String, Dead>,
}

#[derive(Debug)]
struct Dead {
    crashes: u32,
    start_at: Instant,
    /// Started, and not yet alive for long.
    started: bool,
}

impl Restarts {
    /// Records that the process is alive. Its crashes are forgotten once it has lived for the longest pause.
    pub fn alive(&mut self, name: &str, now: Instant) {
        if self.dead.get(name).is_some_and(|dead| now > dead.start_at + RESTART_PAUSE_MAX) {
            self.dead.remove(name);
        }
    }

    /// Forgets the crashes of a process that is stopped on purpose.
    pub fn forgive(&mut self, name: &str) {
        self.dead.remove(name);
    }

    /// Whether the process ends again and again.
    pub fn is_looping(&self, name: &str) -> bool {
        self.dead.get(name).is_some_and(|dead| dead.crashes >= RESTARTS_TOLD)
    }

    /// Records that the process is dead. Returns whether to start it now.
    pub fn may_start(&mut self, name: &str, now: Instant) -> bool {
        let fresh = || Dead { crashes: 1, start_at: now + RESTART_PAUSE, started: false };
        let dead = self.dead.entry(name.into()).or_insert_with(fresh);
        if dead.started {
            dead.crashes = dead.crashes.saturating_add(1);
            dead.start_at = now + pause(dead.crashes);
            dead.started = false;
        }
        dead.started = now >= dead.start_at;
        dead.started
    }
}

fn pause(crashes: u32) -> Duration {
    let doubled = 2u32.checked_pow(crashes.saturating_sub(1)).unwrap_or(u32::MAX);
    RESTART_PAUSE.saturating_mul(doubled).min(RESTART_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn each_death_in_a_row_waits_longer_and_a_long_life_forgives() {
        let mut restarts = Restarts::default();
        let mut now = Clock::system().now();
        for expected in [1, 2, 4, 8, 16, 30, 30] {
            assert!(!restarts.may_start("c1-1", now));
            now += Duration::from_secs(expected) - Duration::from_millis(1);
            assert!(!restarts.may_start("c1-1", now), "started before {expected} s");
            now += Duration::from_millis(1);
            assert!(restarts.may_start("c1-1", now), "not started after {expected} s");
        }
        now += RESTART_PAUSE_MAX + Duration::from_secs(1);
        restarts.alive("c1-1", now);
        assert!(!restarts.may_start("c1-1", now));
        assert!(restarts.may_start("c1-1", now + RESTART_PAUSE));
    }
}

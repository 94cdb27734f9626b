//! Counts time in ticks that all nodes share, so that expiry does not depend on any node's wall clock.
//!
//! Invariant: at least [`TICK_INTERVAL`] of real time lies between two ticks. A node proposes the next tick only after
//! it has seen the last one applied and has then waited that long by its monotonic clock. A tick proposed twice counts
//! once. Frequent leader changes delay ticks and never hasten them.

use super::{IndexError, Job, JobProgress, execute};
use bulkhead_cell_index::{command::Command, index::IndexHandle};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, TICK_INTERVAL, TICK_POLL_INTERVAL};
use bulkhead_service::Env;
use std::time::Duration;
use tokio::time::Instant;

/// Remembers the number of the last tick that this node saw, and when it first saw that tick.
#[derive(Debug, Default)]
struct TickTimer {
    last_tick: Option<(u64, Instant)>,
}

impl TickTimer {
    /// Returns whether the next tick is due at `now`. `ticks` is the number of ticks that this node has applied.
    fn is_due(&mut self, ticks: u64, now: Instant) -> bool {
        match self.last_tick {
            Some((last_ticks, seen_at)) if last_ticks == ticks => {
                now.saturating_duration_since(seen_at) >= TICK_INTERVAL
            }
            Some(_) | None => {
                self.last_tick = Some((ticks, now));
                false
            }
        }
    }
}

/// Proposes ticks while this node is the leader.
pub struct TickJob {
    index: IndexHandle,
    env: Env,
    timer: TickTimer,
}

impl TickJob {
    pub fn new(index: IndexHandle, env: Env) -> Self {
        Self { index, env, timer: TickTimer::default() }
    }
}

impl Job for TickJob {
    const NAME: &'static str = "ticks";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let ticks = self.index.local_view().tick_count()?;
        if self.timer.is_due(ticks, self.env.clock.now()) && self.index.replica().is_leader() {
            let deadline = self.env.clock.now() + COMMIT_TIMEOUT;
            execute(&self.index, Command::Tick { previous_tick: ticks }, deadline).await?;
        }
        Ok(TICK_POLL_INTERVAL)
    }

    fn progress(&self) -> JobProgress {
        self.timer.last_tick.map_or_else(JobProgress::default, |(ticks, _)| [("ticks", ticks)].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use std::time::Duration;

    #[test]
    fn next_tick_is_due_a_full_interval_after_the_last_was_seen() {
        let mut timer = TickTimer::default();
        let start = Clock::system().now();
        let just_before = TICK_INTERVAL - Duration::from_millis(1);
        assert!(!timer.is_due(4, start), "the tick may have been applied only just now");
        assert!(!timer.is_due(4, start + just_before));
        assert!(timer.is_due(4, start + TICK_INTERVAL));
        assert!(!timer.is_due(5, start + TICK_INTERVAL), "a tick from another node restarts the timer");
        assert!(!timer.is_due(5, start + TICK_INTERVAL + just_before));
        assert!(timer.is_due(5, start + TICK_INTERVAL + TICK_INTERVAL));
    }
}

//! Counts time in ticks that all nodes share, so that expiry does not depend on any node's wall clock.
//!
//! Invariant: at least [`TICK`] of real time lies between two ticks. A node proposes the next tick only after it has seen the last one
//! applied and has then waited that long by its monotonic clock. A tick proposed twice counts once. Frequent leader changes delay ticks and
//! never hasten them.

use super::{IndexError, Job, Progress, execute};
use bulkhead_cell_index::{command::Command, index::IndexHandle};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, TICK, TICK_LOOK};
use bulkhead_service::Env;
use std::time::Duration;
use tokio::time::Instant;

/// The last tick this node saw, and since when.
#[derive(Debug, Default)]
struct TickTimer {
    last: Option<(u64, Instant)>,
}

impl TickTimer {
    /// Whether the next tick is due at `now`, when `ticks` have been applied here.
    fn is_due(&mut self, ticks: u64, now: Instant) -> bool {
        match self.last {
            Some((seen, since)) if seen == ticks => now.saturating_duration_since(since) >= TICK,
            Some(_) | None => {
                self.last = Some((ticks, now));
                false
            }
        }
    }
}

/// Proposes ticks while this node leads.
pub struct Ticks {
    index: IndexHandle,
    env: Env,
    timer: TickTimer,
}

impl Ticks {
    pub fn new(index: IndexHandle, env: Env) -> Self {
        Self { index, env, timer: TickTimer::default() }
    }
}

impl Job for Ticks {
    const NAME: &'static str = "ticks";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let ticks = self.index.local().ticks()?;
        if self.timer.is_due(ticks, self.env.clock.now()) && self.index.replica().is_leader() {
            let deadline = self.env.clock.now() + COMMIT_TIMEOUT;
            execute(&self.index, Command::Tick { after: ticks }, deadline).await?;
        }
        Ok(TICK_LOOK)
    }

    fn progress(&self) -> Progress {
        self.timer.last.map_or_else(Progress::default, |(ticks, _)| [("ticks", ticks)].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use std::time::Duration;

    #[test]
    fn the_next_tick_is_due_a_whole_interval_after_the_last_was_seen() {
        let mut pace = TickTimer::default();
        let start = Clock::system().now();
        let just_before = TICK - Duration::from_millis(1);
        assert!(!pace.is_due(4, start), "it may just have come");
        assert!(!pace.is_due(4, start + just_before));
        assert!(pace.is_due(4, start + TICK));
        assert!(!pace.is_due(5, start + TICK), "another node was first");
        assert!(!pace.is_due(5, start + TICK + just_before));
        assert!(pace.is_due(5, start + TICK + TICK));
    }
}

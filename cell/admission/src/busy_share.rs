//! Limits the writes of a busy account while a quiet account uses the node. This module reads no clock; the caller
//! passes the time.
//!
//! Fair queueing only decides who is admitted next. Admitted writes still wait for the CPU, the Raft log and the disks,
//! in order of arrival, and the node's concurrency limit tolerates a long wait there because that gives the highest
//! throughput. The busy share moves most of this wait into the admission queue, where a quiet account can pass it.
//!
//! The share follows the latency of commits, because they pass through all of these queues, and because their lowest
//! latency does not depend on what is cached. As in FAST TCP, it is scaled by the ratio of a target latency to the
//! measured one, and a constant is added. The constant makes the nodes converge to similar shares of their common log,
//! although the leader's commits are faster.

use bulkhead_cell_limits::{
    BUSY_SHARE_ADJUST_INTERVAL, BUSY_SHARE_EXTRA_UNITS, CONCURRENCY_LIMIT_MAX, DEFAULT_SCHEDULING_WEIGHT,
    QUIET_ACCOUNT_TIMEOUT, STAGE_UNITS_MAX,
};
use std::time::Duration;
use tokio::time::Instant;

/// The units that one account may hold when a write of it is admitted.
#[derive(Debug)]
pub struct BusyShare {
    /// The share of an account with the default weight.
    units: u64,
    applies_until: Instant,
    window: Window,
}

/// The observations since the share was last adjusted.
#[derive(Debug)]
struct Window {
    started_at: Instant,
    commits: u32,
    total_commit_latency: Duration,
    /// The most units that one writing account held, scaled to the default weight.
    peak_units: u64,
}

impl Window {
    fn new(started_at: Instant) -> Self {
        Self { started_at, commits: 0, total_commit_latency: Duration::ZERO, peak_units: 0 }
    }
}

impl BusyShare {
    pub fn new(now: Instant) -> Self {
        Self { units: CONCURRENCY_LIMIT_MAX, applies_until: now, window: Window::new(now) }
    }

    /// Records a request of an account that had no work running, while another account had.
    pub fn record_quiet_request(&mut self, now: Instant) {
        if now >= self.applies_until {
            *self = Self::new(now);
        }
        self.applies_until = now + QUIET_ACCOUNT_TIMEOUT;
    }

    /// Returns the share of an account with this weight, which any single stage fits. Returns `None` if no quiet
    /// account has used the node recently.
    pub fn units(&self, now: Instant, weight: u32) -> Option<u64> {
        let weighted_units = self.units * u64::from(weight) / u64::from(DEFAULT_SCHEDULING_WEIGHT);
        (now < self.applies_until).then_some(weighted_units.max(STAGE_UNITS_MAX))
    }

    /// Records how many units an account holds after one of its writes was admitted.
    pub fn record_write(&mut self, held_units: u64, weight: u32) {
        let scaled_units = held_units * u64::from(DEFAULT_SCHEDULING_WEIGHT) / u64::from(weight.max(1));
        self.window.peak_units = self.window.peak_units.max(scaled_units);
    }

    pub fn record_commit(&mut self, latency: Duration) {
        self.window.commits += 1;
        self.window.total_commit_latency += latency;
    }

    /// Adjusts the share, once the previous adjustment has had time to take effect.
    pub fn adjust(&mut self, now: Instant, target_latency: Duration) {
        let Window { started_at, commits, total_commit_latency, peak_units } = self.window;
        let latency = total_commit_latency.checked_div(commits).unwrap_or(target_latency);
        if now < started_at + latency.max(BUSY_SHARE_ADJUST_INTERVAL) {
            return;
        }

        self.window = Window::new(now);
        if peak_units > 0 {
            let percent = (target_latency.as_micros() * 100 / latency.as_micros().max(1)).clamp(25, 200) as u64;
            self.units = (peak_units * percent / 100 + BUSY_SHARE_EXTRA_UNITS).min(CONCURRENCY_LIMIT_MAX);
        }
    }
}

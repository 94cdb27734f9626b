//! Detects a standing queue, one that does not drain, in the style of the CoDel (controlled delay) algorithm. If
//! several accounts have been waiting for 400 ms although work kept completing, requests that have waited over 50 ms
//! are rejected. This module reads no clock; the caller passes the time.
//!
//! A backlog of a single account is never treated as a standing queue, because it delays no other account. Neither is a
//! backlog from a burst or a leader election, which drains by itself. Rejections empty the queue briefly, so it still
//! counts as standing until 100 ms have passed without several accounts waiting.

use bulkhead_cell_limits::{
    DRAIN_EXTENSION_INTERVAL, DRAIN_EXTENSION_MAX, QUEUE_STALL_THRESHOLD, STANDING_QUEUE_ENDS_AFTER,
    STANDING_QUEUE_STARTS_AFTER, STANDING_QUEUE_WAIT_MAX,
};
use std::time::Duration;
use tokio::time::Instant;

/// The recent history of the admission queue, from which a standing queue is detected.
#[derive(Debug, Default)]
pub struct CoDel {
    /// The time since which several accounts have been waiting while work kept completing. After a stall (a period
    /// without completions), this is set to a time in the future so that the queue can drain. `None` while fewer than
    /// two accounts are waiting.
    contended_since: Option<Instant>,
    /// When work last completed.
    last_completion_at: Option<Instant>,
    /// When the queue was last given extra time to drain after a stall.
    last_drain_extension_at: Option<Instant>,
    /// When several accounts last waited in a standing queue.
    last_standing_at: Option<Instant>,
}

impl CoDel {
    /// Records that work completed. If no work had completed for over 200 ms, as during an election, the detection
    /// restarts and the queue gets as much extra time to drain as the stall lasted, up to 1 s. This happens at most
    /// once in 5 s.
    pub fn record_completion(&mut self, now: Instant) {
        let last_progress_at = self.last_completion_at.or(self.contended_since);
        let stall_duration =
            last_progress_at.map_or(Duration::ZERO, |last_progress_at| now.saturating_duration_since(last_progress_at));
        let extends_drain_time = stall_duration > QUEUE_STALL_THRESHOLD
            && self
                .last_drain_extension_at
                .is_none_or(|last_drain_extension_at| now >= last_drain_extension_at + DRAIN_EXTENSION_INTERVAL);

        if let (Some(contended_since), true) = (&mut self.contended_since, extends_drain_time) {
            *contended_since = now + stall_duration.min(DRAIN_EXTENSION_MAX);
            self.last_drain_extension_at = Some(now);
            self.last_standing_at = None;
        }

        self.last_completion_at = Some(now);
    }

    /// Records whether several accounts are still waiting after every request that could start has started.
    pub fn record_contention(&mut self, now: Instant, has_multiple_accounts: bool) {
        self.contended_since = has_multiple_accounts.then(|| self.contended_since.unwrap_or(now));
        if has_multiple_accounts && self.is_standing(now) {
            self.last_standing_at = Some(now);
        }
    }

    fn is_standing(&self, now: Instant) -> bool {
        let was_standing =
            self.last_standing_at.is_some_and(|last_standing_at| now < last_standing_at + STANDING_QUEUE_ENDS_AFTER);
        was_standing
            || self.contended_since.is_some_and(|contended_since| now >= contended_since + STANDING_QUEUE_STARTS_AFTER)
    }

    /// Returns how long a request may have waited and still be admitted.
    pub fn max_wait(&self, now: Instant) -> Duration {
        if self.is_standing(now) { STANDING_QUEUE_WAIT_MAX } else { Duration::MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn persistent_queue_becomes_standing_and_resets_after_draining() {
        let started_at = Env::system().clock.now();
        let mut codel = CoDel::default();
        let mut now = started_at;
        while now < started_at + STANDING_QUEUE_STARTS_AFTER {
            codel.record_completion(now);
            codel.record_contention(now, true);
            assert_eq!(codel.max_wait(now), Duration::MAX);
            now += QUEUE_STALL_THRESHOLD / 2;
        }

        codel.record_completion(now);
        assert_eq!(codel.max_wait(now), STANDING_QUEUE_WAIT_MAX);
        codel.record_contention(now, true);
        for uncontended_duration in [STANDING_QUEUE_ENDS_AFTER - MILLISECOND, STANDING_QUEUE_ENDS_AFTER] {
            codel.record_contention(now, false);
            now += uncontended_duration;
            codel.record_completion(now);
            codel.record_contention(now, true);
            let expected =
                if uncontended_duration < STANDING_QUEUE_ENDS_AFTER { STANDING_QUEUE_WAIT_MAX } else { Duration::MAX };
            assert_eq!(codel.max_wait(now), expected, "empty for {uncontended_duration:?}");
        }
    }

    #[test]
    fn stall_extends_drain_time_by_its_duration() {
        for (stall_duration, extra_drain_time) in
            [(QUEUE_STALL_THRESHOLD * 2, QUEUE_STALL_THRESHOLD * 2), (Duration::from_secs(3), DRAIN_EXTENSION_MAX)]
        {
            let started_at = Env::system().clock.now();
            let mut codel = CoDel::default();
            codel.record_completion(started_at);
            codel.record_contention(started_at, true);

            let resumed_at = started_at + stall_duration;
            codel.record_completion(resumed_at);
            codel.record_contention(resumed_at, true);

            let standing_at = resumed_at + extra_drain_time + STANDING_QUEUE_STARTS_AFTER;
            assert_eq!(codel.max_wait(resumed_at), Duration::MAX);
            assert_eq!(codel.max_wait(standing_at - MILLISECOND), Duration::MAX);
            assert_eq!(codel.max_wait(standing_at), STANDING_QUEUE_WAIT_MAX);
        }
    }

    #[test]
    fn repeated_stalls_cause_standing_queue() {
        let started_at = Env::system().clock.now();
        let mut codel = CoDel::default();
        codel.record_completion(started_at);
        codel.record_contention(started_at, true);

        let mut now = started_at;
        let mut standing_count = 0;
        for _ in 0..20 {
            now += QUEUE_STALL_THRESHOLD + MILLISECOND;
            codel.record_completion(now);
            codel.record_contention(now, true);
            standing_count += u32::from(codel.max_wait(now) == STANDING_QUEUE_WAIT_MAX);
        }

        assert!(standing_count >= 15, "{standing_count} of 20");
    }
}

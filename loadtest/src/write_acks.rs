//! Measures the longest pause between acknowledged writes.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Tracks the acknowledged writes of all writers.
#[derive(Debug)]
pub struct WriteAckTracker {
    state: Mutex<AckState>,
}

#[derive(Debug)]
struct AckState {
    last_ack_at: Instant,
    longest_pause: Duration,
    count_since_reset: u64,
}

impl WriteAckTracker {
    /// Starts measuring. The first pause counts from `time`.
    pub fn starting_at(time: Instant) -> Self {
        Self { state: Mutex::new(AckState { last_ack_at: time, longest_pause: Duration::ZERO, count_since_reset: 0 }) }
    }

    /// Resets the measurement. The first pause counts from `time`.
    pub fn reset(&self, time: Instant) {
        *self.state.lock() = Self::starting_at(time).state.into_inner();
    }

    /// Records an acknowledged write.
    pub fn record(&self, time: Instant) {
        let mut state = self.state.lock();
        let pause = time.saturating_duration_since(state.last_ack_at);
        state.longest_pause = state.longest_pause.max(pause);
        state.last_ack_at = state.last_ack_at.max(time);
        state.count_since_reset += 1;
    }

    /// Returns the number of acknowledged writes since the last reset.
    pub fn count_since_reset(&self) -> u64 {
        self.state.lock().count_since_reset
    }

    /// Returns the longest pause since the last reset, including one that continues at `now`.
    pub fn longest_pause(&self, now: Instant) -> Duration {
        let state = self.state.lock();
        state.longest_pause.max(now.saturating_duration_since(state.last_ack_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn pause_is_measured_between_writes_and_up_to_now() {
        let start = clock::now();
        let after_ms = |millis| start + Duration::from_millis(millis);
        let acks = WriteAckTracker::starting_at(start);
        acks.record(after_ms(100));
        acks.record(after_ms(400));
        assert_eq!(acks.longest_pause(after_ms(500)), Duration::from_millis(300));
        assert_eq!(acks.longest_pause(after_ms(1000)), Duration::from_millis(600));
        assert_eq!(acks.count_since_reset(), 2);
        acks.reset(after_ms(1000));
        assert_eq!(acks.longest_pause(after_ms(1001)), Duration::from_millis(1));
    }
}

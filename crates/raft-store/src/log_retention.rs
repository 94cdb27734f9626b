//! Decides how much of the Raft log is retained after a checkpoint, for followers that were offline.
//!
//! A follower that was offline for less than [`LOG_RETENTION`] catches up from the log and reads only the entries that
//! it missed. After a longer absence it gets a whole checkpoint. The size and the number of retained entries are
//! limited too, because entries take memory. The caller purges only entries that a durable checkpoint covers. This
//! module does no I/O.

use crate::limits::{LOG_ENTRIES_KEPT_MAX, LOG_RETENTION, LOG_SAMPLE_INTERVAL};
use std::collections::VecDeque;
use tokio::time::Instant;

/// The minimum number of samples of the log's end that are taken while the log grows by `max_bytes`. This determines
/// how precisely that limit is enforced.
const SAMPLES_PER_BYTE_LIMIT: u64 = 16;

/// The end of the log at a point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogSample {
    taken_at: Instant,
    /// The index after the last entry.
    log_end: u64,
    /// The total bytes appended up to that point. Only differences between samples matter.
    appended_bytes: u64,
}

/// Samples of how the log grew during the retention period. One sample is taken every [`LOG_SAMPLE_INTERVAL`], and more
/// when the log grows fast.
#[derive(Debug)]
pub(crate) struct LogRetention {
    samples: VecDeque<LogSample>,
    max_bytes: u64,
}

impl LogRetention {
    /// Retains at most about `max_bytes` of entries that a checkpoint covers.
    pub fn new(max_bytes: u64) -> Self {
        Self { samples: VecDeque::new(), max_bytes }
    }

    /// Records where the log ends, if the next sample is due. Returns whether a sample was recorded.
    pub fn record_sample(&mut self, now: Instant, log_end: u64, appended_bytes: u64) -> bool {
        let sample_step_bytes = self.max_bytes / SAMPLES_PER_BYTE_LIMIT;
        if self.samples.back().is_some_and(|last| {
            now < last.taken_at + LOG_SAMPLE_INTERVAL && appended_bytes <= last.appended_bytes + sample_step_bytes
        }) {
            return false;
        }

        self.samples.push_back(LogSample { taken_at: now, log_end, appended_bytes });
        true
    }

    /// Returns the number of entries, counted from the first, that need not be retained. Drops samples that are no
    /// longer needed.
    pub fn purgeable_entry_count(&mut self, now: Instant) -> u64 {
        let Some(last) = self.samples.back().copied() else { return 0 };
        let is_purgeable = |sample: &LogSample| {
            now >= sample.taken_at + LOG_RETENTION
                || last.appended_bytes.saturating_sub(sample.appended_bytes) > self.max_bytes
                || last.log_end.saturating_sub(sample.log_end) > LOG_ENTRIES_KEPT_MAX
        };

        let purgeable_samples = self.samples.iter().take_while(|sample| is_purgeable(sample)).count();
        let purgeable_end = purgeable_samples
            .checked_sub(1)
            .and_then(|index| self.samples.get(index))
            .map_or(0, |sample| sample.log_end);

        // Keep the newest purgeable sample, because it marks where the retained entries begin.
        self.samples.drain(..purgeable_samples.saturating_sub(1));
        purgeable_end
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use std::time::Duration;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn only_entries_of_the_last_hour_are_retained() {
        let mut retention = LogRetention::new(u64::MAX);
        let start = Clock::system().now();
        assert_eq!(retention.purgeable_entry_count(start), 0);
        for minute in 0..180 {
            let now = start + MINUTE * minute;
            assert!(retention.record_sample(now, u64::from(minute) * 10, 0));
            assert!(!retention.record_sample(now + Duration::from_secs(1), 9_999, 0), "the next sample is not due yet");
            let expected = u64::from(minute.saturating_sub(60)) * 10;
            assert_eq!(retention.purgeable_entry_count(now), expected, "in minute {minute}");
            assert_eq!(retention.purgeable_entry_count(now), expected, "a second call returns the same result");
        }

        assert!(retention.samples.len() <= 62, "{} samples", retention.samples.len());
    }

    #[test]
    fn byte_and_entry_limits_apply_regardless_of_age() {
        let start = Clock::system().now();
        let mut retention = LogRetention::new(1_000);
        for n in 0..20 {
            assert!(
                retention.record_sample(start, n, n * 100),
                "fast growth is sampled before the interval has passed"
            );
        }

        assert_eq!(retention.purgeable_entry_count(start), 8, "1,100 bytes follow entry 8, which exceeds the limit");
        assert!(retention.samples.len() <= 12, "{} samples", retention.samples.len());
        let mut retention = LogRetention::new(u64::MAX);
        retention.record_sample(start, 7, 0);
        retention.record_sample(start + MINUTE, 7 + LOG_ENTRIES_KEPT_MAX, 0);
        assert_eq!(retention.purgeable_entry_count(start + MINUTE), 0);
        retention.record_sample(start + MINUTE * 2, 8 + LOG_ENTRIES_KEPT_MAX, 0);
        assert_eq!(retention.purgeable_entry_count(start + MINUTE * 2), 7);
    }
}

//! Measures the latency of a disk over the last minute, which reveals a disk that is slow but does not fail.
//!
//! This module does not decide whether a disk is slow. That is decided elsewhere, by comparing these latencies with
//! those of the cell's other nodes.

use bulkhead_cell_limits::LATENCY_WINDOW;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The number of time slots in the window. When the window advances, all samples of the oldest slot are dropped
/// together.
const TIME_SLOT_COUNT: usize = 6;
/// The number of buckets per doubling of the latency, so a reported value is at most 25% too high.
const BUCKETS_PER_DOUBLING: u32 = 4;
/// The buckets cover up to 2³⁰ µs (18 minutes). Longer operations are counted in the last bucket.
const BUCKET_COUNT: usize = 30 * BUCKETS_PER_DOUBLING as usize;

/// The 99th percentile latency of the operations in a window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LatencyStats {
    /// The number of operations in the window. The percentile is unreliable if there are few.
    pub sample_count: u64,
    /// The latency that 99% of the operations did not exceed. Zero if there were no operations.
    pub p99: Duration,
}

/// A histogram of the durations of one kind of operation. Its size is constant.
#[derive(Debug)]
pub struct LatencyWindow {
    created_at: Instant,
    slots: Mutex<[TimeSlot; TIME_SLOT_COUNT]>,
}

#[derive(Debug, Clone, Copy)]
struct TimeSlot {
    /// Number of the time slot, counted from when the window was created.
    slot_number: u64,
    buckets: [u32; BUCKET_COUNT],
}

impl LatencyWindow {
    pub fn new(now: Instant) -> Self {
        Self {
            created_at: now,
            slots: Mutex::new([TimeSlot { slot_number: 0, buckets: [0; BUCKET_COUNT] }; TIME_SLOT_COUNT]),
        }
    }

    pub fn record(&self, now: Instant, latency: Duration) {
        let slot_number = self.slot_number_at(now);
        let mut slots = self.slots.lock();
        let index = usize::try_from(slot_number % TIME_SLOT_COUNT as u64).expect("below the number of slots");
        if slots[index].slot_number != slot_number {
            slots[index] = TimeSlot { slot_number, buckets: [0; BUCKET_COUNT] };
        }
        let count = &mut slots[index].buckets[bucket_index(latency)];
        *count = count.saturating_add(1);
    }

    pub fn clear(&self) {
        self.slots.lock().iter_mut().for_each(|slot| slot.buckets.fill(0));
    }

    /// Returns the number of operations within the window and their 99th percentile latency.
    pub fn stats(&self, now: Instant) -> LatencyStats {
        let slot_number = self.slot_number_at(now);
        let slots = *self.slots.lock();
        let recent_slots = slots.iter().filter(|slot| slot.slot_number + TIME_SLOT_COUNT as u64 > slot_number);
        let mut bucket_totals = [0_u64; BUCKET_COUNT];
        for slot in recent_slots {
            for (sum, count) in bucket_totals.iter_mut().zip(slot.buckets) {
                *sum += u64::from(count);
            }
        }

        let sample_count = bucket_totals.iter().sum::<u64>();
        let slowest_percent_count = sample_count / 100;
        let mut cumulative_count = 0;
        let index = bucket_totals.iter().position(|count| {
            cumulative_count += count;
            cumulative_count > 0 && cumulative_count >= sample_count - slowest_percent_count
        });
        LatencyStats { sample_count, p99: index.map_or(Duration::ZERO, bucket_upper_bound) }
    }

    fn slot_number_at(&self, now: Instant) -> u64 {
        let slot_millis = LATENCY_WINDOW.as_millis() / TIME_SLOT_COUNT as u128;
        u64::try_from(now.saturating_duration_since(self.created_at).as_millis() / slot_millis).unwrap_or(u64::MAX)
    }
}

fn bucket_index(latency: Duration) -> usize {
    // Count shorter latencies as 4 µs, so that every power-of-two range can be split into four buckets of whole
    // microseconds.
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(4);
    let power_of_two_range = micros.ilog2() - 2;
    let bucket_in_range = (micros >> power_of_two_range) - 4;
    ((power_of_two_range * BUCKETS_PER_DOUBLING) as usize + usize::try_from(bucket_in_range).expect("below four"))
        .min(BUCKET_COUNT - 1)
}

fn bucket_upper_bound(bucket: usize) -> Duration {
    let power_of_two_range = bucket / BUCKETS_PER_DOUBLING as usize;
    let bucket_in_range = bucket % BUCKETS_PER_DOUBLING as usize;
    Duration::from_micros((5 + bucket_in_range as u64) << power_of_two_range)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn p99_ignores_one_slow_sample_in_a_hundred_but_not_two() {
        let now = Clock::system().now();
        let window = LatencyWindow::new(now);
        assert_eq!(window.stats(now), LatencyStats::default());
        for _ in 0..99 {
            window.record(now, Duration::from_millis(1));
        }

        window.record(now, Duration::from_secs(2));
        let stats_with_one_slow_sample = window.stats(now);
        assert_eq!(stats_with_one_slow_sample.sample_count, 100);
        assert!((1_000..1_250).contains(&stats_with_one_slow_sample.p99.as_micros()), "{stats_with_one_slow_sample:?}");
        window.record(now, Duration::from_secs(2));

        let slow_p99_micros = window.stats(now).p99.as_micros();
        assert!((2_000_000..2_500_000).contains(&slow_p99_micros), "{slow_p99_micros}");
    }

    #[test]
    fn samples_older_than_the_window_expire() {
        let now = Clock::system().now();
        let window = LatencyWindow::new(now);
        window.record(now, Duration::from_secs(1));
        window.record(now + LATENCY_WINDOW / 2, Duration::from_millis(1));
        assert_eq!(window.stats(now + LATENCY_WINDOW / 2).sample_count, 2);
        assert_eq!(window.stats(now + LATENCY_WINDOW).sample_count, 1);
        assert_eq!(window.stats(now + LATENCY_WINDOW * 2).sample_count, 0);
    }

    #[test]
    fn bucket_bound_is_at_most_25_percent_above_its_samples() {
        for micros in [0, 1, 4, 5, 7, 8, 9, 1_000, 65_535, 65_536, 999_999_999] {
            let bound = bucket_upper_bound(bucket_index(Duration::from_micros(micros))).as_micros();
            assert!(bound > u128::from(micros) && bound * 4 <= u128::from(micros.max(4)) * 5 + 4, "{micros}: {bound}");
        }
        assert_eq!(bucket_index(Duration::MAX), BUCKET_COUNT - 1);
    }
}

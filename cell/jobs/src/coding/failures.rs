//! The blobs that this node has failed to code. They are retried apart from the queue, so that they delay no others.

use bulkhead_cell_index::record::{BlobId, Segment};
use bulkhead_cell_limits::coding::{FAILURES_MAX, UNSTORED_BLOBS_MAX};
use bulkhead_model::{erasure::Scheme, raw_space::RawUsage};
use std::collections::BTreeMap;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub struct Failure {
    pub segment: Segment,
    /// The chunk that failed. A retry begins with it, so that a lasting failure costs little.
    pub chunk: u32,
    /// The chunk was readable, but a shard could not be stored. Other blobs are likely to fail too.
    pub is_unstored: bool,
    pub retry_at: Instant,
}

#[derive(Default)]
pub struct Failures(BTreeMap<BlobId, Failure>);

impl Failures {
    pub fn note(&mut self, failure: Failure) {
        if failure.is_unstored || self.0.len() < FAILURES_MAX {
            self.0.insert(failure.segment.blob, failure);
        }
    }

    pub fn forget(&mut self, blob: BlobId) {
        self.0.remove(&blob);
    }

    pub fn get(&self, blob: BlobId) -> Option<&Failure> {
        self.0.get(&blob)
    }

    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Whether new blobs must wait. Each would leave an incomplete set of shards, which could fill the disks.
    pub fn is_stalled(&self) -> bool {
        self.0.values().filter(|failure| failure.is_unstored).count() >= UNSTORED_BLOBS_MAX
    }

    /// Adds an estimate of the shards that these blobs have left, which the index does not count.
    pub fn add_shards_to(&self, mut usage: RawUsage, scheme: Scheme) -> RawUsage {
        for Failure { segment, chunk, is_unstored, .. } in self.0.values() {
            let len = segment.len.min(u64::from(chunk + 1) * u64::from(segment.chunk_bytes));
            if *is_unstored {
                usage.waiting = usage.waiting.saturating_sub(len);
                usage.coded += len;
            } else {
                // An unreadable blob may never be coded, so it must not occupy the space reserved for the coder.
                usage.garbage_raw += scheme.raw_bytes(len);
            }
        }
        usage
    }

    /// The blobs to retry, starting with the one that has waited longest.
    pub fn due(&self, now: Instant) -> Vec<Segment> {
        let mut due: Vec<_> = self.0.values().filter(|failure| failure.retry_at <= now).collect();
        due.sort_by_key(|failure| failure.retry_at);
        due.into_iter().map(|failure| failure.segment).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn failures_to_store_stop_new_blobs_and_unreadable_blobs_do_not() {
        let mut failures = Failures::default();
        let retry_at = Clock::system().now();
        for number in 0..FAILURES_MAX * 2 + UNSTORED_BLOBS_MAX {
            let is_unstored = number >= FAILURES_MAX * 2;
            assert!(!is_unstored || !failures.is_stalled());
            let segment = Segment { blob: (number as u128).into(), len: 1, chunk_bytes: 1 };
            failures.note(Failure { segment, chunk: 0, is_unstored, retry_at });
        }
        assert!(failures.is_stalled());
        assert_eq!(failures.add_shards_to(RawUsage::default(), Scheme::default()).coded, UNSTORED_BLOBS_MAX as u64);
        assert_eq!(failures.due(retry_at).len(), FAILURES_MAX + UNSTORED_BLOBS_MAX);
        failures.forget((FAILURES_MAX as u128 * 2).into());
        assert!(!failures.is_stalled());
    }
}

//! The blobs that this node has failed to erasure-code. They are retried separately from the index's queue of blobs
//! that wait for coding, so that they do not delay other blobs.

use bulkhead_cell_index::record::{BlobId, Segment};
use bulkhead_cell_limits::coding::{REMEMBERED_FAILURES_MAX, SHARD_WRITE_FAILED_BLOBS_MAX};
use bulkhead_model::{erasure::ErasureScheme, raw_space::RawSpaceUsage};
use std::collections::BTreeMap;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub struct CodingFailure {
    pub segment: Segment,
    /// The chunk that failed. A retry starts with this chunk, so that a persistent failure costs little.
    pub chunk_index: u32,
    /// The chunk was readable, but a shard could not be stored. Other blobs are likely to fail too.
    pub is_shard_write_failure: bool,
    pub retry_at: Instant,
}

#[derive(Default)]
pub struct CodingFailures(BTreeMap<BlobId, CodingFailure>);

impl CodingFailures {
    pub fn record(&mut self, failure: CodingFailure) {
        if failure.is_shard_write_failure || self.0.len() < REMEMBERED_FAILURES_MAX {
            self.0.insert(failure.segment.blob, failure);
        }
    }

    pub fn remove(&mut self, blob: BlobId) {
        self.0.remove(&blob);
    }

    pub fn get(&self, blob: BlobId) -> Option<&CodingFailure> {
        self.0.get(&blob)
    }

    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns whether so many blobs failed to store their shards that no new blobs should be started. Each further
    /// failure would leave an incomplete set of shards, and these could fill the disks.
    pub fn should_pause_new_blobs(&self) -> bool {
        self.0.values().filter(|failure| failure.is_shard_write_failure).count() >= SHARD_WRITE_FAILED_BLOBS_MAX
    }

    /// Returns `usage` plus an estimate of the shards that the failed blobs have left behind, which the index does not
    /// count.
    pub fn with_leftover_shards(&self, mut usage: RawSpaceUsage, scheme: ErasureScheme) -> RawSpaceUsage {
        for CodingFailure { segment, chunk_index, is_shard_write_failure, .. } in self.0.values() {
            let len = segment.len.min(u64::from(chunk_index + 1) * u64::from(segment.chunk_bytes));
            if *is_shard_write_failure {
                usage.awaiting_coding = usage.awaiting_coding.saturating_sub(len);
                usage.copies_and_shards += len;
            } else {
                // An unreadable blob may never be coded. Count its shards as garbage, so that they do not use up the
                // space that is reserved for coding.
                usage.garbage_raw_bytes += scheme.raw_bytes(len);
            }
        }

        usage
    }

    /// The blobs to retry, starting with the one that has waited longest.
    pub fn due_for_retry(&self, now: Instant) -> Vec<Segment> {
        let mut due_failures: Vec<_> = self.0.values().filter(|failure| failure.retry_at <= now).collect();
        due_failures.sort_by_key(|failure| failure.retry_at);
        due_failures.into_iter().map(|failure| failure.segment).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn shard_write_failures_pause_coding_but_unreadable_blobs_do_not() {
        let mut failures = CodingFailures::default();
        let retry_at = Clock::system().now();
        for number in 0..REMEMBERED_FAILURES_MAX * 2 + SHARD_WRITE_FAILED_BLOBS_MAX {
            let is_shard_write_failure = number >= REMEMBERED_FAILURES_MAX * 2;
            assert!(!is_shard_write_failure || !failures.should_pause_new_blobs());
            let segment = Segment { blob: (number as u128).into(), len: 1, chunk_bytes: 1 };
            failures.record(CodingFailure { segment, chunk_index: 0, is_shard_write_failure, retry_at });
        }

        assert!(failures.should_pause_new_blobs());
        assert_eq!(
            failures.with_leftover_shards(RawSpaceUsage::default(), ErasureScheme::default()).copies_and_shards,
            SHARD_WRITE_FAILED_BLOBS_MAX as u64
        );
        assert_eq!(failures.due_for_retry(retry_at).len(), REMEMBERED_FAILURES_MAX + SHARD_WRITE_FAILED_BLOBS_MAX);
        failures.remove((REMEMBERED_FAILURES_MAX as u128 * 2).into());
        assert!(!failures.should_pause_new_blobs());
    }
}

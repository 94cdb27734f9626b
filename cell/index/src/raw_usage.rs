//! Reads the usage counters of an erasure-coded cell, and converts them for [`RawSpaceBudget`], which accounts for
//! physical disk space including redundancy.

use crate::{coding, view::IndexView};
use bulkhead_model::raw_space::{RawSpaceBudget, RawSpaceUsage};
use bulkhead_raft_store::StoreError;

/// A measurement of how much garbage still takes space. The index counts a blob until its garbage row is deleted, which
/// can be hours after its chunks were freed.
#[derive(Debug, Clone, Copy, Default)]
pub struct UnfreedGarbage {
    pub raw_bytes: u64,
    /// The garbage that the index counted at the time of the measurement.
    pub of_raw_bytes: u64,
}

impl UnfreedGarbage {
    /// Returns the unfreed part of the garbage that the index counts now.
    pub(crate) fn part_of(self, counted_raw_bytes: u64) -> u64 {
        (self.raw_bytes + counted_raw_bytes.saturating_sub(self.of_raw_bytes)).min(counted_raw_bytes)
    }
}

impl IndexView {
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn raw_usage(&self) -> Result<RawSpaceUsage, StoreError> {
        let usage = coding::usage(self.reader())?;
        Ok(RawSpaceUsage {
            too_small_to_code: usage.replicated_only.bytes,
            awaiting_coding: usage.waiting.bytes,
            copies_and_shards: usage.copies_and_shards.bytes,
            shards_only: usage.shards_only.bytes,
            garbage_raw_bytes: usage.garbage_raw_bytes,
        })
    }

    /// See [`RawSpaceBudget::replication_overhead`]. Returns `None` if `budget` is `None`, as it is in a cell without
    /// erasure coding.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn replication_overhead(&self, budget: Option<RawSpaceBudget>) -> Result<Option<u64>, StoreError> {
        budget.map(|budget| Ok(budget.replication_overhead(self.raw_usage()?))).transpose()
    }
}

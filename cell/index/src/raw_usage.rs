//! Reads the usage counters of an erasure-coded cell, and converts them for [`RawBudget`], which accounts for physical
//! disk space including redundancy.

use crate::{coding, view::IndexView};
use bulkhead_model::raw_space::{RawBudget, RawUsage};
use bulkhead_raft_store::StoreError;

impl IndexView {
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn raw_usage(&self) -> Result<RawUsage, StoreError> {
        let usage = coding::usage(self.reader())?;
        Ok(RawUsage {
            replicated: usage.small.bytes,
            awaiting_coding: usage.waiting.bytes,
            coded: usage.coded.bytes,
            shards_only: usage.shards_only.bytes,
            garbage_raw: usage.garbage_raw_bytes,
        })
    }

    /// See [`RawBudget::replication_overhead`]. Returns `None` in a replicated cell, which has no budget.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn replication_overhead(&self, budget: Option<RawBudget>) -> Result<Option<u64>, StoreError> {
        budget.map(|budget| Ok(budget.replication_overhead(self.raw_usage()?))).transpose()
    }
}

//! Rejects writes for which an erasure-coded cell has too little raw disk space. New data is first stored as three
//! copies, and is erasure-coded later in the background.
//!
//! The check uses this node's index, which counts only committed blobs, so an upload repeats the check for each chunk.
//! Concurrent uploads can still exceed the cell's raw space budget together. The chunk store then rejects them when
//! only the space reserved for erasure-coded shards is left.

use super::{Caller, NodeContext, OpError, context::recorded_outcome};
use bulkhead_cell_index::command::{CapacityDimension, Rejection};
use bulkhead_model::{AccountId, raw_space::WriteKind, rejection::Reason};

impl NodeContext {
    /// Checks that three copies of `len` bytes fit. Always succeeds in a cell that does not use erasure coding.
    ///
    /// # Errors
    /// Fails with [`Reason::CodingBehind`] (erasure coding is lagging) if background erasure coding can free the space,
    /// and otherwise with [`Rejection::CellFull`].
    pub fn check_raw_space(&self, write_kind: WriteKind, len: u64) -> Result<(), OpError> {
        let Some(budget) = self.raw_space_budget.filter(|_| len > 0) else { return Ok(()) };
        let usage = self.index.raw_usage()?;
        if budget.has_room_for(usage, write_kind, len) {
            return Ok(());
        }

        let used = self.index.local_view().cell_usage()?.occupied_bytes() + budget.replication_overhead(usage);
        let max = self.capacity.bytes;
        // Report a full cell only if the write would not fit even after erasure coding has caught up. Otherwise return
        // a retryable error, even above the cell's capacity, because a full cell still accepts overwrites.
        if used.saturating_add(len) > max && !budget.has_room_for(usage.after_erasure_coding(), write_kind, len) {
            return Err(Rejection::CellFull { dimension: CapacityDimension::Bytes, used, max }.into());
        }
        Err(OpError::Overloaded(Reason::CodingBehind))
    }

    /// Like [`Self::check_raw_space`], but exempts two kinds of request: health probes, which a full cell must still
    /// accept, and retries, which must get the outcome of their first attempt.
    pub(super) fn check_raw_space_for_request(
        &self,
        caller: &Caller,
        write_kind: WriteKind,
        len: u64,
    ) -> Result<(), OpError> {
        let Err(error) = self.check_raw_space(write_kind, len) else { return Ok(()) };
        let is_exempt =
            caller.account == AccountId::PROBE || recorded_outcome(&self.index.local_view(), caller)?.is_some();
        if is_exempt { Ok(()) } else { Err(error) }
    }
}

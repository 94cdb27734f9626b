//! Refuses writes for which a coded cell has no raw space.
//!
//! The check uses this node's index, which counts committed blobs only. An upload therefore repeats it for each chunk.
//! Concurrent uploads can exceed the budget, until the chunk store stops them at its reserve for shards.

use super::{Caller, NodeContext, OpError, context::replayed};
use bulkhead_cell_index::command::{CapacityDimension, Refusal};
use bulkhead_model::{AccountId, raw_space::WriteKind, refusal::Reason};

impl NodeContext {
    /// Checks that three copies of `len` bytes fit. Always succeeds in a replicated cell.
    ///
    /// # Errors
    /// [`Reason::CodingBehind`] if background work can free the space, and otherwise [`Refusal::CellFull`].
    pub fn check_raw_room(&self, kind: WriteKind, len: u64) -> Result<(), OpError> {
        let Some(budget) = self.raw_budget.filter(|_| len > 0) else { return Ok(()) };
        let view = self.index.local();
        let usage = view.raw_usage()?;
        if budget.admits(usage, kind, len) {
            return Ok(());
        }
        let used = view.cell_usage()?.occupied_bytes() + budget.replication_overhead(usage);
        let max = self.capacity.bytes;
        // An overwrite can succeed in a full cell, so it is worth retrying if its copies will fit later.
        if used.saturating_add(len) > max && !budget.admits(usage.settled(), kind, len) {
            return Err(Refusal::CellFull { what: CapacityDimension::Bytes, used, max }.into());
        }
        Err(OpError::Overloaded(Reason::CodingBehind))
    }

    /// The same for a request. A full cell accepts probes, and a retry must get the outcome of its first attempt.
    pub(super) fn admit_raw(&self, caller: &Caller, kind: WriteKind, len: u64) -> Result<(), OpError> {
        let Err(refusal) = self.check_raw_room(kind, len) else { return Ok(()) };
        let is_exempt = caller.account == AccountId::PROBE || replayed(&self.index.local(), caller)?.is_some();
        if is_exempt { Ok(()) } else { Err(refusal) }
    }
}

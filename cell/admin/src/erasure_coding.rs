//! Reports the progress of erasure coding from this node's local copy of the index.

use super::AdminState;
use bulkhead_cell_index::coding::{self, CodingQueue};
use bulkhead_model::{api::cell::ErasureCodingStats, erasure::ErasureScheme};
use bulkhead_raft_store::StoreError;

/// Returns the progress of erasure coding. Returns `None` if the cell does not use erasure coding, or if the index
/// cannot be read.
pub(super) fn stats(admin: &AdminState) -> Option<ErasureCodingStats> {
    let stats = read_stats(admin, admin.properties.erasure_scheme?);
    stats.inspect_err(|error| tracing::error!(%error, "the progress of erasure coding cannot be read")).ok()
}

fn read_stats(admin: &AdminState, scheme: ErasureScheme) -> Result<ErasureCodingStats, StoreError> {
    let view = admin.index.local_view();
    let usage = coding::usage(view.reader())?;
    let now = view.last_command_time()?.max(admin.env.clock.wall_time());
    let next_due_blob = CodingQueue::Waiting.list_page(view.reader(), CodingQueue::start_position(), 1)?.pop();
    let overdue_ms = next_due_blob.and_then(|(due_at, _)| now.0.checked_sub(due_at.0));

    Ok(ErasureCodingStats {
        scheme: scheme.name().to_owned(),
        too_small_to_code_bytes: usage.replicated_only.bytes,
        awaiting_coding_bytes: usage.waiting.bytes,
        copies_and_shards_bytes: usage.copies_and_shards.bytes,
        shards_only_bytes: usage.shards_only.bytes,
        raw_bytes: usage.raw_bytes(scheme),
        overdue_seconds: overdue_ms.map_or(0, |overdue| overdue / 1_000 + 1),
    })
}

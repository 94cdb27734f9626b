//! Reports the progress of erasure coding from this node's local copy of the index.

use super::Admin;
use bulkhead_cell_index::coding::{self, Queue};
use bulkhead_model::{api::cell::CodingStats, erasure::Scheme};
use bulkhead_raft_store::StoreError;

/// Returns the progress of erasure coding. Returns `None` if the cell does not use erasure coding, or if the index
/// cannot be read.
pub(super) fn stats(admin: &Admin) -> Option<CodingStats> {
    let stats = read_stats(admin, admin.identity.scheme?);
    stats.inspect_err(|error| tracing::error!(%error, "the progress of erasure coding cannot be read")).ok()
}

fn read_stats(admin: &Admin, scheme: Scheme) -> Result<CodingStats, StoreError> {
    let view = admin.index.local();
    let usage = coding::usage(view.reader())?;
    let now = view.time()?.max(admin.env.clock.wall());
    let first_waiting = Queue::Waiting.page(view.reader(), Queue::start(), 1)?.pop();
    let overdue_ms = first_waiting.and_then(|(due_at, _)| now.0.checked_sub(due_at.0));

    Ok(CodingStats {
        scheme: scheme.name().to_owned(),
        small_bytes: usage.small.bytes,
        waiting_bytes: usage.waiting.bytes,
        coded_bytes: usage.coded.bytes,
        shards_only_bytes: usage.shards_only.bytes,
        raw_bytes: usage.raw_bytes(scheme),
        overdue_seconds: overdue_ms.map_or(0, |overdue| overdue / 1_000 + 1),
    })
}

//! Reports the progress of erasure coding from this node's own state of the index.

use super::Admin;
use bulkhead_cell_index::coding::{self, Queue};
use bulkhead_model::{api::cell::CodingFigures, erasure::Scheme};
use bulkhead_replica::StoreError;

/// `None` in a replicated cell, and if the index cannot be read.
pub(super) fn figures(admin: &Admin) -> Option<CodingFigures> {
    let figures = read(admin, admin.identity.scheme?);
    figures.inspect_err(|error| tracing::error!(%error, "the progress of erasure coding cannot be read")).ok()
}

fn read(admin: &Admin, scheme: Scheme) -> Result<CodingFigures, StoreError> {
    let view = admin.index.local();
    let usage = coding::usage(view.reader())?;
    let now = view.time()?.max(admin.env.clock.wall());
    let first = Queue::Waiting.page(view.reader(), Queue::start(), 1)?.pop();
    let overdue_ms = first.and_then(|(due, _)| now.0.checked_sub(due.0));
    Ok(CodingFigures {
        scheme: scheme.name().to_owned(),
        small_bytes: usage.small.bytes,
        waiting_bytes: usage.waiting.bytes,
        coded_bytes: usage.coded.bytes,
        shards_only_bytes: usage.shards_only.bytes,
        raw_bytes: usage.raw_bytes(scheme),
        overdue_seconds: overdue_ms.map_or(0, |overdue| overdue / 1_000 + 1),
    })
}

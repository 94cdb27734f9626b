//! Counts the inline bodies (the data of small objects that is stored in the index), if the cell's blueprint limits
//! them.
//!
//! All replicas keep the same count from the cell's first command on, because builds that do not count cannot load a
//! blueprint with such a limit. This module rejects nothing. The nodes that handle uploads read the count, and store
//! further bodies as chunks once the limit is reached.

use super::transaction::Transaction;
use crate::keys::{inline, meta};
use bulkhead_raft_store::StoreError;

/// Updates the number and total size of the inline bodies. Must run after the last step of the command that adds or
/// deletes a body.
pub(super) fn update_usage(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if transaction.capacity.inline_bytes.is_none() {
        return Ok(());
    }

    let old_usage = transaction.get(&meta::inline_usage())?.unwrap_or_default();
    let mut usage = old_usage;
    for ((_, key), new_body) in transaction.pending_writes().filter(|((family, _), _)| *family == inline::FAMILY) {
        if let Some(new_body) = new_body {
            usage.bytes += new_body.len() as u64;
            usage.objects += 1;
        }
        if let Some(old_body) = transaction.get_raw_before_transaction(inline::FAMILY, key)? {
            usage.bytes = usage.bytes.saturating_sub(old_body.len() as u64);
            usage.objects = usage.objects.saturating_sub(1);
        }
    }

    if usage != old_usage {
        transaction.put(meta::inline_usage(), &usage);
    }
    Ok(())
}

//! Maintains the index of pending work: object versions that are not replicated yet, and queued messages that are not
//! delivered yet.
//!
//! The row of a version or message contains its own status, from which its index entry is derived after every command,
//! including imports. Moves, standbys and backups therefore only copy the rows, and need no special code for pending
//! work.

use super::{queues::totals::PendingQueueTotals, replicas, transaction::Transaction};
use crate::keys::{
    accounts, buckets, objects,
    row_types::{AccountTag, BucketTag, RowCategory},
    versions,
};
use bulkhead_raft_store::StoreError;

pub(super) fn update_pending_work_index(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut removed_entries = Vec::new();
    let mut added_entries = Vec::new();
    let mut totals = PendingQueueTotals::new(transaction);
    let mut has_used_replication = transaction.cell_state.has_used_replication;
    let mut has_notifications = false;

    for ((family, key), value) in transaction.pending_writes() {
        has_notifications |= *family == buckets::FAMILY && BucketTag::of(key) == Some(BucketTag::Notifications);
        let is_version = [objects::FAMILY, versions::FAMILY].contains(family);
        let is_queue_row = *family == accounts::FAMILY
            && AccountTag::of(key)
                .is_some_and(|row_type| row_type.is_queue_row() && row_type.belongs() != RowCategory::CellLocal);
        if !is_version && !is_queue_row {
            continue;
        }

        // The old value is read to remove its index entry. If the cell has never replicated a version, no version has
        // such an entry.
        let old_value = if is_queue_row || transaction.cell_state.has_used_replication {
            transaction.get_raw_before_transaction(*family, key)?
        } else {
            None
        };

        for (value, entries, is_added) in
            [(old_value.as_deref(), &mut removed_entries, false), (value.as_deref(), &mut added_entries, true)]
        {
            let Some(value) = value else { continue };
            let entry = if is_version {
                replicas::replication_queue_entry(*family, key, value)?
            } else {
                totals.apply_row(transaction, key, value, is_added)?
            };
            has_used_replication |= is_version && entry.is_some();
            entries.extend(entry);
        }
    }

    transaction.cell_state.has_used_replication = has_used_replication;
    totals.store(transaction);
    transaction.cell_state.queues.has_ever_been_used |= has_notifications;
    removed_entries.into_iter().for_each(|row| transaction.delete(row));
    added_entries.into_iter().for_each(|row| transaction.put(row, &()));
    Ok(())
}

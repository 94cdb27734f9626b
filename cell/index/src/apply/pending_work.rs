//! Maintains the secondary indexes of pending work: object versions that are not replicated yet, and queued messages
//! that are not delivered yet.
//!
//! The row of a version or message contains its own status, from which its entry in the secondary index is derived
//! after every command, including imports. Moves, standbys and backups therefore only copy the rows, and need no
//! special code for pending work.

use super::{queues::totals::QueueTotalsUpdate, replicas, transaction::Transaction};
use crate::keys::{
    accounts, buckets, objects,
    row_types::{AccountRowType, BucketRowType, RowCategory},
    versions,
};
use bulkhead_raft_store::StoreError;

pub(super) fn update_pending_work_index(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut removed_entries = Vec::new();
    let mut added_entries = Vec::new();
    let mut totals = QueueTotalsUpdate::new(transaction);
    let mut has_used_replication = transaction.cell_state.has_used_replication;
    let mut changes_notification_rules = false;

    for ((family, key), value) in transaction.pending_writes() {
        changes_notification_rules |=
            *family == buckets::FAMILY && BucketRowType::of(key) == Some(BucketRowType::Notifications);
        let is_version_row = [objects::FAMILY, versions::FAMILY].contains(family);
        let is_queue_row = *family == accounts::FAMILY
            && AccountRowType::of(key)
                .is_some_and(|row_type| row_type.is_queue_row() && row_type.category() != RowCategory::CellLocal);
        if !is_version_row && !is_queue_row {
            continue;
        }

        // The old value is read to remove its entry from the secondary index. If the cell has never replicated a
        // version, no version has such an entry.
        let old_value = if is_queue_row || transaction.cell_state.has_used_replication {
            transaction.get_raw_before_transaction(*family, key)?
        } else {
            None
        };

        for (value, entries, is_added) in
            [(old_value.as_deref(), &mut removed_entries, false), (value.as_deref(), &mut added_entries, true)]
        {
            let Some(value) = value else { continue };
            let entry = if is_version_row {
                replicas::replication_queue_entry(*family, key, value)?
            } else {
                totals.add_or_subtract_row(transaction, key, value, is_added)?
            };
            has_used_replication |= is_version_row && entry.is_some();
            entries.extend(entry);
        }
    }

    transaction.cell_state.has_used_replication = has_used_replication;
    totals.store(transaction);
    transaction.cell_state.queues.has_ever_been_used |= changes_notification_rules;
    removed_entries.into_iter().for_each(|row| transaction.delete(row));
    added_entries.into_iter().for_each(|row| transaction.put(row, &()));
    Ok(())
}

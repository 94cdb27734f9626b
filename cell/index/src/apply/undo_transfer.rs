//! Imports an account's undo log into the account's copy in this cell, and decides how far back the log reaches when
//! the copy is activated.

use super::{
    ApplyResult, blobs, bucket_history, import, moves, ref_counts, transaction::Transaction, undo, write::ObjectRef,
};
use crate::{
    bookkeeping::BlobState,
    command::{CapacityDimension, Rejection},
    format, keys,
    move_state::{CopyPosition, CopyScanProgress},
    record::{BucketId, Object},
    undo::{
        PreviousValue, UndoSize,
        transfer::{TransferredUndoRecord, UndoLogPage, UndoLogPosition, UndoLogTransfer},
    },
};
use bulkhead_model::{AccountId, Epoch, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::AccountPresence;
use std::collections::BTreeSet;

pub(super) fn run(transaction: &mut Transaction<'_>, account: AccountId, command: UndoLogTransfer) -> ApplyResult<()> {
    let presence = moves::move_state(transaction, account)?.presence;
    let position_row = keys::undo::log_position(account);
    match command {
        UndoLogTransfer::AdvanceTime => transaction.cell_state.last_applied_at = Timestamp(transaction.time().0 + 1),
        UndoLogTransfer::Import { copy_epoch, page }
            if presence == (AccountPresence::Copy { start_epoch: copy_epoch }) =>
        {
            import(transaction, account, *page)?
        }
        UndoLogTransfer::Import { .. } => return Err(Rejection::UnexpectedAccountState(presence).into()),
        UndoLogTransfer::Clear { expected_position } => {
            if matches!(presence, AccountPresence::Copy { .. }) && transaction.get(&position_row)? == expected_position
            {
                transaction.delete(position_row);
                undo::expire_records(transaction, account, Timestamp(u64::MAX), false)?;
            }
        }
        UndoLogTransfer::StorePosition(UndoLogPosition { last_record_key, fenced_source }) => {
            if fenced_source
                .is_some_and(|fenced_source| presence == AccountPresence::Fenced { epoch: fenced_source.epoch })
            {
                transaction.put(position_row, &UndoLogPosition { last_record_key, fenced_source: None });
            }
        }
    }

    Ok(())
}

/// Finishes the import when the copy is activated at `epoch`: deletes the import position, and returns whether the
/// imported log is complete.
///
/// The log is complete only if both the log and the rows were copied up to the point at which the source cell stopped
/// serving the account. After a forced failover or a restore from a backup, some changes have no undo records.
pub(super) fn finish_import(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    epoch: Epoch,
) -> Result<bool, StoreError> {
    let Some(UndoLogPosition { fenced_source, .. }) = transaction.get(&keys::undo::log_position(account))? else {
        return Ok(false);
    };
    transaction.delete(keys::undo::log_position(account));
    let CopyPosition { feed_position, scan } = moves::move_state(transaction, account)?.position;
    Ok(fenced_source.is_some_and(|fenced_source| {
        fenced_source.epoch.0 + 1 == epoch.0
            && scan == CopyScanProgress::Done
            && feed_position >= Some((fenced_source.feed_end, 0))
    }))
}

fn import(transaction: &mut Transaction<'_>, account: AccountId, page: UndoLogPage) -> ApplyResult<()> {
    let UndoLogPage { from, to, source_time, complete_since, shortened_at, records } = page;
    let decode = |record: TransferredUndoRecord| {
        let object = record.object().map(|object| format::decode(object)).transpose();
        object.map(|object| (record, object)).map_err(|_| Rejection::InvalidImport)
    };

    let records: Vec<(TransferredUndoRecord, Option<Object>)> =
        records.into_iter().map(decode).collect::<Result<_, _>>()?;
    let has_stale_records =
        from.is_none() && transaction.get(&keys::undo::log(account))?.is_some_and(|log| log.size.records > 0);
    if transaction.get(&keys::undo::log_position(account))? != from
        || has_stale_records
        || is_page_stale(transaction, account, &records)?
    {
        return Ok(());
    }

    // Wait until this cell's clock has caught up with the source's, so that new undo records sort after the imported
    // ones.
    if transaction.time() < source_time {
        return Err(Rejection::ClockBehind.into());
    }

    let log_size_before_import = transaction.cell_state.undo_logs.size;
    let oldest_time = records.first().map(|(record, _)| record.time);
    undo::update_log(transaction, account, |log| {
        log.complete_since = if from.is_some() { log.complete_since.max(complete_since) } else { complete_since };
        // Move `expired_up_to` back if necessary, because the scan for expired records starts there and would miss the
        // imported ones.
        log.expired_up_to = oldest_time.map_or(log.expired_up_to, |oldest_time| oldest_time.min(log.expired_up_to));
        log.shortened_at = shortened_at;
    })?;

    // The page may have been exported before some of its records were erased.
    for bucket in BTreeSet::from_iter(records.iter().map(|(record, _)| &record.bucket)) {
        bucket_history::start_sweep(transaction, account, bucket)?;
    }

    for (record, object) in records {
        if let Some(object) = object {
            add_references(transaction, account, &record, &object)?;
        }

        transaction.put(keys::undo::by_time(account, record.item(), record.time), &());
        transaction.put(
            keys::undo::previous_value(account, record.item(), record.time),
            &PreviousValue(record.previous_value.clone()),
        );
        undo::update_log_size(transaction, account, |size| size.records += 1)?;
    }

    transaction.put(keys::undo::log_position(account), &to);
    check_capacity(transaction, log_size_before_import)
}

/// Returns whether the copy has changed since the page was prepared: it already has one of the records, or has released
/// a blob that a record references.
fn is_page_stale(
    transaction: &Transaction<'_>,
    account: AccountId,
    records: &[(TransferredUndoRecord, Option<Object>)],
) -> ApplyResult<bool> {
    let mut new_blobs = BTreeSet::new();
    for (record, object) in records {
        if transaction.get(&keys::undo::by_time(account, record.item(), record.time))?.is_some() {
            return Ok(true);
        }

        for (blob, segment) in object.iter().flat_map(|object| ref_counts::blob_refs(&object.layout)) {
            if !record.reuses_existing_blobs {
                new_blobs.insert(blob);
            }

            let is_referenced = match segment {
                _ if new_blobs.contains(&blob) => true,
                Some(_) => matches!(transaction.get(&keys::blobs::row(blob))?, Some(BlobState::Referenced { .. })),
                None => {
                    transaction.get_raw_before_transaction(keys::inline::FAMILY, &keys::inline::key(blob))?.is_some()
                }
            };

            if !is_referenced {
                return Ok(true);
            }
        }
    }

    Ok(false)
}

fn add_references(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    record: &TransferredUndoRecord,
    object: &Object,
) -> ApplyResult<()> {
    let origin_blob_ids = object.encryption.as_ref().map(|encryption| &encryption.origin_blob_ids);
    let sources = import::source_blobs((&object.layout, object.len), object.manifest.as_deref(), origin_blob_ids)?;
    if record.reuses_existing_blobs {
        return Ok(ref_counts::add_imported_undo_references(transaction, account, object, true)?);
    }

    // If the bucket no longer exists, use the id 0, which no bucket has. The repair of chunks then finds the blob's
    // account in the blob's reference counts.
    let bucket = transaction.get(&keys::buckets::by_name(&record.bucket))?.filter(|bucket| bucket.owner == account);
    let object_ref = ObjectRef { bucket: bucket.map_or(BucketId(0), |bucket| bucket.id), key: &record.key };
    if origin_blob_ids.is_none() {
        blobs::store_content(transaction, object_ref, object, record.inline_body.clone())?;
        return Ok(ref_counts::add_imported_undo_references(transaction, account, object, false)?);
    }

    // Reuse the code that imports object rows. It adds the references that such a row would have, so release those
    // again after adding the undo record's references.
    for source in sources {
        import::add_reference(transaction, (account, object_ref), source, record.inline_body.clone())?;
    }

    ref_counts::add_imported_undo_references(transaction, account, object, true)?;
    Ok(blobs::drop_references(transaction, &object.layout)?)
}

/// Rejects the page if it makes the undo logs exceed the cell's capacity, which would force the cell to shorten its
/// logs. `log_size_before_import` is the size of all logs before the page was imported.
fn check_capacity(transaction: &Transaction<'_>, log_size_before_import: UndoSize) -> ApplyResult<()> {
    let usage = transaction.cell_state.usage;
    let log_size_after_import = transaction.cell_state.undo_logs.size;
    let bytes =
        if transaction.cell_format >= crate::format::V15 { transaction.cell_state.stored_bytes() } else { usage.bytes };
    for (dimension, usage, log_usage_before, log_usage_after, max) in [
        (
            CapacityDimension::Bytes,
            bytes,
            log_size_before_import.bytes,
            log_size_after_import.bytes,
            transaction.capacity.bytes,
        ),
        (
            CapacityDimension::Objects,
            usage.objects,
            log_size_before_import.records,
            log_size_after_import.records,
            transaction.capacity.objects,
        ),
    ] {
        if log_usage_after > log_usage_before && usage + log_usage_after > max {
            return Err(Rejection::CellFull { dimension, used: usage + log_usage_before, max }.into());
        }
    }

    Ok(())
}

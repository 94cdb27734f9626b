//! Imports an account's undo log into the account's copy in this cell, and decides how far back the log reaches when
//! the copy is activated.

use super::{ApplyResult, blobs, import, moves, ref_counts, transaction::Transaction, undo, write::ObjectRef};
use crate::{
    bookkeeping::BlobState,
    command::{CapacityDimension, Rejection},
    format, keys,
    move_state::{CopyPosition, ScanProgress},
    record::{BucketId, Object},
    undo::{
        PreviousValue, UndoSize,
        transfer::{LogPage, LogPosition, LogTransfer, MovedRecord},
    },
};
use bulkhead_model::{AccountId, Epoch, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::Presence;
use std::collections::BTreeSet;

pub(super) fn run(transaction: &mut Transaction<'_>, account: AccountId, command: LogTransfer) -> ApplyResult<()> {
    let presence = moves::move_state(transaction, account)?.presence;
    let row = keys::undo::position(account);
    match command {
        LogTransfer::AdvanceTime => transaction.cell.time = Timestamp(transaction.time().0 + 1),
        LogTransfer::Import { first_epoch, page } if presence == (Presence::Copy { start_epoch: first_epoch }) => {
            import(transaction, account, *page)?
        }
        LogTransfer::Import { .. } => return Err(Rejection::Presence(presence).into()),
        LogTransfer::Clear { expected_position } => {
            if matches!(presence, Presence::Copy { .. }) && transaction.get(&row)? == expected_position {
                transaction.delete(row);
                undo::expire_records(transaction, account, Timestamp(u64::MAX), false)?;
            }
        }
        LogTransfer::StorePosition(LogPosition { after, end }) => {
            if end.is_some_and(|end| presence == Presence::Fenced { epoch: end.epoch }) {
                transaction.put(row, &LogPosition { after, end: None });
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
pub(super) fn finish(transaction: &mut Transaction<'_>, account: AccountId, epoch: Epoch) -> Result<bool, StoreError> {
    let Some(LogPosition { end, .. }) = transaction.get(&keys::undo::position(account))? else { return Ok(false) };
    transaction.delete(keys::undo::position(account));
    let CopyPosition { feed, scan } = moves::move_state(transaction, account)?.position;
    Ok(end.is_some_and(|end| end.epoch.0 + 1 == epoch.0 && scan == ScanProgress::Done && feed >= Some((end.feed, 0))))
}

fn import(transaction: &mut Transaction<'_>, account: AccountId, page: LogPage) -> ApplyResult<()> {
    let LogPage { from, to, time, since, shortened_at, records } = page;
    let decode = |record: MovedRecord| {
        let object = record.object().map(|object| format::decode(object)).transpose();
        object.map(|object| (record, object)).map_err(|_| Rejection::InvalidImport)
    };

    let records: Vec<(MovedRecord, Option<Object>)> = records.into_iter().map(decode).collect::<Result<_, _>>()?;
    let has_stale_records =
        from.is_none() && transaction.get(&keys::undo::log(account))?.is_some_and(|log| log.size.records > 0);
    if transaction.get(&keys::undo::position(account))? != from
        || has_stale_records
        || is_stale(transaction, account, &records)?
    {
        return Ok(());
    }

    // Wait until this cell's clock has caught up with the source's, so that new undo records sort after the imported
    // ones.
    if transaction.time() < time {
        return Err(Rejection::ClockBehind.into());
    }

    let size_before = transaction.cell.undo.size;
    let oldest_time = records.first().map(|(record, _)| record.time);
    undo::update_log(transaction, account, |log| {
        log.since = if from.is_some() { log.since.max(since) } else { since };
        // Move `expired_up_to` back if necessary, because the scan for expired records starts there and would miss the
        // imported ones.
        log.expired_up_to = oldest_time.map_or(log.expired_up_to, |oldest_time| oldest_time.min(log.expired_up_to));
        log.shortened_at = shortened_at;
    })?;

    for (record, object) in records {
        if let Some(object) = object {
            add_references(transaction, account, &record, &object)?;
        }

        transaction.put(keys::undo::by_time(account, record.item(), record.time), &());
        transaction.put(
            keys::undo::previous_value(account, record.item(), record.time),
            &PreviousValue(record.before.clone()),
        );
        undo::update_size(transaction, account, |size| size.records += 1)?;
    }

    transaction.put(keys::undo::position(account), &to);
    check_capacity(transaction, size_before)
}

/// Returns whether the copy has changed since the page was prepared: it already has one of the records, or has released
/// a blob that a record references.
fn is_stale(
    transaction: &Transaction<'_>,
    account: AccountId,
    records: &[(MovedRecord, Option<Object>)],
) -> ApplyResult<bool> {
    let mut new_blobs = BTreeSet::new();
    for (record, object) in records {
        if transaction.get(&keys::undo::by_time(account, record.item(), record.time))?.is_some() {
            return Ok(true);
        }

        for (blob, segment) in object.iter().flat_map(|object| ref_counts::blobs(&object.layout)) {
            if !record.is_shared {
                new_blobs.insert(blob);
            }

            let is_referenced = match segment {
                _ if new_blobs.contains(&blob) => true,
                Some(_) => matches!(transaction.get(&keys::blobs::row(blob))?, Some(BlobState::Referenced { .. })),
                None => transaction.get_raw_before(keys::inline::FAMILY, &keys::inline::key(blob))?.is_some(),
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
    record: &MovedRecord,
    object: &Object,
) -> ApplyResult<()> {
    let origins = object.encryption.as_ref().map(|encryption| &encryption.origins);
    let sources = import::source_blobs((&object.layout, object.len), object.manifest.as_deref(), origins)?;
    if record.is_shared {
        return Ok(ref_counts::add_imported_undo_references(transaction, account, object, true)?);
    }

    // If the bucket no longer exists, use the id 0, which no bucket has. Repair then finds the blob's account in its
    // reference counts.
    let bucket = transaction.get(&keys::buckets::by_name(&record.bucket))?.filter(|bucket| bucket.owner == account);
    let object_ref = ObjectRef { bucket: bucket.map_or(BucketId(0), |bucket| bucket.id), key: &record.key };
    if origins.is_none() {
        blobs::store_content(transaction, object_ref, object, record.body.clone())?;
        return Ok(ref_counts::add_imported_undo_references(transaction, account, object, false)?);
    }

    // Reuse the import code for rows: add a row's references to the blobs, add the undo record's references, and then
    // release the row's.
    for source in sources {
        import::add_reference(transaction, (account, object_ref), source, record.body.clone())?;
    }

    ref_counts::add_imported_undo_references(transaction, account, object, true)?;
    Ok(blobs::release(transaction, &object.layout)?)
}

/// Rejects the page if it makes the undo logs exceed the cell's capacity, which would force the cell to shorten its
/// logs. `size_before` is the size of all logs before the page was imported.
fn check_capacity(transaction: &Transaction<'_>, size_before: UndoSize) -> ApplyResult<()> {
    let usage = transaction.cell.usage;
    let size_after = transaction.cell.undo.size;
    let bytes =
        if transaction.cell_format >= crate::format::V15 { transaction.cell.stored_bytes() } else { usage.bytes };
    for (dimension, usage, log_usage_before, log_usage_after, max) in [
        (CapacityDimension::Bytes, bytes, size_before.bytes, size_after.bytes, transaction.capacity.bytes),
        (
            CapacityDimension::Objects,
            usage.objects,
            size_before.records,
            size_after.records,
            transaction.capacity.objects,
        ),
    ] {
        if log_usage_after > log_usage_before && usage + log_usage_after > max {
            return Err(Rejection::CellFull { dimension, used: usage + log_usage_before, max }.into());
        }
    }

    Ok(())
}

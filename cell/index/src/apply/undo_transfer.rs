//! Imports the undo log of an account into its copy, and decides how far back the log reaches when the copy is activated.

use super::{Decision, blobs, draft::Draft, import, moves, shares, undo, write::At};
use crate::{
    bookkeeping::BlobState,
    command::{CapacityDimension, Refusal},
    format, keys,
    record::{BucketId, Object},
    residence::{Position, Scan},
    undo::{
        Before, UndoSize,
        transfer::{LogPage, LogPosition, LogTransfer, MovedRecord},
    },
};
use bulkhead_model::{AccountId, Epoch, Timestamp};
use bulkhead_moves::Presence;
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

pub(super) fn run(draft: &mut Draft<'_>, account: AccountId, command: LogTransfer) -> Decision<()> {
    let presence = moves::residence(draft, account)?.presence;
    let row = keys::undo::position(account);
    match command {
        LogTransfer::Advance => draft.cell.time = Timestamp(draft.time().0 + 1),
        LogTransfer::Import { began, page } if presence == (Presence::Copy { began }) => import(draft, account, *page)?,
        LogTransfer::Import { .. } => return Err(Refusal::Presence(presence).into()),
        LogTransfer::Clear { seen } => {
            if matches!(presence, Presence::Copy { .. }) && draft.get(&row)? == seen {
                draft.delete(row);
                undo::forget(draft, account, Timestamp(u64::MAX), false)?;
            }
        }
        LogTransfer::Keep(LogPosition { after, end }) => {
            if end.is_some_and(|end| presence == Presence::Fenced { epoch: end.epoch }) {
                draft.put(row, &LogPosition { after, end: None });
            }
        }
    }
    Ok(())
}

/// Deletes the position of a copy that is activated at `epoch`. Returns whether its log is complete.
///
/// That requires the log and the rows of the same fence. After a forced failover or a rewind from a backup, some changes have no records.
pub(super) fn finish(draft: &mut Draft<'_>, account: AccountId, epoch: Epoch) -> Result<bool, StoreError> {
    let Some(LogPosition { end, .. }) = draft.get(&keys::undo::position(account))? else { return Ok(false) };
    draft.delete(keys::undo::position(account));
    let Position { feed, scan } = moves::residence(draft, account)?.position;
    Ok(end.is_some_and(|end| end.epoch.0 + 1 == epoch.0 && scan == Scan::Done && feed >= Some((end.feed, 0))))
}

fn import(draft: &mut Draft<'_>, account: AccountId, page: LogPage) -> Decision<()> {
    let LogPage { from, to, time, since, shortened, records } = page;
    let decode = |record: MovedRecord| {
        let object = record.object().map(|object| format::decode(object)).transpose();
        object.map(|object| (record, object)).map_err(|_| Refusal::NotImported)
    };
    let records: Vec<(MovedRecord, Option<Object>)> = records.into_iter().map(decode).collect::<Result<_, _>>()?;
    let has_leftovers = from.is_none() && draft.get(&keys::undo::log(account))?.is_some_and(|log| log.size.records > 0);
    if draft.get(&keys::undo::position(account))? != from || has_leftovers || is_stale(draft, account, &records)? {
        return Ok(());
    }
    // Later changes in this cell must get later times than the imported records.
    if draft.time() < time {
        return Err(Refusal::ClockBehind.into());
    }
    let size = draft.cell.undo.size;
    let oldest = records.first().map(|(record, _)| record.time);
    undo::change_log(draft, account, |log| {
        log.since = if from.is_some() { log.since.max(since) } else { since };
        // The search for old records begins at `forgotten`.
        log.forgotten = oldest.map_or(log.forgotten, |oldest| oldest.min(log.forgotten));
        log.shortened = shortened;
    })?;
    for (record, object) in records {
        if let Some(object) = object {
            reference(draft, account, &record, &object)?;
        }
        draft.put(keys::undo::by_time(account, record.item(), record.time), &());
        draft.put(keys::undo::before(account, record.item(), record.time), &Before(record.before.clone()));
        undo::resize(draft, account, |size| size.records += 1)?;
    }
    draft.put(keys::undo::position(account), &to);
    within_capacity(draft, size)
}

/// Whether the copy has changed since the page was translated: it has one of the records, or has released a blob that a record is to share.
fn is_stale(draft: &Draft<'_>, account: AccountId, records: &[(MovedRecord, Option<Object>)]) -> Decision<bool> {
    let mut new = BTreeSet::new();
    for (record, object) in records {
        if draft.get(&keys::undo::by_time(account, record.item(), record.time))?.is_some() {
            return Ok(true);
        }
        for (blob, segment) in object.iter().flat_map(|object| shares::blobs(&object.layout)) {
            if !record.is_shared {
                new.insert(blob);
            }
            let is_referenced = match segment {
                _ if new.contains(&blob) => true,
                Some(_) => matches!(draft.get(&keys::blobs::row(blob))?, Some(BlobState::Named { .. })),
                None => draft.stored(keys::inline::FAMILY, &keys::inline::key(blob))?.is_some(),
            };
            if !is_referenced {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn reference(draft: &mut Draft<'_>, account: AccountId, record: &MovedRecord, object: &Object) -> Decision<()> {
    let origins = object.encryption.as_ref().map(|encryption| &encryption.origins);
    let sources = import::sources((&object.layout, object.len), object.manifest.as_deref(), origins)?;
    if record.is_shared {
        return Ok(shares::add_imported_record(draft, account, object, true)?);
    }
    // No bucket has the id 0. Repair finds the account of such a blob in its shares.
    let bucket = draft.get(&keys::buckets::by_name(&record.bucket))?.filter(|bucket| bucket.owner == account);
    let at = At { bucket: bucket.map_or(BucketId(0), |bucket| bucket.id), key: &record.key };
    if origins.is_none() {
        blobs::keep(draft, at, object, record.body.clone())?;
        return Ok(shares::add_imported_record(draft, account, object, false)?);
    }
    // The object is referenced like a row, which then hands its references to the record.
    for source in sources {
        import::reference(draft, (account, at), source, record.body.clone())?;
    }
    shares::add_imported_record(draft, account, object, true)?;
    Ok(blobs::release(draft, &object.layout)?)
}

/// Refuses growth beyond the cell's capacity, which the cell would otherwise undo by shortening logs. `before` is the size of all logs before the page.
fn within_capacity(draft: &Draft<'_>, before: UndoSize) -> Decision<()> {
    let usage = draft.cell.usage;
    let after = draft.cell.undo.size;
    let bytes = if draft.cell_format >= crate::format::V15 { draft.cell.stored_bytes() } else { usage.bytes };
    for (what, usage, before, after, max) in [
        (CapacityDimension::Bytes, bytes, before.bytes, after.bytes, draft.capacity.bytes),
        (CapacityDimension::Objects, usage.objects, before.records, after.records, draft.capacity.objects),
    ] {
        if after > before && usage + after > max {
            return Err(Refusal::CellFull { what, used: usage + before, max }.into());
        }
    }
    Ok(())
}

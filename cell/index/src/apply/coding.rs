//! Moves blobs through the phases of [erasure coding](crate::coding), and maintains its queues and totals. A blob first
//! waits with only its full copies, then has both copies and shards, and finally has only shards. A *segment* is a
//! blob's id together with its length and chunk size.
//!
//! This code needs no check of the cell's data format. Older builds cannot load a blueprint that enables erasure
//! coding, so every Raft replica of such a cell has had this code since the cell's first command.

use super::{ApplyResult, transaction::Transaction};
use crate::{
    account_scan,
    bookkeeping::BlobState,
    coding::{self, CodedBlob, CodingCommand, CodingPhase, CodingQueue, ErasureCodingDueTime, ErasureCodingUsage},
    command::CommandResponse,
    format,
    keys::{self, coding::queue_entry},
    record::{BlobId, Layout, Object, Segment, Usage},
};
use bulkhead_cell_limits::REDATED_ROWS_PER_COMMAND;
use bulkhead_model::{
    Timestamp,
    erasure::{ErasureConfig, ErasureScheme},
};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

pub(super) fn run(transaction: &mut Transaction<'_>, command: CodingCommand) -> ApplyResult {
    let Some(ErasureConfig { scheme, .. }) = transaction.erasure else { return Ok(CommandResponse::Ok) };
    match command {
        CodingCommand::MarkCoded(blobs) => {
            blobs.into_iter().try_for_each(|blob| mark_coded(transaction, scheme, blob))?
        }
        CodingCommand::MarkCopiesFreeable(blobs) => {
            blobs.into_iter().try_for_each(|blob| mark_copies_freeable(transaction, blob))?
        }
        CodingCommand::Dequeue(positions) => positions
            .into_iter()
            .for_each(|position| transaction.delete(queue_entry(CodingQueue::CopiesToFree, position))),
    }

    Ok(CommandResponse::Ok)
}

fn mark_coded(transaction: &mut Transaction<'_>, scheme: ErasureScheme, blob: BlobId) -> Result<(), StoreError> {
    // Skip a blob that is no longer waiting, because it was released (lost its last reference) while it was being
    // coded. Its shards are then garbage.
    let Some(segment) = take_from_waiting_queue(transaction, blob)? else { return Ok(()) };
    let Segment { len, chunk_bytes, .. } = segment;
    let phase_started_at = transaction.time();
    transaction.put(
        keys::coding::coded_blob(blob),
        &CodedBlob { scheme, len, chunk_bytes, phase: CodingPhase::CopiesAndShards, phase_started_at },
    );
    transaction.put(queue_entry(CodingQueue::CopiesAndShards, (phase_started_at, blob)), &segment);
    update_coding_totals(transaction, |usage| {
        subtract_blob(&mut usage.waiting, len);
        add_blob(&mut usage.copies_and_shards, len);
    })
}

fn mark_copies_freeable(transaction: &mut Transaction<'_>, blob: BlobId) -> Result<(), StoreError> {
    let Some(coded_blob) = transaction.get(&keys::coding::coded_blob(blob))? else { return Ok(()) };
    let queue_row = queue_entry(CodingQueue::CopiesAndShards, (coded_blob.phase_started_at, blob));
    let phase_started_at = transaction.time();
    let Some(segment) = transaction.get(&queue_row)? else { return Ok(()) };
    transaction.delete(queue_row);
    transaction.put(
        keys::coding::coded_blob(blob),
        &CodedBlob { phase: CodingPhase::ShardsOnly, phase_started_at, ..coded_blob },
    );
    transaction.put(queue_entry(CodingQueue::CopiesToFree, (phase_started_at, blob)), &segment);
    update_coding_totals(transaction, |usage| {
        subtract_blob(&mut usage.copies_and_shards, coded_blob.len);
        add_blob(&mut usage.shards_only, coded_blob.len);
    })
}

/// Derives the erasure coding queues and totals from the rows that a command has changed, so that individual commands
/// need not maintain them. Must run after the last step that references or releases a blob.
pub(super) fn track_changes(
    transaction: &mut Transaction<'_>,
    erasure_config: Option<ErasureConfig>,
) -> Result<(), StoreError> {
    let Some(erasure_config) = erasure_config else { return Ok(()) };
    for key in changed_keys(transaction, keys::blobs::FAMILY) {
        let blob = keys::blobs::parse_id(&key)?;
        let row = keys::blobs::row(blob);
        match (
            referenced_segment(blob, row.get(transaction.view_before_command())?),
            referenced_segment(blob, transaction.get(&row)?),
        ) {
            (None, Some(segment)) => track_new_blob(transaction, erasure_config, segment)?,
            (Some(segment), None) => track_released_blob(transaction, segment)?,
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    for key in changed_keys(transaction, keys::garbage::FAMILY) {
        let (released_at, blob) = keys::garbage::parse_key(&key)?;
        track_garbage(transaction, released_at, blob)?;
    }
    blobs_to_code_immediately(transaction)?.into_iter().try_for_each(|blob| schedule_coding_now(transaction, blob))
}

fn changed_keys(transaction: &Transaction<'_>, family: StateColumnFamily) -> Vec<Vec<u8>> {
    transaction
        .pending_writes()
        .filter(|((row_family, _), _)| *row_family == family)
        .map(|((_, key), _)| key.clone())
        .collect()
}

fn referenced_segment(blob: BlobId, state: Option<BlobState>) -> Option<Segment> {
    match state? {
        BlobState::Referenced { len, chunk_bytes, .. } => Some(Segment { blob, len, chunk_bytes }),
        BlobState::Released { .. } => None,
    }
}

fn track_new_blob(
    transaction: &mut Transaction<'_>,
    erasure_config: ErasureConfig,
    segment: Segment,
) -> Result<(), StoreError> {
    if segment.len < erasure_config.blob_bytes_min {
        return update_coding_totals(transaction, |usage| add_blob(&mut usage.replicated_only, segment.len));
    }
    let due_at = due_time_of_new_blob(transaction, erasure_config);
    add_to_waiting_queue(transaction, segment, due_at);
    update_coding_totals(transaction, |usage| add_blob(&mut usage.waiting, segment.len))
}

fn due_time_of_new_blob(transaction: &Transaction<'_>, erasure_config: ErasureConfig) -> Timestamp {
    Timestamp(transaction.time().0.saturating_add(erasure_config.coding_delay_seconds.saturating_mul(1_000)))
}

/// Restarts the wait of some blobs that joined a queue in the future. Returns whether it has found any.
pub(super) fn redate_queues(transaction: &mut Transaction<'_>) -> Result<bool, StoreError> {
    let Some(erasure_config) = transaction.erasure else { return Ok(false) };
    let now = transaction.time();
    for (queue, latest_time) in [
        (CodingQueue::Waiting, due_time_of_new_blob(transaction, erasure_config)),
        (CodingQueue::CopiesAndShards, now),
        (CodingQueue::CopiesToFree, now),
    ] {
        let from = (Timestamp(latest_time.0.saturating_add(1)), 0.into());
        let entries = queue.list_page(transaction.view_before_command(), from, REDATED_ROWS_PER_COMMAND)?;
        for (time, segment) in &entries {
            let blob = segment.blob;
            transaction.delete(queue_entry(queue, (*time, blob)));
            transaction.put(queue_entry(queue, (latest_time, blob)), segment);
            if queue == CodingQueue::Waiting {
                transaction.put(keys::coding::due_time(blob), &ErasureCodingDueTime(latest_time));
            } else if let Some(coded_blob) = transaction.get(&keys::coding::coded_blob(blob))? {
                transaction.put(keys::coding::coded_blob(blob), &CodedBlob { phase_started_at: now, ..coded_blob });
            }
        }
        if !entries.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn track_released_blob(
    transaction: &mut Transaction<'_>,
    Segment { blob, len, .. }: Segment,
) -> Result<(), StoreError> {
    if take_from_waiting_queue(transaction, blob)?.is_some() {
        return update_coding_totals(transaction, |usage| subtract_blob(&mut usage.waiting, len));
    }

    match transaction.get(&keys::coding::coded_blob(blob))? {
        None => update_coding_totals(transaction, |usage| subtract_blob(&mut usage.replicated_only, len)),
        Some(CodedBlob { phase: CodingPhase::CopiesAndShards, phase_started_at, .. }) => {
            transaction.delete(queue_entry(CodingQueue::CopiesAndShards, (phase_started_at, blob)));
            update_coding_totals(transaction, |usage| subtract_blob(&mut usage.copies_and_shards, len))
        }
        Some(CodedBlob { phase: CodingPhase::ShardsOnly, .. }) => {
            update_coding_totals(transaction, |usage| subtract_blob(&mut usage.shards_only, len))
        }
    }
}

/// Updates the total size of garbage if this command has added or deleted the garbage row of a released blob. The size
/// that is subtracted on deletion equals the size that was added, because a blob's coding phase cannot change after it
/// is released.
fn track_garbage(transaction: &mut Transaction<'_>, released_at: Timestamp, blob: BlobId) -> Result<(), StoreError> {
    let row = keys::garbage::row(released_at, blob);
    let coded_blob = transaction.get(&keys::coding::coded_blob(blob))?;
    let old_segment = row.get(transaction.view_before_command())?;
    let new_segment = transaction.get(&row)?;
    if coded_blob.is_some() && transaction.get(&keys::blobs::row(blob))?.is_none() {
        transaction.delete(keys::coding::coded_blob(blob));
    }

    let bytes_on_disk =
        |segment: Option<Segment>| segment.map_or(0, |segment| coding::raw_bytes(segment.len, coded_blob));
    update_coding_totals(transaction, |usage| {
        usage.garbage_raw_bytes =
            (usage.garbage_raw_bytes + bytes_on_disk(new_segment)).saturating_sub(bytes_on_disk(old_segment))
    })
}

/// Returns the blobs of the object versions that this command writes, if their storage class is erasure-coded without
/// delay.
fn blobs_to_code_immediately(transaction: &Transaction<'_>) -> Result<Vec<BlobId>, StoreError> {
    let mut blobs = Vec::new();
    for ((family, key), value) in transaction.pending_writes() {
        if let Some(value) = value
            && account_scan::is_object_row(*family, key)?
            && format::decode_storage_class(value)?.is_erasure_coded_immediately()
            && let Layout::Segments(segments) = format::decode::<Object>(value)?.layout
        {
            blobs.extend(segments.iter().map(|segment| segment.blob));
        }
    }

    Ok(blobs)
}

fn schedule_coding_now(transaction: &mut Transaction<'_>, blob: BlobId) -> Result<(), StoreError> {
    let now = transaction.time();
    if transaction.get(&keys::coding::due_time(blob))?.is_some_and(|ErasureCodingDueTime(due_at)| due_at > now)
        && let Some(segment) = take_from_waiting_queue(transaction, blob)?
    {
        add_to_waiting_queue(transaction, segment, now);
    }
    Ok(())
}

fn add_to_waiting_queue(transaction: &mut Transaction<'_>, segment: Segment, due_at: Timestamp) {
    transaction.put(keys::coding::due_time(segment.blob), &ErasureCodingDueTime(due_at));
    transaction.put(queue_entry(CodingQueue::Waiting, (due_at, segment.blob)), &segment);
}

/// Removes a blob from [`CodingQueue::Waiting`], if it is in that queue.
fn take_from_waiting_queue(transaction: &mut Transaction<'_>, blob: BlobId) -> Result<Option<Segment>, StoreError> {
    let Some(ErasureCodingDueTime(due_at)) = transaction.get(&keys::coding::due_time(blob))? else { return Ok(None) };
    let row = queue_entry(CodingQueue::Waiting, (due_at, blob));
    let segment = transaction.get(&row)?;
    transaction.delete(row);
    transaction.delete(keys::coding::due_time(blob));
    Ok(segment)
}

fn update_coding_totals(
    transaction: &mut Transaction<'_>,
    change: impl FnOnce(&mut ErasureCodingUsage),
) -> Result<(), StoreError> {
    let mut usage = transaction.get(&keys::coding::usage())?.unwrap_or_default();
    change(&mut usage);
    transaction.put(keys::coding::usage(), &usage);
    Ok(())
}

fn add_blob(usage: &mut Usage, len: u64) {
    *usage = Usage { bytes: usage.bytes + len, objects: usage.objects + 1 };
}

fn subtract_blob(usage: &mut Usage, len: u64) {
    *usage = Usage { bytes: usage.bytes.saturating_sub(len), objects: usage.objects.saturating_sub(1) };
}

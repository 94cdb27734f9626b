//! Moves blobs through the phases of [erasure coding](crate::coding), and maintains its queues and totals.
//!
//! Older builds cannot open a blueprint with erasure coding, so all replicas do this from the cell's first command on.

use super::{Decision, draft::Draft};
use crate::{
    bookkeeping::BlobState,
    coding::{self, CodedBlob, CodingCommand, CodingUsage, Due, Phase, Queue},
    command::Done,
    copy, format,
    keys::{self, coding::entry},
    record::{BlobId, Layout, Object, Segment, Usage},
};
use bulkhead_model::{
    Timestamp,
    erasure::{Erasure, Scheme},
};
use bulkhead_replica::{Family, StoreError};

pub(super) fn run(draft: &mut Draft<'_>, command: CodingCommand) -> Decision {
    let Some(Erasure { scheme, .. }) = draft.erasure else { return Ok(Done::Ok) };
    match command {
        CodingCommand::MarkCoded(blobs) => blobs.into_iter().try_for_each(|blob| mark_coded(draft, scheme, blob))?,
        CodingCommand::DropCopies(blobs) => blobs.into_iter().try_for_each(|blob| drop_copies(draft, blob))?,
        CodingCommand::Dequeue(entries) => entries.into_iter().for_each(|at| draft.delete(entry(Queue::Dropped, at))),
    }
    Ok(Done::Ok)
}

fn mark_coded(draft: &mut Draft<'_>, scheme: Scheme, blob: BlobId) -> Result<(), StoreError> {
    // A blob that was released while it was being coded has left the queue. Its shards are garbage.
    let Some(segment) = take_waiting(draft, blob)? else { return Ok(()) };
    let Segment { len, chunk_bytes, .. } = segment;
    let since = draft.time();
    draft.put(keys::coding::blob(blob), &CodedBlob { scheme, len, chunk_bytes, phase: Phase::Coded, since });
    draft.put(entry(Queue::Coded, (since, blob)), &segment);
    count(draft, |usage| {
        subtract(&mut usage.waiting, len);
        add(&mut usage.coded, len);
    })
}

fn drop_copies(draft: &mut Draft<'_>, blob: BlobId) -> Result<(), StoreError> {
    let Some(coded) = draft.get(&keys::coding::blob(blob))? else { return Ok(()) };
    let queued = entry(Queue::Coded, (coded.since, blob));
    let since = draft.time();
    let Some(segment) = draft.get(&queued)? else { return Ok(()) };
    draft.delete(queued);
    draft.put(keys::coding::blob(blob), &CodedBlob { phase: Phase::ShardsOnly, since, ..coded });
    draft.put(entry(Queue::Dropped, (since, blob)), &segment);
    count(draft, |usage| {
        subtract(&mut usage.coded, coded.len);
        add(&mut usage.shards_only, coded.len);
    })
}

/// Derives the queues and totals from the rows that a command changes, so that no other command needs code for them.
/// Runs after the last step that references or releases a blob.
pub(super) fn track(draft: &mut Draft<'_>, erasure: Option<Erasure>) -> Result<(), StoreError> {
    let Some(erasure) = erasure else { return Ok(()) };
    for key in changed(draft, keys::blobs::FAMILY) {
        let blob = keys::blobs::blob(&key)?;
        let row = keys::blobs::row(blob);
        match (referenced(blob, row.get(draft.view())?), referenced(blob, draft.get(&row)?)) {
            (None, Some(segment)) => admit(draft, erasure, segment)?,
            (Some(segment), None) => release(draft, segment)?,
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
    for key in changed(draft, keys::garbage::FAMILY) {
        let (released, blob) = keys::garbage::released(&key)?;
        track_garbage(draft, released, blob)?;
    }
    coded_at_once(draft)?.into_iter().try_for_each(|blob| expedite(draft, blob))
}

fn changed(draft: &Draft<'_>, family: Family) -> Vec<Vec<u8>> {
    draft.writes().filter(|((of, _), _)| *of == family).map(|((_, key), _)| key.clone()).collect()
}

fn referenced(blob: BlobId, state: Option<BlobState>) -> Option<Segment> {
    match state? {
        BlobState::Named { len, chunk_bytes, .. } => Some(Segment { blob, len, chunk_bytes }),
        BlobState::Released { .. } => None,
    }
}

fn admit(draft: &mut Draft<'_>, erasure: Erasure, segment: Segment) -> Result<(), StoreError> {
    if segment.len < erasure.blob_bytes_min {
        return count(draft, |usage| add(&mut usage.small, segment.len));
    }
    let due = Timestamp(draft.time().0.saturating_add(erasure.after_seconds.saturating_mul(1_000)));
    put_waiting(draft, segment, due);
    count(draft, |usage| add(&mut usage.waiting, segment.len))
}

fn release(draft: &mut Draft<'_>, Segment { blob, len, .. }: Segment) -> Result<(), StoreError> {
    if take_waiting(draft, blob)?.is_some() {
        return count(draft, |usage| subtract(&mut usage.waiting, len));
    }
    match draft.get(&keys::coding::blob(blob))? {
        None => count(draft, |usage| subtract(&mut usage.small, len)),
        Some(CodedBlob { phase: Phase::Coded, since, .. }) => {
            draft.delete(entry(Queue::Coded, (since, blob)));
            count(draft, |usage| subtract(&mut usage.coded, len))
        }
        Some(CodedBlob { phase: Phase::ShardsOnly, .. }) => count(draft, |usage| subtract(&mut usage.shards_only, len)),
    }
}

/// Counts a garbage row that is new or has expired. The blob's phase cannot change in between.
fn track_garbage(draft: &mut Draft<'_>, released: Timestamp, blob: BlobId) -> Result<(), StoreError> {
    let row = keys::garbage::row(released, blob);
    let coded = draft.get(&keys::coding::blob(blob))?;
    let before = row.get(draft.view())?;
    let after = draft.get(&row)?;
    if coded.is_some() && draft.get(&keys::blobs::row(blob))?.is_none() {
        draft.delete(keys::coding::blob(blob));
    }
    let raw = |segment: Option<Segment>| segment.map_or(0, |segment| coding::raw_bytes(segment.len, coded));
    count(draft, |usage| usage.garbage_raw_bytes = (usage.garbage_raw_bytes + raw(after)).saturating_sub(raw(before)))
}

/// The blobs of the versions that this command writes with a storage class that is coded without delay.
fn coded_at_once(draft: &Draft<'_>) -> Result<Vec<BlobId>, StoreError> {
    let mut blobs = Vec::new();
    for ((family, key), value) in draft.writes() {
        if let Some(value) = value
            && copy::is_object(*family, key)?
            && format::class_of(value)?.is_coded_at_once()
            && let Layout::Segments(segments) = format::decode::<Object>(value)?.layout
        {
            blobs.extend(segments.iter().map(|segment| segment.blob));
        }
    }
    Ok(blobs)
}

fn expedite(draft: &mut Draft<'_>, blob: BlobId) -> Result<(), StoreError> {
    let now = draft.time();
    if draft.get(&keys::coding::due(blob))?.is_some_and(|Due(due)| due > now)
        && let Some(segment) = take_waiting(draft, blob)?
    {
        put_waiting(draft, segment, now);
    }
    Ok(())
}

fn put_waiting(draft: &mut Draft<'_>, segment: Segment, due: Timestamp) {
    draft.put(keys::coding::due(segment.blob), &Due(due));
    draft.put(entry(Queue::Waiting, (due, segment.blob)), &segment);
}

/// Removes a blob from [`Queue::Waiting`], if it is there.
fn take_waiting(draft: &mut Draft<'_>, blob: BlobId) -> Result<Option<Segment>, StoreError> {
    let Some(Due(due)) = draft.get(&keys::coding::due(blob))? else { return Ok(None) };
    let row = entry(Queue::Waiting, (due, blob));
    let segment = draft.get(&row)?;
    draft.delete(row);
    draft.delete(keys::coding::due(blob));
    Ok(segment)
}

fn count(draft: &mut Draft<'_>, change: impl FnOnce(&mut CodingUsage)) -> Result<(), StoreError> {
    let mut usage = draft.get(&keys::coding::usage())?.unwrap_or_default();
    change(&mut usage);
    draft.put(keys::coding::usage(), &usage);
    Ok(())
}

fn add(usage: &mut Usage, len: u64) {
    *usage = Usage { bytes: usage.bytes + len, objects: usage.objects + 1 };
}

fn subtract(usage: &mut Usage, len: u64) {
    *usage = Usage { bytes: usage.bytes.saturating_sub(len), objects: usage.objects.saturating_sub(1) };
}

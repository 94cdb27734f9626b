//! Verifies the erasure coding queues and totals in tests by recounting the rows.

use super::consistency::rows;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    coding::{self, CodedBlob, CodingPhase, CodingQueue, ErasureCodingDueTime, ErasureCodingUsage},
    format::Record,
    keys,
    record::{BlobId, Segment},
};
use bulkhead_raft_store::{StateColumnFamily, StateReader};
use std::collections::BTreeMap;

/// Panics unless the queues and totals agree with the states of the blobs.
pub(super) fn check_consistency(store: &dyn StateReader) {
    let Some(stored_usage) = keys::coding::usage().get(store).expect("in-memory read") else { return };
    let mut coded_blobs =
        rows_by_blob::<CodedBlob>(store, keys::mixed_records::MIXED_RECORDS_FAMILY, &keys::coding::BLOB_PREFIX);
    let mut due_times = rows_by_blob::<ErasureCodingDueTime>(
        store,
        keys::mixed_records::MIXED_RECORDS_FAMILY,
        &keys::coding::DUE_TIME_PREFIX,
    );
    let queue_entries =
        |queue: CodingQueue| queue.list_page(store, CodingQueue::start_position(), usize::MAX).expect("in-memory read");
    for (_, Segment { blob, .. }) in queue_entries(CodingQueue::CopiesToFree) {
        assert!(
            coded_blobs.get(&blob).is_none_or(|row| row.phase == CodingPhase::ShardsOnly),
            "{blob:?} is queued to have its copies freed, but still needs them"
        );
    }

    let mut recounted_usage = ErasureCodingUsage::default();
    let mut waiting_blobs = Vec::new();
    let mut with_copies_and_shards = Vec::new();
    for (_, Segment { blob, len, .. }) in rows::<Segment>(store, keys::garbage::FAMILY, &[]) {
        recounted_usage.garbage_raw_bytes += coding::raw_bytes(len, coded_blobs.remove(&blob));
    }

    for (blob, state) in rows_by_blob::<BlobState>(store, keys::blobs::FAMILY, &[]) {
        let BlobState::Referenced { len, chunk_bytes, .. } = state else { continue };
        let segment = Segment { blob, len, chunk_bytes };
        let row = coded_blobs.remove(&blob);
        assert!(row.is_none_or(|row| (row.len, row.chunk_bytes) == (len, chunk_bytes)), "the lengths of {blob:?}");

        let usage = match (due_times.remove(&blob), row) {
            (None, None) => &mut recounted_usage.replicated_only,
            (Some(ErasureCodingDueTime(due_at)), None) => {
                waiting_blobs.push((due_at, segment));
                &mut recounted_usage.waiting
            }
            (None, Some(CodedBlob { phase: CodingPhase::CopiesAndShards, phase_started_at: coded_at, .. })) => {
                with_copies_and_shards.push((coded_at, segment));
                &mut recounted_usage.copies_and_shards
            }
            (None, Some(CodedBlob { phase: CodingPhase::ShardsOnly, .. })) => &mut recounted_usage.shards_only,
            (Some(_), Some(_)) => panic!("{blob:?} is coded and still queued"),
        };

        usage.bytes += len;
        usage.objects += 1;
    }

    assert!(
        coded_blobs.is_empty() && due_times.is_empty(),
        "coding rows of deleted blobs: {coded_blobs:?}, {due_times:?}"
    );

    assert_eq!(stored_usage, recounted_usage, "the totals of erasure coding");
    for (queue, mut expected) in
        [(CodingQueue::Waiting, waiting_blobs), (CodingQueue::CopiesAndShards, with_copies_and_shards)]
    {
        expected.sort_by_key(|(time, segment)| (*time, segment.blob));
        assert_eq!(queue_entries(queue), expected, "the coding queue {queue:?}");
    }
}

fn rows_by_blob<T: Record>(store: &dyn StateReader, family: StateColumnFamily, prefix: &[u8]) -> BTreeMap<BlobId, T> {
    let entries = rows::<T>(store, family, prefix).into_iter();
    entries.map(|(key, value)| (keys::blobs::parse_id(&key).expect("stored keys can be parsed"), value)).collect()
}

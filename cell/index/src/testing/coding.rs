//! Recounts the rows of erasure coding.

use super::audit::rows;
use crate::{
    bookkeeping::BlobState,
    coding::{self, CodedBlob, CodingUsage, Due, Phase, Queue},
    format::Record,
    keys,
    record::{BlobId, Segment},
};
use bulkhead_replica::{Family, Reader};
use std::collections::BTreeMap;

/// Panics unless the queues and totals agree with the states of the blobs.
pub(super) fn compare(store: &dyn Reader) {
    let Some(stored) = keys::coding::usage().get(store).expect("memory") else { return };
    let mut coded = by_blob::<CodedBlob>(store, keys::replays::FAMILY, &keys::coding::BLOBS);
    let mut due = by_blob::<Due>(store, keys::replays::FAMILY, &keys::coding::DUE);
    let entries = |queue: Queue| queue.page(store, Queue::start(), usize::MAX).expect("memory");
    for (_, Segment { blob, .. }) in entries(Queue::Dropped) {
        assert!(coded.get(&blob).is_none_or(|row| row.phase == Phase::ShardsOnly), "{blob:?} needs its copies");
    }
    let mut counted = CodingUsage::default();
    let mut waiting = Vec::new();
    let mut with_both = Vec::new();
    for (_, Segment { blob, len, .. }) in rows::<Segment>(store, keys::garbage::FAMILY, &[]) {
        counted.garbage_raw_bytes += coding::raw_bytes(len, coded.remove(&blob));
    }
    for (blob, state) in by_blob::<BlobState>(store, keys::blobs::FAMILY, &[]) {
        let BlobState::Named { len, chunk_bytes, .. } = state else { continue };
        let segment = Segment { blob, len, chunk_bytes };
        let row = coded.remove(&blob);
        assert!(row.is_none_or(|row| (row.len, row.chunk_bytes) == (len, chunk_bytes)), "the lengths of {blob:?}");
        let usage = match (due.remove(&blob), row) {
            (None, None) => &mut counted.small,
            (Some(Due(due)), None) => {
                waiting.push((due, segment));
                &mut counted.waiting
            }
            (None, Some(CodedBlob { phase: Phase::Coded, since, .. })) => {
                with_both.push((since, segment));
                &mut counted.coded
            }
            (None, Some(CodedBlob { phase: Phase::ShardsOnly, .. })) => &mut counted.shards_only,
            (Some(_), Some(_)) => panic!("{blob:?} is coded and still queued"),
        };
        usage.bytes += len;
        usage.objects += 1;
    }
    assert!(coded.is_empty() && due.is_empty(), "coding rows of deleted blobs: {coded:?}, {due:?}");
    assert_eq!(stored, counted, "the totals of erasure coding");
    for (queue, mut expected) in [(Queue::Waiting, waiting), (Queue::Coded, with_both)] {
        expected.sort_by_key(|(time, segment)| (*time, segment.blob));
        assert_eq!(entries(queue), expected, "the coding queue {queue:?}");
    }
}

fn by_blob<T: Record>(store: &dyn Reader, family: Family, prefix: &[u8]) -> BTreeMap<BlobId, T> {
    let all = rows::<T>(store, family, prefix).into_iter();
    all.map(|(key, value)| (keys::blobs::blob(&key).expect("its own key"), value)).collect()
}

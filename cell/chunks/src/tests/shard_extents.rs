//! Tests that shards and full copies go to separate extents. A *record* is a stored shard or full copy. In these tests,
//! records with odd numbers are shards.

use super::{
    EXTENT_BYTES, chunk, chunk_data, chunk_id,
    compaction::{CHUNK_LEN, FakeReferenceChecker, UNLIMITED_BUDGET, compact_all},
    deadline, new_disk, new_store, open_store,
};
use crate::{
    ChunkId, LocalStore, ReplicaWriteError,
    disk::{Disk as _, DiskFault, FaultyDisk},
    erasure::{encode, shard_len},
    payload::{Chunk, Payload},
};
use bulkhead_cell_limits::{COMPACTION_RESERVE_BYTES, DISK_RESERVE_BYTES};
use bulkhead_model::erasure::ErasureScheme;
use bytes::Bytes;
use futures::future::try_join_all;
use std::collections::BTreeSet;

fn record_id(number: u64) -> ChunkId {
    if number % 2 == 1 { chunk_id(number).shard_id(ErasureScheme::FivePlusFour, 0) } else { chunk_id(number) }
}

/// Returns [`CHUNK_LEN`] bytes. For a shard, they end with a valid trailer.
fn payload(number: u64) -> Bytes {
    let Some(shard) = record_id(number).as_shard() else { return chunk_data(number, CHUNK_LEN) };
    let chunk_len = (CHUNK_LEN - shard_len(shard.scheme, 0)) * shard.scheme.data_shards() as u32;
    encode(shard.chunk_id, shard.scheme, &chunk_data(number, chunk_len)).swap_remove(shard.number)
}

async fn put(store: &LocalStore, number: u64) -> Result<(), ReplicaWriteError> {
    let record = Chunk { id: record_id(number), payload: Payload::with_crcs(payload(number)), ..chunk(number, 1) };
    store.put(record, deadline()).await
}

/// Frees all records except `numbers`, and returns a checker that reports only those as referenced.
fn free_all_except(store: &LocalStore, numbers: &[u64]) -> FakeReferenceChecker {
    let kept_records: BTreeSet<_> = numbers.iter().copied().map(record_id).collect();
    let mut other_ids = store.list_page(None, usize::MAX);
    other_ids.retain(|id| !kept_records.contains(id));
    store.free_chunks(&other_ids);
    FakeReferenceChecker(Ok(kept_records))
}

async fn assert_intact(store: &LocalStore, numbers: &[u64]) {
    for &number in numbers {
        let blocks = store.read(record_id(number), 0..CHUNK_LEN, deadline()).await.expect("readable");
        assert!(blocks.slice_range(&(0..CHUNK_LEN)) == Some(payload(number)), "record {number}");
    }
}

#[tokio::test]
async fn freed_copies_are_reclaimed_without_rewriting_shards() {
    let store = open_store(&new_disk(0)).await;
    try_join_all((0..24).map(|number| put(&store, number))).await.expect("stored");
    let (moved_bytes, _) = compact_all(&store, &free_all_except(&store, &[0, 1, 10, 11, 20, 21])).await;
    assert!(moved_bytes > 0, "some records must be moved, to test that compaction also separates shards from copies");
    try_join_all((24..28).map(|number| put(&store, number))).await.expect("stored");

    let shards = [1, 11, 21, 25, 27];
    assert_eq!(compact_all(&store, &free_all_except(&store, &shards)).await.0, 0);
    let extents = || store.stats().extents.iter().map(|extent| extent.id).collect::<BTreeSet<_>>();
    let shard_extents = shards
        .map(|number| store.first_disk().components.chunk_index.get(record_id(number)).expect("stored").extent_id);
    assert_eq!(extents(), BTreeSet::from(shard_extents));

    store.put(chunk(100, 1), deadline()).await.expect("stored");
    compact_all(&store, &free_all_except(&store, &shards)).await;
    assert_eq!(extents(), BTreeSet::from(shard_extents), "even one small dead copy is reclaimed");
    assert_intact(&store, &shards).await;
}

#[tokio::test]
async fn shutdown_seals_both_open_extents() {
    let (disk, store) = new_store(0).await;
    try_join_all((0..2).map(|number| put(&store, number))).await.expect("stored");
    store.shutdown().await;
    let store = open_store(&disk.simulate_process_kill()).await;
    assert_eq!((store.stats().extents.len(), store.open_report().scanned_extents), (2, 0));
}

#[tokio::test]
async fn nearly_full_disk_shares_one_open_extent() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + 4 * EXTENT_BYTES);
    let store = open_store(&disk).await;
    for number in 0..15 {
        put(&store, number).await.expect("three extents hold fifteen records of either kind");
    }
    assert_eq!(
        [put(&store, 15).await, put(&store, 16).await],
        [Err(ReplicaWriteError::DiskFull), Err(ReplicaWriteError::DiskFull)]
    );
    assert!(store.stats().is_full);
    assert!(disk.free_bytes().expect("known") >= DISK_RESERVE_BYTES + EXTENT_BYTES);

    // Compaction has space for one extent, and must move both copies and shards out of the shared extent.
    disk.set_capacity(COMPACTION_RESERVE_BYTES + 4 * EXTENT_BYTES);
    let kept_records: Vec<_> = (0..12).collect();
    assert_eq!(compact_all(&store, &free_all_except(&store, &kept_records)).await.0, 2 * u64::from(CHUNK_LEN));
    assert_eq!(
        put(&store, 15).await,
        Err(ReplicaWriteError::DiskFull),
        "new shards may not use the space that is reserved for compaction"
    );
    assert_intact(&open_store(&disk.simulate_power_loss()).await, &kept_records).await;
}

#[tokio::test]
async fn power_cut_with_two_open_extents_loses_nothing() {
    // On the smaller disk there is no space for a new extent, so compaction moves shards into the older extent that
    // holds the full copy.
    for capacity_extents in [3, 100] {
        for failing_operation_index in 0.. {
            let disk = FaultyDisk::new(failing_operation_index, DISK_RESERVE_BYTES + capacity_extents * EXTENT_BYTES);
            let store = open_store(&disk).await;
            disk.schedule_fault(DiskFault::PowerLoss(failing_operation_index));

            let mut kept_records = Vec::new();
            for number in [0, 1, 3, 5, 7, 9, 11] {
                if put(&store, number).await.is_ok() && !(5..=9).contains(&number) {
                    kept_records.push(number);
                }
            }

            let reference_checker = free_all_except(&store, &kept_records);
            store.compact_once(UNLIMITED_BUDGET).await;
            let removed_extents = store.empty_trash(&reference_checker).await.removed_extents;
            let finished_before_power_loss = !disk.has_crashed();
            drop(store);

            let disk = disk.simulate_power_loss();
            disk.cancel_faults();
            let store = open_store(&disk).await;
            compact_all(&store, &free_all_except(&store, &kept_records)).await;
            assert_intact(&open_store(&disk.simulate_power_loss()).await, &kept_records).await;
            if finished_before_power_loss {
                assert_eq!((kept_records.len(), removed_extents), (4, 1));
                break;
            }
        }
    }
}
